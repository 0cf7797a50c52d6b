"""Groups: what the clients of closed process groups are promised.

Corosync:    exec/cpg.c; the semantics of cpg_overview(3) and cpg_mcast_joined(3).
"""

from typing import Any, Final, TypeAlias

from unisono._base.ids import NodeId
from unisono._base.wire.ipc.cpg import Reason
from unisono.testing._simulator.checkers.checker import Checker
from unisono.testing._simulator.messages import size_of
from unisono.testing._simulator.trace import (
    ClientEnded,
    ClientStarted,
    Crashed,
    GroupCommitted,
    GroupDelivered,
    GroupSent,
    GroupViewed,
    Installed,
    Member,
    Process,
    Ring,
    Synced,
    Verdict,
)


class GroupIntegrity(Checker):
    """Fires on invented, changed, doubled, swapped and lost messages of clients.

    See properties P1, P7 and P10 at the level of closed process groups; cpg_mcast_joined(3).
    """

    name = "group integrity"
    properties = (
        (
            "groups",
            "a group's message comes once, unchanged, in its sender's order, and back to it",
        ),
    )

    def __init__(self) -> None:
        self._sent: dict[tuple[bytes, int], tuple[Member, int]] = {}
        self._ordinals: dict[Member, int] = {}
        self._got: set[tuple[Member, int]] = set()
        self._passed: dict[tuple[Member, Member], int] = {}
        self._owed: dict[Member, dict[int, GroupSent]] = {}

    def on_group_sent(self, record: GroupSent) -> None:
        """Owed to its sender from now on."""
        ordinal = self._ordinals[record.member] = self._ordinals.get(record.member, 0) + 1
        self._sent[record.group, record.key] = (record.member, ordinal)
        self._owed.setdefault(record.member, {})[record.key] = record

    def on_group_delivered(self, record: GroupDelivered) -> None:
        """Find who sent it; the sender's messages must come in the order of sending."""
        sent = self._sent.get((record.group, record.key))
        if sent is None or sent[0] != record.sender:
            size = size_of(record.key)
            raise self.fail(record.time, f"nobody of that name sent these {size} bytes: {record}")
        if (record.member, record.key) in self._got:
            raise self.fail(record.time, f"for the second time: {record}")
        self._got.add((record.member, record.key))
        pair = (record.member, record.sender)
        if sent[1] < self._passed.get(pair, 0):
            raise self.fail(record.time, f"after a later message of its sender: {record}")
        self._passed[pair] = sent[1]
        if record.sender == record.member:
            self._owed[record.member].pop(record.key, None)

    def on_client_ended(self, record: ClientEnded) -> None:
        """Who leaves in order must have got everything back first; who dies is owed nothing."""
        owed = self._owed.pop(record.member, None)
        if owed and not record.died:
            raise self.fail(
                record.time, f"left without its own message: {next(iter(owed.values()))}"
            )

    @property
    def paid(self) -> bool:
        """Whether every live sender has its messages back."""
        return not any(self._owed.values())

    def conclude(self, time: int) -> None:
        """Nothing may be lost."""
        for owed in self._owed.values():
            for record in owed.values():
                raise self.fail(time, f"never came back: {record}")


Event: TypeAlias = tuple[Any, ...]
_BY_MESSAGE = {1: "joins", 2: "leaves"}
"""Reasons that are ordered like messages; the others belong to a change of the ring."""


class _Log:
    """What one client saw in one ring."""

    __slots__ = ("events", "group", "left", "member", "who")

    def __init__(self, who: Process, member: Member, group: bytes) -> None:
        self.who = who
        self.member = member
        self.group = group
        self.events: list[Event] = []
        self.left = False


class GroupAgreement(Checker):
    """Fires when two clients of a group disagree about what happened while both were in it.

    Compared from the later join to the earlier leave of two; the dead owe nothing. See CPG
    semantics of cpg_overview(3): one order of deliveries and changes for all members.
    """

    name = "group agreement"
    properties = (
        (
            "P21",
            "members of a group that stay together see the same messages and changes in one order",
        ),
    )

    def __init__(self) -> None:
        self._ring: dict[Process, Ring] = {}
        self._synced: set[Process] = set()
        self._logs: dict[Process, dict[Member, _Log]] = {}
        self._moved: dict[tuple[Ring, Ring, bytes], list[_Log]] = {}

    def on_group_delivered(self, record: GroupDelivered) -> None:
        """One event."""
        self._note(record, ("message", record.sender, record.key))

    def on_group_viewed(self, record: GroupViewed) -> None:
        """Joins and leaves that were ordered like messages are events, too."""
        changes = [*record.joined, *record.left]
        for member, reason in changes:
            if reason in _BY_MESSAGE and record.who in self._synced:
                self._note(record, (_BY_MESSAGE[reason], member))
        if not changes:
            return
        if record.member not in record.members:
            logs = self._logs.get(record.who, {})
            if record.who not in self._synced:
                # It went before the services agreed: it was no member of what follows.
                logs.pop(record.member, None)
            elif record.member in logs:
                logs[record.member].left = True

    def _note(self, record: GroupDelivered | GroupViewed, event: Event) -> None:
        logs = self._logs.setdefault(record.who, {})
        log = logs.get(record.member)
        if log is None:
            log = logs[record.member] = _Log(record.who, record.member, record.group)
        log.events.append(event)

    def on_client_ended(self, record: ClientEnded) -> None:
        """A client that died stopped listening at any moment."""
        if record.died:
            self._logs.get(record.who, {}).pop(record.member, None)

    def on_synced(self, record: Synced) -> None:
        """Now changes are ordered like messages."""
        self._synced.add(record.who)

    def on_installed(self, record: Installed) -> None:
        """At each regular view, compare with those who came the same way; then begin anew."""
        who = record.who
        if not record.regular:
            return
        self._synced.discard(who)
        before = self._ring.get(who)
        self._ring[who] = record.ring
        logs = self._logs.pop(who, {})
        if before is None:
            return
        for log in logs.values():
            self._compare(record.time, before, record.ring, log)
        # Who saw nothing is remembered by an empty log, lest silence go unnoticed.
        self._logs[who] = {
            log.member: _Log(who, log.member, log.group) for log in logs.values() if not log.left
        }

    def conclude(self, time: int) -> None:
        """Compare what is still going on."""
        for who, logs in self._logs.items():
            ring = self._ring[who]
            for log in logs.values():
                self._compare(time, ring, ring, log)

    def _compare(self, time: int, before: Ring, after: Ring, log: _Log) -> None:
        others = self._moved.setdefault((before, after, log.group), [])
        for other in others:
            window = _window(log, other)
            if window is not None and window[0] != window[1]:
                mine, theirs = window
                place = next(
                    (i for i, (a, b) in enumerate(zip(mine, theirs, strict=False)) if a != b),
                    min(len(mine), len(theirs)),
                )
                raise self.fail(
                    time,
                    f"clients {log.member} and {other.member} of {log.group.decode()} went from"
                    f" {before} to {after}; at event {place} of {len(mine)} and {len(theirs)}:"
                    f" {_text(mine, place)}, {_text(theirs, place)}",
                )
        others.append(log)


def _window(one: _Log, two: _Log) -> tuple[list[Event], list[Event]] | None:
    """What each saw while both were members; None when they never were at once."""
    mine, theirs = one.events, two.events
    for member in (two.member, one.member):
        event = ("joins", member)
        if event in mine and event in theirs:
            mine, theirs = mine[mine.index(event) :], theirs[theirs.index(event) :]
            break
    else:
        alone = ("joins", one.member) in mine or ("joins", two.member) in theirs
        if alone and (one.left or two.left):
            return None
    for member in (one.member, two.member):
        event = ("leaves", member)
        if event in mine and event in theirs:
            mine, theirs = mine[: mine.index(event) + 1], theirs[: theirs.index(event) + 1]
    return mine, theirs


def _text(events: list[Event], place: int) -> str:
    return " ".join(map(str, events[place])) if place < len(events) else "nothing"


class Commits(Checker):
    """Fires when a committed message is missing at a member of its view, or had no quorum.

    A member whose process or daemon died owes nothing; one that left in order, or is cut off
    from the others, owes all that was committed in a view with it. Corosync: the promise of
    `Group.commit`.
    """

    name = "commits"
    properties = (
        (
            "commit",
            "what is committed has quorum, and every member of its view that lives on gets it",
        ),
    )

    def __init__(self) -> None:
        self._members: dict[Member, tuple[Member, ...]] = {}
        """Each client's view."""
        self._got: dict[int, set[Member]] = {}
        self._dead: set[Member] = set()
        self._committed: dict[int, tuple[GroupCommitted, tuple[Member, ...]]] = {}
        self._quorate: dict[Process, bool] = {}

    def on_verdict(self, fact: Verdict) -> None:
        """Whether the partition of this daemon has quorum."""
        self._quorate[fact.who] = fact.quorate

    def on_group_viewed(self, record: GroupViewed) -> None:
        """These have to get what this client commits."""
        self._members[record.member] = record.members

    def on_group_delivered(self, record: GroupDelivered) -> None:
        """Got it."""
        self._got.setdefault(record.key, set()).add(record.member)

    def on_client_ended(self, record: ClientEnded) -> None:
        """The dead owe nothing."""
        if record.died:
            self._dead.add(record.member)

    def on_group_committed(self, record: GroupCommitted) -> None:
        """The sender counts on it from now on."""
        if record.doubt:
            return
        if not self._quorate.get(record.who, True):
            raise self.fail(record.time, f"the partition is not quorate: {record}")
        self._committed[record.key] = (record, self._members[record.member])

    def conclude(self, time: int) -> None:
        """Everybody must have it."""
        del time
        for key, (record, members) in self._committed.items():
            for member in members:
                if member not in self._got.get(key, ()) and member not in self._dead:
                    raise self.fail(record.time, f"{member} lived on and never got it: {record}")


NODEDOWN: Final = int(Reason.NODEDOWN)


class NoStaleMembers(Checker):
    """Fires on a listed member without a node, a change that does not fit, a ghost at the end.

    Judged from the moment the services agree until the next transitional view. Corosync:
    exec/cpg.c (downlist, joinlist); CPG semantics of cpg_overview(3).
    """

    name = "stale members"
    properties = (
        (
            "ghosts",
            "who is listed in a group lives on a member of the ring; each exit is told once",
        ),
    )

    def __init__(self) -> None:
        self._nodes: dict[Process, frozenset[NodeId]] = {}
        self._agreed: set[Process] = set()
        self._views: dict[Member, GroupViewed] = {}
        self._live: dict[Member, bytes] = {}

    def on_client_started(self, record: ClientStarted) -> None:
        """A process that may be listed."""
        self._live[record.member] = record.group

    def on_client_ended(self, record: ClientEnded) -> None:
        """A process that must vanish from every list."""
        self._live.pop(record.member, None)
        self._views.pop(record.member, None)

    def on_crashed(self, record: Crashed) -> None:
        """Its clients end by themselves."""
        self._agreed.discard(record.who)

    def on_installed(self, record: Installed) -> None:
        """The lists may be old until the services agree again."""
        self._agreed.discard(record.who)
        if record.regular:
            self._nodes[record.who] = frozenset(record.members)

    def on_synced(self, record: Synced) -> None:
        """From here on no list of this node may name a node outside the ring."""
        self._agreed.add(record.who)
        for view in self._views.values():
            if view.who == record.who:
                self._check_nodes(view)

    def on_group_viewed(self, record: GroupViewed) -> None:
        """The members must follow from the ones before, and be on nodes of the ring."""
        members = frozenset(record.members)
        joined = {member for member, _ in record.joined}
        left = {member for member, _ in record.left}
        before = self._views.get(record.member)
        if before is not None:
            known = frozenset(before.members)
            if joined & known or not left <= known or members != (known | joined) - left:
                raise self.fail(record.time, f"does not follow from {before}: {record}")
        self._check_reasons(record)
        if record.member in members:
            self._views[record.member] = record
        if record.who in self._agreed:
            self._check_nodes(record)

    def _check_reasons(self, record: GroupViewed) -> None:
        nodes = self._nodes.get(record.who, frozenset())
        for member, reason in record.left:
            if member.node not in nodes and reason != NODEDOWN:
                raise self.fail(record.time, f"{member} left with its node: {record}")

    def _check_nodes(self, view: GroupViewed) -> None:
        nodes = self._nodes[view.who]
        ghosts = [member for member in view.members if member.node not in nodes]
        if ghosts:
            raise self.fail(
                view.time, f"{ghosts[0]} is listed, the ring is {sorted(nodes)}: {view}"
            )

    def conclude(self, time: int) -> None:
        """At the end every list must name exactly the live members of the group."""
        groups: dict[bytes, set[Member]] = {}
        for member in self._views:
            groups.setdefault(self._live[member], set()).add(member)
        for member, view in self._views.items():
            real = groups[view.group]
            if real != set(view.members):
                raise self.fail(
                    time,
                    f"client {member} believes in {sorted(map(str, view.members))}, the group"
                    f" is {sorted(map(str, real))}",
                )
