"""What a supervisor decides, in virtual time."""

import signal

import pytest

from unisono._base.ids import SECOND, Nanos
from unisono.sam._limits import SAM_CALM_NS, SAM_PAUSE_NS_MAX, SAM_PAUSE_NS_MIN
from unisono.sam.machine import (
    Event,
    Exited,
    Finish,
    GaveUp,
    Machine,
    Outcome,
    Policy,
    QuorumChanged,
    Reason,
    Reported,
    Restart,
    Show,
    Signal,
    SignalChosen,
    Start,
    State,
    StopAsked,
    Word,
)

INTERVAL, FIRST, GRACE = 1 * SECOND, 10 * SECOND, 3 * SECOND


class Run:
    """A machine that has just been told to begin."""

    def __init__(self, restart: Restart = Restart.ON_FAILURE, *, quorum: bool = False) -> None:
        self.now = Nanos(SECOND)
        self.machine = Machine(Policy(restart, quorum, INTERVAL, FIRST, GRACE))
        self.machine.expire(self.now)
        self.machine.drain()

    def after(self, nanoseconds: int) -> list[object]:
        """What is to be done when so much time has passed."""
        self.now = Nanos(self.now + nanoseconds)
        self.machine.expire(self.now)
        return self._orders()

    def on(self, *events: Event) -> list[object]:
        for each in events:
            self.machine.receive(each, self.now)
        return self._orders()

    def _orders(self) -> list[object]:
        return [effect for effect in self.machine.drain() if not isinstance(effect, Show)]


def test_report_when_it_is_late_then_warning_and_kill() -> None:
    run = Run()
    assert run.after(FIRST - 1) == []
    assert run.on(Reported()) == []
    assert run.after(INTERVAL - 1) == []
    assert run.on(Reported(), SignalChosen(signal.SIGUSR1)) == []
    assert run.after(INTERVAL) == [Signal(signal.SIGUSR1)]
    assert run.on(Reported()) == []
    assert run.after(GRACE - 1) == []
    assert run.after(1) == [Signal(signal.SIGKILL)]
    assert run.on(Exited(-9)) == []
    assert run.after(SAM_PAUSE_NS_MIN) == [Start(2)]


def test_quorum_when_it_is_lost_then_the_program_ends_whatever_it_reports() -> None:
    """libsam never kills a program that was warned and goes on to report."""
    run = Run(quorum=True)
    assert run.machine.state is State.WAITING
    assert run.on(QuorumChanged(True)) == [Start(1)]
    assert run.on(QuorumChanged(False)) == [Signal(signal.SIGTERM)]
    assert run.after(GRACE // 2) == []
    assert run.on(Reported()) == []
    assert run.after(GRACE // 2) == [Signal(signal.SIGKILL)]
    assert run.on(Exited(0)) == []
    assert run.after(FIRST) == []
    assert run.machine.state is State.WAITING
    assert run.on(QuorumChanged(True)) == [Start(2)]


@pytest.mark.parametrize(
    ("restart", "status", "goes_on"),
    [
        (Restart.NEVER, 1, False),
        (Restart.ON_FAILURE, 0, False),
        (Restart.ON_FAILURE, 1, True),
        (Restart.ON_FAILURE, -11, True),
        (Restart.ALWAYS, 0, True),
    ],
)
def test_program_when_it_ends_then_the_policy_decides(
    restart: Restart, status: int, goes_on: bool
) -> None:
    run = Run(restart)
    finish = Finish(Outcome(Reason.EXITED, status, 1))
    assert run.on(Exited(status)) == ([] if goes_on else [finish])
    assert run.after(SAM_PAUSE_NS_MIN) == ([Start(2)] if goes_on else [])


def test_pause_when_runs_are_short_then_it_grows_up_to_a_bound() -> None:
    run = Run()
    pauses = []
    for _ in range(12):
        run.on(Exited(1))
        due = run.machine.deadline()
        assert due is not None
        pauses.append(due - run.now)
        run.after(pauses[-1])
    assert pauses[:3] == [SAM_PAUSE_NS_MIN, 2 * SAM_PAUSE_NS_MIN, 4 * SAM_PAUSE_NS_MIN]
    assert pauses[-1] == SAM_PAUSE_NS_MAX
    for _ in range(SAM_CALM_NS // INTERVAL + 1):
        run.on(Reported())
        assert run.after(INTERVAL - 1) == []
    run.on(Exited(1))
    assert run.after(SAM_PAUSE_NS_MIN) != []


@pytest.mark.parametrize("event", [StopAsked(), GaveUp()])
def test_end_when_it_is_wanted_then_no_restart(event: Event) -> None:
    run = Run(Restart.ALWAYS)
    number = signal.SIGTERM if event == StopAsked() else signal.SIGKILL
    assert run.on(event) == [Signal(number)]
    reason = Reason.STOPPED if event == StopAsked() else Reason.GAVE_UP
    assert run.on(Exited(-number)) == [Finish(Outcome(reason, -number, 1))]
    assert run.on(StopAsked(), Exited(0), QuorumChanged(True)) == []


def test_stop_when_nothing_runs_then_it_ends_at_once() -> None:
    run = Run(quorum=True)
    assert run.on(StopAsked()) == [Finish(Outcome(Reason.STOPPED, None, 0))]


def test_state_when_shown_then_it_is_as_fresh_as_a_watchdog_wants() -> None:
    machine = Machine(Policy(interval_ns=INTERVAL, first_report_ns=INTERVAL))
    assert machine.drain() == [Show(Word.STOPPED)]
    machine.expire(Nanos(0))
    assert machine.drain() == [Show(Word.RUNNING), Start(1)]
    shown = 0
    for now in range(0, 10 * INTERVAL, INTERVAL // 10):
        machine.receive(Reported(), Nanos(now))
        shown += len(machine.drain())
    assert shown == 19
    machine.receive(Exited(0), Nanos(10 * INTERVAL))
    assert machine.drain() == [Show(None), Finish(Outcome(Reason.EXITED, 0, 1))]
