"""Queue groups, which distribute messages among several queues under one name.

A deleted queue leaves its groups in the same operation. The queue that last received a message
moves to the end of the member list, so round robin needs no separate cursor. Only queues that admit
the sender are selected, and a full queue only if all are full.
"""

from unisono._base.errors import CsError
from unisono._base.event import event
from unisono.ais._limits import AIS_QUEUES_PER_GROUP_MAX
from unisono.ais._services.collection import Collection, Handlers, Object
from unisono.ais._services.context import Refused
from unisono.ais._services.message_queue import Queue
from unisono.ais._services.msg import Queues
from unisono.ais._wire import msg as wire
from unisono.ais._wire.identity import ConnectionId, Right
from unisono.ais._wire.messages import DONE
from unisono.ais._wire.msg import GroupChange, GroupMember, GroupPolicy, GroupTrack
from unisono.ais._wire.objects import Closed, Done, Kind


@event
class Group(Object):
    """A queue group. Its handles belong to the clients that track it."""

    chooses: GroupPolicy
    members: list[int]
    """The IDs of the member queues, in round-robin order."""


class Groups(Collection[Group]):
    """The collection of all queue groups."""

    kind = Kind.GROUP
    record = Group

    def handlers(self) -> Handlers:
        return {
            wire.CreateGroup: self.create,
            wire.InsertQueue: self.insert,
            wire.RemoveQueue: self.take_out,
            wire.TrackGroup: self.track,
        }

    @property
    def _queues(self) -> Queues:
        queues: Queues = self.context.collections[Kind.QUEUE]
        return queues

    # -- Requests ----------------------------------------------------------------------------------

    def create(self, connection: ConnectionId, request: wire.CreateGroup) -> Done:
        name, chooses, policy = request
        is_taken = self.find(name) or self._queues.find(name)
        self.check_new(connection, name, policy)
        if is_taken:
            raise Refused(CsError.EXIST, "a queue or group with this name already exists")
        self.context.begin()
        self.add(connection, name, policy, chooses, [])
        return DONE

    def insert(self, connection: ConnectionId, request: wire.InsertQueue) -> Done:
        """Add a queue to a group. The caller needs RECEIVE or MANAGE on the queue."""
        found = self.get(connection, request.group, Right.MANAGE)
        queue = self._queues.find(request.queue)
        if queue is None:
            raise self._queues.no_such(request.queue)
        if queue.ident in found.members:
            raise Refused(CsError.EXIST, "queue is already a member of the group")
        self._queues.check_any(connection, queue, Right.RECEIVE, Right.MANAGE)
        if len(found.members) >= AIS_QUEUES_PER_GROUP_MAX:
            raise Refused(
                CsError.NO_RESOURCES,
                f"too many queues in the group (maximum {AIS_QUEUES_PER_GROUP_MAX})",
            )
        self.context.begin()
        found.members.insert(0, queue.ident)
        self._tell(found, queue.name, GroupChange.ADDED)
        self._audit(connection, found, "insert")
        return DONE

    def take_out(self, connection: ConnectionId, request: wire.RemoveQueue) -> Done:
        """Remove a queue from a group without deleting the queue."""
        found = self.get(connection, request.group, Right.MANAGE)
        queue = self._queues.find(request.queue)
        if queue is None or queue.ident not in found.members:
            raise Refused(CsError.NOT_EXIST, "queue is not a member of the group")
        self.context.begin()
        self._remove_member(found, queue)
        self._audit(connection, found, "remove")
        return DONE

    def track(self, connection: ConnectionId, request: wire.TrackGroup) -> wire.GroupMembers:
        """Return the current members, a handle for change notifications, or both."""
        changes = request.flags & (GroupTrack.CHANGES | GroupTrack.CHANGES_ONLY)
        if not request.flags or request.flags & ~7 or changes == 6:
            raise Refused(
                CsError.BAD_FLAGS,
                f"invalid tracking flags {request.flags:#x}: expected CURRENT, one of CHANGES "
                "and CHANGES_ONLY, or both",
            )
        found = self.get(connection, request.name, Right.STATUS)
        self.check_open(connection)
        members = self._members(found) if request.flags & GroupTrack.CURRENT else ()
        if not changes:
            return wire.GroupMembers(0, members, len(found.members))
        self.context.begin()
        handle = self.open(connection, found, request.flags, Right.STATUS).handle
        return wire.GroupMembers(handle, members, len(found.members))

    # -- Interface for `Queues` --------------------------------------------------------------------

    def choose(self, connection: ConnectionId, request: wire.Send) -> list[Queue]:
        """Return the queues that receive a message, or raise `RequestError` if there are none."""
        found = self.find(request.destination)
        queues = [self._queues.objects[ident] for ident in found.members] if found else []
        queues = [each for each in queues if self._queues.admits(connection, each, request)]
        if found is None or not (queues or self.is_shown(connection, found)):
            raise self._queues.no_such(request.destination)  # same as for a hidden queue
        if found.chooses == GroupPolicy.BROADCAST and request.reply_bytes_max != wire.NO_REPLY:
            raise Refused(CsError.INVALID_PARAM, "cannot request a reply from a broadcast group")
        if not found.members:
            raise Refused(CsError.QUEUE_NOT_AVAILABLE, "queue group is empty")
        if not queues:
            raise Refused(CsError.ACCESS, "no queue in the group accepts messages from the caller")
        if found.chooses == GroupPolicy.BROADCAST:
            return queues
        queues = [each for each in queues if each.has_space(request)] or queues
        return [_next(found.chooses, queues, connection.node, request.priority)]

    def served(self, name: bytes, queue: Queue) -> None:
        """Move a queue that has received a message to the end of the round-robin order."""
        found = self.names[name]
        found.members.remove(queue.ident)
        found.members.append(queue.ident)

    def leave(self, ident: int) -> None:
        """Remove a deleted queue from all groups."""
        for found in self.objects.values():
            if ident in found.members:
                self._remove_member(found, self._queues.objects[ident])

    # -- Notifications -----------------------------------------------------------------------------

    def on_unlink(self, found: Group) -> None:
        """Close the handles of all clients that track the group."""
        for handle, opening in list(found.openings.items()):
            self.context.notify(opening.connection, Closed(handle, b"the queue group was deleted"))
            self.close(handle)

    def _remove_member(self, found: Group, queue: Queue) -> None:
        found.members.remove(queue.ident)
        self._tell(found, queue.name, GroupChange.REMOVED)

    def _members(self, found: Group) -> tuple[GroupMember, ...]:
        names = sorted(self._queues.objects[ident].name for ident in found.members)
        return tuple(GroupMember(name, GroupChange.NO_CHANGE) for name in names)

    def _tell(self, found: Group, queue: bytes, change: GroupChange) -> None:
        trackers = [
            (handle, opening)
            for handle, opening in found.openings.items()
            if self.context.is_here(opening.connection)
        ]
        if not trackers:  # the common case: skip sorting the names
            return
        changed = GroupMember(queue, change)
        unchanged = [each for each in self._members(found) if each.queue != queue]
        for handle, opening in trackers:
            others = [] if opening.flags & GroupTrack.CHANGES_ONLY else unchanged
            notice = wire.GroupMembers(handle, (*others, changed), len(found.members))
            self.context.notify(opening.connection, notice)

    def _audit(self, connection: ConnectionId, found: Group, what: str) -> None:
        self.context.audit(self.who(connection), self.kind, what, found.name, found.ident)


def _next(chooses: GroupPolicy, queues: list[Queue], node: int, priority: int) -> Queue:
    """Select a queue, preferring those with a reader and, if the policy says so, a local one."""
    is_read = [each for each in queues if each.openings]
    if chooses != GroupPolicy.ROUND_ROBIN:
        local = [each for each in is_read if _reader(each).node == node]
        if local and chooses == GroupPolicy.LOCAL_BEST_QUEUE:
            areas = ((each, each.areas[priority]) for each in local)
            return max(areas, key=lambda pair: pair[1].size - pair[1].used)[0]
        is_read = local or is_read
    return (is_read or queues)[0]


def _reader(queue: Queue) -> ConnectionId:
    return next(iter(queue.openings.values())).connection
