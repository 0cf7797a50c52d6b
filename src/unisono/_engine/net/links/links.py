"""Links: all ways to one peer: which of them carries the next frame, and whether it lives at all.

Interface:   `chosen` and `max_payload` for senders; pings in `take_probes`, each to be sent alone
             over its link; `take_changes` for the log; `gone`.
See also:    knet's link policies (passive, active, rr); corosync.conf(5), knet_link_priority.
Invariants:  one dead link costs nothing but itself; a peer is called gone only when authenticated
             pings stayed unanswered, never on anybody's hint alone.
Must not:    sessions, packets, sockets.
"""

from collections import deque
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from unisono._base.config.settings import LinkSettings
from unisono._base.errors import UsageError
from unisono._base.ids import MS, Nanos
from unisono._base.limits import LINKS_MAX
from unisono._engine.limits import LINK_CHANGES_MAX, PROBES_WAITING_MAX, SECURE_PAYLOAD_BYTES_MIN
from unisono._engine.net.links.link import Link

if TYPE_CHECKING:
    from unisono._base.status import LinkStatus

SUSPECT_PINGS: Final = 4
"""Pings over every link that a suspected peer may leave unanswered."""
SUSPECT_STEP_NS: Final = 10 * MS
"""Between two of them, and from the last to the verdict."""
SUSPECT_ROUNDS: Final = 2
"""A second round is for what was heard in the first and may have been sent before the end."""
SUSPECT_AGAIN_NS: Final = 100 * MS
"""Hints are taken no more often: anybody can send them."""
MODES: Final = ("passive", "active", "rr")


class Probe(NamedTuple):
    """A question over one link; its answer gives `time_ns` back."""

    link: int
    time_ns: int
    size: int
    """UDP payload that it must fill, 0 for a small one."""


class Links:
    """The links to one peer; silent until `adopted`, and after `lost`."""

    def __init__(
        self,
        plans: Sequence[LinkSettings],
        mode: str,
        *,
        mtu_bytes: int,
        mtu_interval_ns: int,
        now: Nanos,
        yields: bool = False,
    ) -> None:
        """`plans`: those on which both nodes have an address; `yields` as in Link. UsageError."""
        if mode not in MODES or len(plans) > LINKS_MAX:
            raise UsageError(f"{len(plans)} links, link mode {mode}")
        self._make = partial(
            Link, mtu_bytes=mtu_bytes, mtu_interval_ns=mtu_interval_ns, yields=yields
        )
        self._links = {plan.number: self._make(plan) for plan in plans}
        self.numbers: tuple[int, ...] = tuple(sorted(self._links))
        self.gone = False
        """Suspected and silent: its daemon has ended."""
        self.strays = 0
        """Pongs that answered nothing."""
        self.frames_sent = 0
        """Frames for the peer so far; the owner counts them."""
        self._mode = mode
        self._by_rank = _by_rank(plans)
        self._choice: tuple[int, ...] = self._by_rank[:1]
        self._turn = 0
        self._probes: deque[Probe] = deque(maxlen=PROBES_WAITING_MAX)
        self._changes: deque[tuple[int, bool]] = deque(maxlen=LINK_CHANGES_MAX)
        self._is_awake = False
        self._last_ping = int(now)
        self._suspected_at: Nanos | None = None
        self._round = 0
        """0: nobody suspects the peer."""
        self._round_pings = 0
        self._step_at = Nanos(0)
        self._was_heard = False
        """In this round of suspicion."""

    def replan(self, plans: Sequence[LinkSettings], mode: str) -> None:
        """Other links, priorities and times hold.

        A link that stays goes on as it is; a new one is silent until `resume`.
        """
        before, self._links = self._links, {}
        for plan in plans:
            link = before.pop(plan.number) if plan.number in before else self._make(plan)
            link.replan(plan)
            self._links[plan.number] = link
        self._changes += [(number, False) for number, link in before.items() if link.is_up]
        waiting = [probe for probe in self._probes if probe.link in self._links]
        self._probes.clear()
        self._probes += waiting
        self.numbers = tuple(sorted(self._links))
        self._mode = mode
        self._by_rank = _by_rank(plans)
        self._choose()

    def set_mtu(self, mtu_bytes: int, mtu_interval_ns: int, now: Nanos) -> None:
        """Other settings of the path MTU hold; nothing happens if they are the same."""
        how = {"mtu_bytes": mtu_bytes, "mtu_interval_ns": mtu_interval_ns}
        if how.items() <= self._make.keywords.items():
            return
        self._make = partial(Link, **{**self._make.keywords, **how})
        for link in self._links.values():
            link.path.replan(mtu_bytes=mtu_bytes, interval_ns=mtu_interval_ns, now=now)

    # -- for whoever sends -------------------------------------------------------------------------

    def chosen(self) -> tuple[int, ...]:
        """The links for the next frame; the best one when none is up."""
        choice = self._choice
        if self._mode != "rr" or len(choice) < 2:
            return choice
        self._turn = (self._turn + 1) % len(choice)
        return choice[self._turn : self._turn + 1]

    def max_payload(self, links: Sequence[int]) -> int:
        """The largest UDP payload that all of `links` are known to carry."""
        payloads = [self._links[link].path.max_payload for link in links if link in self._links]
        return min(payloads, default=SECURE_PAYLOAD_BYTES_MIN)

    def is_up(self, link: int) -> bool:
        """Whether pings over this link are answered."""
        return link in self._links and self._links[link].is_up

    @property
    def any_up(self) -> bool:
        """Whether any link is up."""
        return any(link.is_up for link in self._links.values())

    @property
    def answered_at(self) -> Nanos:
        """When a ping over any link was answered last."""
        return max((link.answered_at for link in self._links.values()), default=Nanos(0))

    def _choose(self) -> None:
        up = tuple(number for number in self._by_rank if self._links[number].is_up)
        self._choice = up[:1] if self._mode == "passive" else up
        if not up:
            self._choice = self._by_rank[:1]

    # -- what happens ------------------------------------------------------------------------------

    def adopted(self, link: int, now: Nanos) -> None:
        """A session was confirmed over this link: it works both ways."""
        self._is_awake = True
        for one in self._links.values():
            one.wake(now)
        if link in self._links and self._links[link].raise_up(now):
            self._changed(link)
        self._ping_due(now)

    def resume(self, now: Nanos) -> None:
        """The peer speaks in a session that was given up: ask again which links work."""
        self._is_awake = True
        for one in self._links.values():
            one.wake(now)
        self._ping_due(now)

    def lost(self, now: Nanos) -> None:
        """There is no session any more: silence until `adopted`."""
        self._is_awake = False
        for number, link in self._links.items():
            if link.sleep():
                self._changed(number)
        self._trust()
        self._probes.clear()

    def heard(self, link: int, now: Nanos) -> None:
        """Something authentic of the peer came over this link."""
        self.gone = False
        self._was_heard = True
        if link in self._links:
            self._links[link].heard()

    def on_pong(self, link: int, time_ns: int, now: Nanos) -> None:
        """The answer to the ping of that time came over this link."""
        answer = self._links[link].on_pong(time_ns, now) if link in self._links else None
        if answer is None:
            self.strays += 1
            return
        sent, came_up = answer
        self.heard(link, now)
        if self._suspected_at is not None and sent >= self._suspected_at:
            self._trust()
        if came_up:
            self._changed(link)
        self._ping_due(now)

    def ask_back(self, link: int, now: Nanos) -> Probe | None:
        """A ping came over this link: our own, to go beside the answer, if it is time for one.

        Two ends of an idle link need three packets then, not four, and wake up less often.
        """
        one = self._links.get(link)
        sizes = one.pings_back(self.frames_sent, now) if one is not None else []
        if one is None or not sizes:
            return None
        for size in sizes[1:]:
            self._ping(one, size, now)
        return self._ask(one, sizes[0], now)

    def hurry(self, link: int, now: Nanos) -> None:
        """The peer was heard over this link: if it is down, ask soon whether it works."""
        if link in self._links:
            self._links[link].hurry(now)

    def ping_all(self, now: Nanos) -> None:
        """Ask over every link, now."""
        for link in self._links.values():
            self._ping(link, 0, now)

    def measure_again(self, now: Nanos) -> None:
        """Packets have other sizes from now on: find out anew what the links carry."""
        for link in self._links.values():
            if link.is_up:
                link.path.stop()
                link.path.start(now)
        self._ping_due(now)

    def stay_awake(self, link: int) -> None:
        """The ping that was just taken has news beside it: the next one shall follow soon."""
        self._links[link].is_idle = False

    def limit(self, link: int, payload: int, now: Nanos) -> None:
        """The interface of this link takes UDP payloads of at most so many bytes."""
        if link in self._links:
            self._links[link].path.limit(payload, now)
            self._ping_due(now)

    def suspect(self, now: Nanos) -> None:
        """Somebody says that nobody listens at the peer's port: ask it, hard."""
        if not self._is_awake or self.gone:
            return
        if self._suspected_at is not None and now - self._suspected_at < SUSPECT_AGAIN_NS:
            return
        self._suspected_at = now
        self._round = 0
        self._begin_round(now)

    # -- time --------------------------------------------------------------------------------------

    @property
    def deadline(self) -> Nanos | None:
        """When `expire` has something to do."""
        dues = [link.deadline for link in self._links.values()]
        if self._round:
            dues.append(self._step_at)
        return min((due for due in dues if due is not None), default=None)

    def expire(self, now: Nanos) -> None:
        """Do what is due."""
        due = self.deadline
        if due is None or now < due:
            return
        late = now - due
        if self._round and self._step_at <= now:
            self._step(late, now)
        for number, link in self._links.items():
            if late > link.interval_ns:
                link.excuse(late, now)
            if link.expire_up(now):
                self._changed(number)
        self._ping_due(now)

    def _ping_due(self, now: Nanos) -> None:
        for link in self._links.values():
            for size in link.due_pings(self.frames_sent, now):
                self._ping(link, size, now)

    def _ping(self, link: Link, size: int, now: Nanos) -> None:
        self._probes.append(self._ask(link, size, now))

    def _ask(self, link: Link, size: int, now: Nanos) -> Probe:
        # A Pong gives nothing back but this number, so no two pings have the same.
        self._last_ping = max(now, self._last_ping + 1)
        link.sent(self._last_ping, size, now)
        return Probe(link.plan.number, self._last_ping, size)

    # -- suspicion ---------------------------------------------------------------------------------

    def _begin_round(self, now: Nanos) -> None:
        self._round += 1
        self._round_pings = 0
        self._was_heard = False
        self._ping_hard(now)

    def _ping_hard(self, now: Nanos) -> None:
        self._round_pings += 1
        self._step_at = Nanos(now + SUSPECT_STEP_NS)
        self.ping_all(now)

    def _step(self, late: int, now: Nanos) -> None:
        if self._round_pings < SUSPECT_PINGS:
            self._ping_hard(now)
        elif (self._was_heard or late > SUSPECT_STEP_NS) and self._round < SUSPECT_ROUNDS:
            # It may have been sent before the end; or we were not there to hear anything.
            self._begin_round(now)
        else:
            self.gone = not self._was_heard
            self._round = 0

    def _trust(self) -> None:
        self._round = 0
        self.gone = False

    # -- for the owner -----------------------------------------------------------------------------

    def _changed(self, number: int) -> None:
        self._changes.append((number, self._links[number].is_up))
        self._choose()

    def take_probes(self) -> list[Probe]:
        """What to ask over which link, each in a packet of its own."""
        probes = list(self._probes)
        self._probes.clear()
        return probes

    def take_changes(self) -> list[tuple[int, bool]]:
        """Links that went up (True) or down since the last call."""
        changes = list(self._changes)
        self._changes.clear()
        return changes

    def status(self) -> "list[LinkStatus]":
        """What each link says of itself, in the order of their numbers."""
        return [self._links[number].status() for number in self.numbers]


def _by_rank(plans: Sequence[LinkSettings]) -> tuple[int, ...]:
    best = sorted(plans, key=lambda plan: (-max(plan.priority, 1), plan.number))
    return tuple(plan.number for plan in best)
