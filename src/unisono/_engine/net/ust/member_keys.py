"""Member keys: what every member of the ring holds, by what it said in the ring's order.

Invariants:  nothing is decided before every member has spoken since the last change of the ring, so
             all decide alike, and two operators' orders meet in one order.
"""

from collections import Counter
from collections.abc import Collection, Iterable

from unisono._base.ids import NodeId
from unisono._base.wire.service.keyring import Held, Order, Ordered
from unisono._engine.agreement import Agreement, prevailing


def retired_of(reports: Iterable[Held]) -> list[bytes]:
    """All that anybody has retired, without repetitions."""
    return list(dict.fromkeys(kid for held in reports for kid in held.retired))


def agreed_active(reports: Iterable[Held]) -> bytes:
    """The key with which all shall begin, although rings that were apart may differ."""
    reports = list(reports)
    kid: bytes = prevailing(reports, retired_of(reports))
    return kid


def agreed_next(reports: Iterable[Held]) -> bytes | None:
    """The key that all shall hold as the next one, by the same rule."""
    reports = list(reports)
    taken = {held.active for held in reports} | {held.previous for held in reports}
    taken.update(retired_of(reports))
    count = Counter(held.next for held in reports if held.next not in taken)
    del count[None]
    return max(count, key=lambda kid: (count[kid], kid or b""), default=None)


class MemberKeys(Agreement[Held]):
    """What the present members hold, and the key that is being installed."""

    __slots__ = ("begun", "known", "removed", "wanted")

    def __init__(self) -> None:
        super().__init__()
        self.known: dict[NodeId, Held] = {}
        """The last word of everybody that was ever a member in this life of the daemon."""
        self.wanted: bytes | None = None
        """The next key: the one whose installation was ordered first."""
        self.begun: bytes | None = None
        """The key of the last USE since the ring changed: the reports follow a little later."""
        self.removed: set[bytes] = set()
        """The keys of each REMOVE since then."""

    def begin(self, members: Collection[NodeId]) -> None:
        """The ring changed: everybody speaks anew."""
        super().begin(members)
        self.wanted = self.begun = None
        self.removed.clear()

    def take(self, message: Ordered) -> None:
        """An order that has an effect, at its place."""
        if message.order is Order.INSTALL:
            self.wanted = message.kid
            return
        if message.order is Order.USE:
            self.begun = message.kid
        else:
            self.removed.add(message.kid)
        if self.wanted == message.kid:
            self.wanted = None

    def report(self, origin: NodeId, report: Held) -> bool:
        """Take what a member says; whether it is news."""
        former, was_complete = self.reports.get(origin), self.is_complete
        if former is not None and report.serial <= former.serial:
            return False
        if not super().report(origin, report):
            return False
        self.known[origin] = report
        if not was_complete and self.is_complete:
            self.wanted = agreed_next(self.reports.values())
        elif self.wanted is not None and self.wanted in (report.active, *report.retired):
            self.wanted = None
        return True

    def role_elsewhere(self, kid: bytes) -> str:
        """The role that the key has or had and that keeps it from being the next one, or ""."""
        if self.is_removed(kid):
            return "was removed"
        if self.is_active(kid):
            return "is active"
        if any(kid == held.previous for held in self.reports.values()):
            return "is the previous one"
        return ""

    def is_active(self, kid: bytes) -> bool:
        """Whether somebody begins with the key, or will as soon as it reads the order."""
        return kid == self.begun or any(held.active == kid for held in self.reports.values())

    def is_removed(self, kid: bytes) -> bool:
        """Whether somebody has retired the key, or will."""
        return kid in self.removed or any(kid in held.retired for held in self.reports.values())

    def lacking(self, kid: bytes) -> list[NodeId]:
        """Members that do not accept the key."""
        return sorted(node for node, held in self.reports.items() if kid not in held.accepted)

    def not_using(self, kid: bytes) -> list[NodeId]:
        """Members that begin with another key."""
        return sorted(node for node, held in self.reports.items() if held.active != kid)

    def keeping(self, kid: bytes) -> list[NodeId]:
        """Members that have not retired the key."""
        return sorted(
            node
            for node, held in self.reports.items()
            if kid in held.accepted or kid not in held.retired
        )

    def teller(self, kid: bytes) -> NodeId | None:
        """Who tells the key to those that lack it: one, so that they hear it once."""
        holders = [node for node, held in self.reports.items() if kid in held.accepted]
        return min(holders, default=None)
