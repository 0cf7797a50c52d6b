"""Every short history of one host, as another one hears of it: no "off" while the machine runs.

The truth is kept beside the real records and life signs, which hear only what a host can hear.
"""

from collections.abc import Iterator
from typing import Final

import pytest

from unisono._base.ids import SECOND, Nanos
from unisono._fencing.core.backend import Machine, Outcome
from unisono._fencing.core.cluster import Cluster
from unisono._fencing.core.decision import Step, Word
from unisono._fencing.core.inquiry import Inquiry
from unisono._fencing.core.life_signs import is_later
from unisono._fencing.core.operations import Fenced, Here, Leaving, Operation, Say, encode_operation
from unisono._fencing.wire.protocol import STATUS

OBSERVER, HOST = 1, 2
NAME: Final = "web"


class History:
    """The truth about the host, and what the observer has heard."""

    def __init__(self) -> None:
        self.time = 1
        self.ring = 1
        self.runs = False
        self.is_on = self.is_connected = True
        self.daemon = 0
        """Its incarnation; 0: none runs."""
        self.is_left = False
        """It has said goodbye and not come back: there nobody starts machines, which is a rule for
        people and cluster managers."""
        self.fenced_at = 0
        self.observer = Cluster(1, Nanos(SECOND))
        self.observer.node = OBSERVER
        self._form()
        self.say(OBSERVER, Here(1, self.ring, "observer", []))
        self.start_daemon()

    # -- what can happen ---------------------------------------------------------------------------

    def events(self) -> Iterator[str]:
        """What is possible now."""
        if self.is_on:
            yield "power_off"
            yield "cut" if self.is_connected else "heal"
            yield "stop_daemon" if self.daemon else "start_daemon"
            if self.daemon and self.is_connected:
                yield "leave"
            if self.runs:
                yield "stop_machine"
            elif not self.is_left:
                yield "start_machine"
        else:
            yield "power_on"
        yield "fence"
        yield "look_for_fencing"

    def power_off(self) -> None:
        self.is_on = self.runs = False
        self.daemon = 0
        self._lose()

    def power_on(self) -> None:
        self.is_on = self.is_connected = True
        self._form()

    def fence(self) -> None:
        self.fenced_at = self.time
        if self.is_on:
            self.power_off()

    def cut(self) -> None:
        self._lose()

    def heal(self) -> None:
        self.is_connected = True
        self._form()
        if self.daemon:
            self.is_left = False
            self._tell_machines()

    def stop_daemon(self) -> None:
        self.daemon = 0
        self._view()

    def start_daemon(self) -> None:
        self.daemon = self.time + 1
        self.is_left = self.is_left and not self.is_connected
        self._view()
        self._tell_machines()

    def leave(self) -> None:
        self.say(HOST, Leaving(self.daemon, not self.runs))
        self.is_left = not self.runs
        self.stop_daemon()

    def start_machine(self) -> None:
        self.runs = True

    def stop_machine(self) -> None:
        self.runs = False

    def look_for_fencing(self) -> None:
        """The observer asks the cluster manager, as `Confirmer` does."""
        for host in list(self.observer.find_lost()):
            if self.fenced_at and is_later(self.fenced_at, self.observer.signs.get(host.node)):
                self.say(OBSERVER, Fenced(host.node, host.incarnation, host.gone, "manager"))

    # -- what the observer hears -------------------------------------------------------------------

    def say(self, node: int, operation: Operation) -> None:
        now = self._now()
        self.observer.apply(encode_operation(operation), node, now, now)

    def _now(self) -> Nanos:
        return Nanos(self.time * SECOND)

    def _tell_machines(self) -> None:
        if self.is_connected:
            machines = [Machine(NAME, "", is_on=True)] if self.runs else []
            self.say(HOST, Here(self.daemon, self.ring, "host", machines))

    def _is_member(self) -> bool:
        return self.daemon > 0 and self.is_connected

    def _view(self, fallen: tuple[int, ...] = ()) -> None:
        members = (OBSERVER, HOST) if self._is_member() else (OBSERVER,)
        self.observer.on_view(members, fallen, self._now())
        self._tell_losses()

    def _form(self) -> None:
        """A ring with all that are on and connected."""
        self.ring += 1
        nodes = (OBSERVER, HOST) if self.is_on and self.is_connected else (OBSERVER,)
        self.observer.on_ring(self.ring, nodes, self._now())
        self._view()

    def _lose(self) -> None:
        """The host falls out of the ring, and its daemon with it."""
        was_member, self.is_connected = HOST in self.observer.members, False
        self._view((HOST,) if was_member else ())
        self._form()

    def _tell_losses(self) -> None:
        for loss in list(self.observer.find_losses()):
            self.say(OBSERVER, loss)

    # -- what is answered --------------------------------------------------------------------------

    def is_called_off(self) -> bool:
        """Whether the observer would answer that the machine is off."""
        inquiry = Inquiry("request", STATUS, NAME, unknown_is_off=True)
        decision = None
        for number in (1, 2):
            inquiry.ask(number)
            inquiry.hear(OBSERVER, 1, Say(OBSERVER, number, Word.ABSENT))
            if self._is_member():
                word = Word.ON if self.runs else Word.ABSENT
                inquiry.hear(HOST, self.daemon, Say(OBSERVER, number, word, NAME))
            decision = inquiry.decide(self.observer.records, self.observer.members, is_quorate=True)
        assert decision is not None
        return decision.step is Step.ANSWER and decision.outcome is Outcome.IS_OFF


def replay(events: tuple[str, ...]) -> History:
    history = History()
    for event in events:
        history.time += 1
        getattr(history, event)()
    return history


@pytest.mark.parametrize(
    "length", [5, pytest.param(6, marks=pytest.mark.long), pytest.param(7, marks=pytest.mark.slow)]
)
def test_machine_when_any_short_history_is_over_then_called_off_only_if_it_is(length: int) -> None:
    waiting: list[tuple[str, ...]] = [()]
    histories = certain = 0
    while waiting:
        events = waiting.pop()
        history = replay(events)
        histories += 1
        is_called_off = history.is_called_off()
        certain += is_called_off
        assert not (is_called_off and history.runs), events
        if len(events) < length:
            waiting.extend((*events, event) for event in history.events())
    assert histories > 1_000
    assert certain > histories / 10
