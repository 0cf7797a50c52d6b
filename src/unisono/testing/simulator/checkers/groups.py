"""Checkers for the guarantees that closed process groups give their clients.

The reference is Corosync's exec/cpg.c, as documented in cpg_overview(3) and cpg_mcast_joined(3).
"""

from typing import Any, Final, TypeAlias

from unisono._base.ids import NodeId
from unisono.engine.wire.ipc.cpg import Reason
from unisono.testing.simulator.checkers.checker import Checker
from unisono.testing.simulator.messages import size_of
from unisono.testing.simulator.trace import (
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
    QuorumEvaluated,
    Ring,
    Synced,
)


class GroupIntegrity(Checker):
    """Detects group messages that were fabricated, corrupted, duplicated, reordered or lost.

    This applies properties P1, P7 and P10 to closed process groups. See cpg_mcast_joined(3).
    """

    name = "group integrity"
    properties = (
        (
            "groups",
            "group messages are delivered once, intact and in FIFO order, also to their sender",
        ),
    )

    def __init__(self) -> None:
        self._sent: dict[tuple[bytes, int], tuple[Member, int]] = {}
        self._ordinals: dict[Member, int] = {}
        self._received: set[tuple[Member, int]] = set()
        self._last_delivered: dict[tuple[Member, Member], int] = {}
        self._pending: dict[Member, dict[int, GroupSent]] = {}

    def on_group_sent(self, record: GroupSent) -> None:
        ordinal = self._ordinals[record.member] = self._ordinals.get(record.member, 0) + 1
        self._sent[record.group, record.key] = (record.member, ordinal)
        self._pending.setdefault(record.member, {})[record.key] = record

    def on_group_delivered(self, record: GroupDelivered) -> None:
        """Check the message's sender, uniqueness and FIFO order."""
        sent = self._sent.get((record.group, record.key))
        if sent is None or sent[0] != record.sender:
            size = size_of(record.key)
            raise self.fail(
                record.time, f"the named sender never sent this {size}-byte message: {record}"
            )
        if (record.member, record.key) in self._received:
            raise self.fail(record.time, f"duplicate delivery: {record}")
        self._received.add((record.member, record.key))
        pair = (record.member, record.sender)
        if sent[1] < self._last_delivered.get(pair, 0):
            raise self.fail(
                record.time, f"delivered after a later message from the same sender: {record}"
            )
        self._last_delivered[pair] = sent[1]
        if record.sender == record.member:
            self._pending[record.member].pop(record.key, None)

    def on_client_ended(self, record: ClientEnded) -> None:
        """Check that a client that leaves cleanly has received all of its own messages."""
        pending = self._pending.pop(record.member, None)
        if pending and not record.died:
            raise self.fail(
                record.time,
                f"client left before receiving its own message: {next(iter(pending.values()))}",
            )

    @property
    def all_delivered(self) -> bool:
        """Whether every live client has received all of its own messages."""
        return not any(self._pending.values())

    def conclude(self, time: int) -> None:
        for pending in self._pending.values():
            for record in pending.values():
                raise self.fail(time, f"message was never delivered to its sender: {record}")


Event: TypeAlias = tuple[Any, ...]
_BY_MESSAGE = {1: "joins", 2: "leaves"}
"""The change reasons that are totally ordered with messages. All others result from ring changes.
"""


class _Log:
    """The events that one client received on one ring."""

    __slots__ = ("events", "group", "left", "member", "process")

    def __init__(self, process: Process, member: Member, group: bytes) -> None:
        self.process = process
        self.member = member
        self.group = group
        self.events: list[Event] = []
        self.left = False


class GroupAgreement(Checker):
    """Detects two clients of a group that received different events while both were members.

    Their logs are compared from the later join to the earlier leave. Clients that crashed are
    exempt. cpg_overview(3) promises all members the same order of messages and membership changes.
    """

    name = "group agreement"
    properties = (
        (
            "P21",
            "group members that stay together see the same messages and changes in the same order",
        ),
    )

    def __init__(self) -> None:
        self._ring: dict[Process, Ring] = {}
        self._synced: set[Process] = set()
        self._logs: dict[Process, dict[Member, _Log]] = {}
        self._moved: dict[tuple[Ring, Ring, bytes], list[_Log]] = {}

    def on_group_delivered(self, record: GroupDelivered) -> None:
        self._note(record, ("message", record.sender, record.key))

    def on_group_viewed(self, record: GroupViewed) -> None:
        """Log the joins and leaves that are totally ordered with messages."""
        changes = [*record.joined, *record.left]
        for member, reason in changes:
            if reason in _BY_MESSAGE and record.process in self._synced:
                self._note(record, (_BY_MESSAGE[reason], member))
        if not changes:
            return
        if record.member not in record.members:
            logs = self._logs.get(record.process, {})
            if record.process not in self._synced:
                # The client left during sync, so it takes no part in the events on this ring.
                logs.pop(record.member, None)
            elif record.member in logs:
                logs[record.member].left = True

    def _note(self, record: GroupDelivered | GroupViewed, event: Event) -> None:
        logs = self._logs.setdefault(record.process, {})
        log = logs.get(record.member)
        if log is None:
            log = logs[record.member] = _Log(record.process, record.member, record.group)
        log.events.append(event)

    def on_client_ended(self, record: ClientEnded) -> None:
        """Discard the log of a crashed client, which may have stopped reading at any point."""
        if record.died:
            self._logs.get(record.process, {}).pop(record.member, None)

    def on_synced(self, record: Synced) -> None:
        """Note that joins and leaves are totally ordered with messages from now on."""
        self._synced.add(record.process)

    def on_installed(self, record: Installed) -> None:
        """Compare the logs of clients that made the same ring change, then start new logs."""
        process = record.process
        if not record.regular:
            return
        self._synced.discard(process)
        before = self._ring.get(process)
        self._ring[process] = record.ring
        logs = self._logs.pop(process, {})
        if before is None:
            return
        for log in logs.values():
            self._compare(record.time, before, record.ring, log)
        # Start with empty logs, so that a client that receives nothing is still compared.
        self._logs[process] = {
            log.member: _Log(process, log.member, log.group)
            for log in logs.values()
            if not log.left
        }

    def conclude(self, time: int) -> None:
        for process, logs in self._logs.items():
            ring = self._ring[process]
            for log in logs.values():
                self._compare(time, ring, ring, log)

    def _compare(self, time: int, before: Ring, after: Ring, log: _Log) -> None:
        others = self._moved.setdefault((before, after, log.group), [])
        for other in others:
            window = _window(log, other)
            if window is not None and window[0] != window[1]:
                own_events, other_values = window
                index = next(
                    (
                        i
                        for i, (a, b) in enumerate(zip(own_events, other_values, strict=False))
                        if a != b
                    ),
                    min(len(own_events), len(other_values)),
                )
                raise self.fail(
                    time,
                    f"clients {log.member} and {other.member} of {log.group.decode()} both moved "
                    f"from {before} to {after}, but differ at event {index} (of {len(own_events)} "
                    f"and {len(other_values)}): {_text(own_events, index)} versus "
                    f"{_text(other_values, index)}",
                )
        others.append(log)


def _window(first: _Log, second: _Log) -> tuple[list[Event], list[Event]] | None:
    """Return each client's events while both were members, or None if they never overlapped."""
    own_events, other_values = first.events, second.events
    for member in (second.member, first.member):
        event = ("joins", member)
        if event in own_events and event in other_values:
            own_events, other_values = (
                own_events[own_events.index(event) :],
                other_values[other_values.index(event) :],
            )
            break
    else:
        has_joined = ("joins", first.member) in own_events or (
            "joins",
            second.member,
        ) in other_values
        if has_joined and (first.left or second.left):
            return None
    for member in (first.member, second.member):
        event = ("leaves", member)
        if event in own_events and event in other_values:
            own_events, other_values = (
                own_events[: own_events.index(event) + 1],
                other_values[: other_values.index(event) + 1],
            )
    return own_events, other_values


def _text(events: list[Event], index: int) -> str:
    return " ".join(map(str, events[index])) if index < len(events) else "nothing"


class Commits(Checker):
    """Verifies the guarantee of `Group.commit`.

    A committed message must have had quorum, and must reach every member of the view in which it
    was committed. That includes members that later leave or are partitioned, but not those whose
    process or daemon crashes.
    """

    name = "commits"
    properties = (
        (
            "commit",
            "a committed message had quorum and reaches every surviving member of its view",
        ),
    )

    def __init__(self) -> None:
        self._members: dict[Member, tuple[Member, ...]] = {}
        """The members of each client's current view."""
        self._received: dict[int, set[Member]] = {}
        self._dead: set[Member] = set()
        self._committed: dict[int, tuple[GroupCommitted, tuple[Member, ...]]] = {}
        self._quorate: dict[Process, bool] = {}

    def on_quorum_evaluated(self, fact: QuorumEvaluated) -> None:
        self._quorate[fact.process] = fact.quorate

    def on_group_viewed(self, record: GroupViewed) -> None:
        self._members[record.member] = record.members

    def on_group_delivered(self, record: GroupDelivered) -> None:
        self._received.setdefault(record.key, set()).add(record.member)

    def on_client_ended(self, record: ClientEnded) -> None:
        if record.died:
            self._dead.add(record.member)

    def on_group_committed(self, record: GroupCommitted) -> None:
        """Check quorum, and record which members must receive the committed message."""
        if record.doubt:
            return
        if not self._quorate.get(record.process, True):
            raise self.fail(record.time, f"message committed in an inquorate partition: {record}")
        self._committed[record.key] = (record, self._members[record.member])

    def conclude(self, time: int) -> None:
        del time
        for key, (record, members) in self._committed.items():
            for member in members:
                if member not in self._received.get(key, ()) and member not in self._dead:
                    raise self.fail(
                        record.time,
                        f"surviving member {member} never received this committed message: "
                        f"{record}",
                    )


NODEDOWN: Final = int(Reason.NODEDOWN)


class NoStaleMembers(Checker):
    """Detects group views that list stale members or do not follow from the previous view.

    From the end of a sync until the next transitional view, every listed member must be on a node
    of the ring. At the end of the run, the views must list exactly the live members. See the
    downlist and joinlist handling in Corosync's exec/cpg.c, and cpg_overview(3).
    """

    name = "stale members"
    properties = (
        (
            "ghosts",
            "every listed member runs on a node of the ring, and each departure is reported once",
        ),
    )

    def __init__(self) -> None:
        self._nodes: dict[Process, frozenset[NodeId]] = {}
        self._agreed: set[Process] = set()
        self._views: dict[Member, GroupViewed] = {}
        self._live: dict[Member, bytes] = {}

    def on_client_started(self, record: ClientStarted) -> None:
        self._live[record.member] = record.group

    def on_client_ended(self, record: ClientEnded) -> None:
        self._live.pop(record.member, None)
        self._views.pop(record.member, None)

    def on_crashed(self, record: Crashed) -> None:
        self._agreed.discard(record.process)

    def on_installed(self, record: Installed) -> None:
        """Suspend checking, since group views may be stale until the sync completes."""
        self._agreed.discard(record.process)
        if record.regular:
            self._nodes[record.process] = frozenset(record.members)

    def on_synced(self, record: Synced) -> None:
        """Check that this node's group views list only nodes of the ring."""
        self._agreed.add(record.process)
        for view in self._views.values():
            if view.process == record.process:
                self._check_nodes(view)

    def on_group_viewed(self, record: GroupViewed) -> None:
        """Check that the view follows from the previous one and lists only nodes of the ring."""
        members = frozenset(record.members)
        joined = {member for member, _ in record.joined}
        left = {member for member, _ in record.left}
        before = self._views.get(record.member)
        if before is not None:
            known = frozenset(before.members)
            if joined & known or not left <= known or members != (known | joined) - left:
                raise self.fail(
                    record.time, f"view is inconsistent with the previous view ({before}): {record}"
                )
        self._check_reasons(record)
        if record.member in members:
            self._views[record.member] = record
        if record.process in self._agreed:
            self._check_nodes(record)

    def _check_reasons(self, record: GroupViewed) -> None:
        nodes = self._nodes.get(record.process, frozenset())
        for member, reason in record.left:
            if member.node not in nodes and reason != NODEDOWN:
                raise self.fail(
                    record.time,
                    f"the node of {member} left the ring, but the reason is not NODEDOWN: {record}",
                )

    def _check_nodes(self, view: GroupViewed) -> None:
        nodes = self._nodes[view.process]
        stale_members = [member for member in view.members if member.node not in nodes]
        if stale_members:
            raise self.fail(
                view.time,
                f"{stale_members[0]} is listed, but its node is not in the ring {sorted(nodes)}: "
                f"{view}",
            )

    def conclude(self, time: int) -> None:
        """Check that every final view lists exactly the live members of its group."""
        groups: dict[bytes, set[Member]] = {}
        for member in self._views:
            groups.setdefault(self._live[member], set()).add(member)
        for member, view in self._views.items():
            expected_members = groups[view.group]
            if expected_members != set(view.members):
                raise self.fail(
                    time,
                    f"client {member} sees members {sorted(map(str, view.members))}, expected "
                    f"{sorted(map(str, expected_members))}",
                )
