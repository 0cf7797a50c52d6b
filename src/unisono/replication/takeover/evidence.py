"""The rule by which a report of fencing proves that a lost host is down.

A source's dates come from clocks that can be wrong, and change when a fencer copies its history
from another node. Fencings are therefore dated by the local monotonic clock: one began after the
last reading that lacked it, and was over by the first reading that showed it. It counts only if it
began during the host's current life, and the host has not been heard from since it was over.

Decision 33 explains the assumptions.
"""

from collections.abc import Mapping, Set
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from unisono._base.ids import SECOND, Nanos

NEVER: Final = Nanos(-1)
POWER_LOSS_NS_MAX: Final = SECOND
"""How long a host may outlive its entry: a reset can lag, and a date can be rounded down."""
REQUESTERS_MAX: Final = 512
"""The number of requesters that a ledger remembers. Pacemaker has at most 500 entries."""


class Evidence(NamedTuple):
    """A host was without power at some moment between two times of the local monotonic clock."""

    earliest: Nanos = NEVER
    latest: Nanos = NEVER
    pending_ns: int = 0
    """How much earlier still it may have been, if the report of a pending fencing was held up."""

    def ends(self, born_at: Nanos, alive_at: Nanos) -> bool:
        """Return True if this ends a life that had begun by `born_at` and lasted to `alive_at`.

        Without the first condition, a host that was fenced and has come back would count as down
        at its next partition. Without the second, so would one whose fencing had no effect.
        """
        return self.earliest - self.pending_ns > born_at and self.latest > alive_at


class Reading(NamedTuple):
    """What one source says about one host."""

    fencings: Mapping[str, int] = {}
    """The number of successful fencings by each requester. Unlike dates, these survive a copy."""
    pending: Set[str] = frozenset()
    """The requesters whose fencing is in progress."""
    age_ns: int = 0
    """How old the last fencing claims to be. A claim can only prevent one from counting."""
    is_off: bool = False
    """Whether the power is off now."""
    is_member: bool = False
    """Whether the cluster manager has yet to regard the host as fenced or stopped."""
    proves_power_loss: bool = True
    """False if a successful fencing may leave the host running."""
    problem: str = ""
    """Why the source would not report the host if it failed now."""


@dataclass(slots=True)
class Ledger:
    """What the readings of one source have shown about one host, since this machine booted."""

    read_at: Nanos = NEVER
    """The start of the latest reading, or NEVER if the next has nothing to be compared with."""
    counts: dict[str, int] = field(default_factory=dict)
    """The fencings that are no longer new, by requester."""
    requested_after: dict[str, Nanos] = field(default_factory=dict)
    """For each pending fencing, the last reading without it. Its report can outlast a reboot."""
    was_member: bool = False
    """Whether the host was a member in the latest reading."""
    unconfirmed: Evidence = field(default_factory=Evidence)
    """The last new fencing, even if the cluster manager has not acted on it."""
    evidence: Evidence = field(default_factory=Evidence)
    """It stays when the history is cleaned."""

    def add(self, reading: Reading, began: Nanos, ended: Nanos) -> None:
        """Take in a reading that was made between two times."""
        previous = self.read_at if reading.proves_power_loss else NEVER
        self.read_at = began if reading.proves_power_loss else NEVER
        # A fencer that restarts loses pending entries too. They come back as successful.
        awaited = set() if reading.is_member else {*self.requested_after}
        for requester, count in reading.fencings.items():
            known = self.counts.pop(requester, 0)
            self.counts[requester] = max(known, count)
            if count > known:
                awaited.discard(requester)
            if count > known and previous != NEVER:
                # A fencer that has just started receives old entries about hosts that have left.
                is_witnessed = self.was_member or requester in self.requested_after
                latest = Nanos(ended + POWER_LOSS_NS_MAX - (0 if is_witnessed else reading.age_ns))
                pending_ns = previous - self.requested_after.get(requester, previous)
                self.unconfirmed = Evidence(previous, latest, pending_ns)
        if reading.is_off:
            self.unconfirmed = Evidence(began, began)  # the host may be back before `ended`
        self.requested_after = {
            each: self.requested_after.get(each, previous)
            for each in (*sorted(awaited)[:REQUESTERS_MAX], *reading.pending)
        }
        self.counts = dict([*self.counts.items()][-REQUESTERS_MAX:])
        self.was_member = reading.is_member
        if reading.is_member:
            # A cleaned history looks like that of a restarted fencer, whose entries come back.
            # Forgetting them is safe only while their return would confirm nothing.
            self.counts = dict(reading.fencings)
        else:
            self.evidence = self.unconfirmed
