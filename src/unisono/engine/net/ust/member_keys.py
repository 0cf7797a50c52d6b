"""The replicated view of which authkeys each member holds.

No decision is made until every member has reported since the last membership change. All members
therefore decide alike, and concurrent commands are serialised by the ring.
"""

from collections import Counter
from collections.abc import Collection, Iterable

from unisono._base.ids import NodeId
from unisono.engine.agreement import Agreement, select_version
from unisono.engine.wire.service.keyring import KeyAction, KeyCommand, KeyState


def all_retired(reports: Iterable[KeyState]) -> list[bytes]:
    """Return the fingerprints that any member has retired, without duplicates."""
    return list(dict.fromkeys(kid for held in reports for kid in held.retired))


def agreed_active(reports: Iterable[KeyState]) -> bytes:
    """Return the key that all members should make active, even after partitions have diverged."""
    reports = list(reports)
    kid: bytes = select_version(reports, all_retired(reports))
    return kid


def agreed_next(reports: Iterable[KeyState]) -> bytes | None:
    """Return the next key that is most common among the members and has no other role, or None."""
    reports = list(reports)
    taken = {held.active for held in reports} | {held.previous for held in reports}
    taken.update(all_retired(reports))
    count = Counter(held.next for held in reports if held.next not in taken)
    del count[None]
    return max(count, key=lambda kid: (count[kid], kid or b""), default=None)


class MemberKeys(Agreement[KeyState]):
    """The keys that the current members have reported, and the rotation in progress."""

    __slots__ = ("activated", "known", "removed", "wanted")

    def __init__(self) -> None:
        super().__init__()
        self.known: dict[NodeId, KeyState] = {}
        """The last report from every node that has been a member since this daemon started."""
        self.wanted: bytes | None = None
        """The next key, which is the one whose INSTALL was delivered first."""
        self.activated: bytes | None = None
        """The key of the last USE on this ring, which the members' reports may not show yet."""
        self.removed: set[bytes] = set()
        """The keys of every REMOVE on this ring."""

    def begin(self, members: Collection[NodeId]) -> None:
        """Start collecting reports again after a membership change."""
        super().begin(members)
        self.wanted = self.activated = None
        self.removed.clear()

    def take(self, message: KeyCommand) -> None:
        """Apply a valid command at its position in the total order."""
        if message.action is KeyAction.INSTALL:
            self.wanted = message.kid
            return
        if message.action is KeyAction.USE:
            self.activated = message.kid
        else:
            self.removed.add(message.kid)
        if self.wanted == message.kid:
            self.wanted = None

    def report(self, origin: NodeId, report: KeyState) -> bool:
        """Record a member's report, and return True if it is new."""
        previous, was_complete = self.reports.get(origin), self.is_complete
        if previous is not None and report.serial <= previous.serial:
            return False
        if not super().report(origin, report):
            return False
        self.known[origin] = report
        if not was_complete and self.is_complete:
            self.wanted = agreed_next(self.reports.values())
        elif self.wanted is not None and self.wanted in (report.active, *report.retired):
            self.wanted = None
        return True

    def conflicting_role(self, kid: bytes) -> str:
        """Describe the role that prevents `kid` from becoming the next key, or return ""."""
        if self.is_removed(kid):
            return "was removed"
        if self.is_active(kid):
            return "is already active"
        if any(kid == held.previous for held in self.reports.values()):
            return "is the previous key"
        return ""

    def is_active(self, kid: bytes) -> bool:
        """Return True if the key is active on any member, or is about to be."""
        return kid == self.activated or any(held.active == kid for held in self.reports.values())

    def is_removed(self, kid: bytes) -> bool:
        """Return True if any member has retired the key, or is about to."""
        return kid in self.removed or any(kid in held.retired for held in self.reports.values())

    def missing_key(self, kid: bytes) -> list[NodeId]:
        """Return the members that do not accept the key."""
        return sorted(node for node, held in self.reports.items() if kid not in held.accepted)

    def not_using(self, kid: bytes) -> list[NodeId]:
        """Return the members on which a different key is active."""
        return sorted(node for node, held in self.reports.items() if held.active != kid)

    def not_retired(self, kid: bytes) -> list[NodeId]:
        """Return the members that have not retired the key."""
        return sorted(
            node
            for node, held in self.reports.items()
            if kid in held.accepted or kid not in held.retired
        )

    def donor(self, kid: bytes) -> NodeId | None:
        """Return the single member that sends the key to those that lack it, or None."""
        holders = [node for node, held in self.reports.items() if kid in held.accepted]
        return min(holders, default=None)
