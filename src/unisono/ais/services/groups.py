"""Queue groups, which distribute messages among several queues under one name.

A deleted queue leaves its groups in the same operation. The queue that last received a message
moves to the end of the member list, so round robin needs no separate cursor. A sender must be
admitted by the group and accept its owner. The same applies to each queue that is selected, and a
full queue is selected only if all are full.
"""

from unisono._base.errors import CsError
from unisono.ais.limits import AIS_QUEUES_PER_GROUP_MAX
from unisono.ais.services.collection import Collection, Handlers, Object
from unisono.ais.services.context import RequestError
from unisono.ais.services.msg import Queue, Queues
from unisono.ais.wire import msg as wire
from unisono.ais.wire.messages import DONE
from unisono.ais.wire.msg import GroupChange, GroupMember, GroupPolicy, GroupTrack
from unisono.ais.wire.objects import ConnectionId, Done, Kind, Right


class Group(Object):
    """A queue group. Its handles belong to the clients that track it."""

    selection: GroupPolicy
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
            wire.RemoveQueue: self.remove_queue,
            wire.TrackGroup: self.track,
        }

    @property
    def _queues(self) -> Queues:
        queues: Queues = self.context.collections[Kind.QUEUE]
        return queues

    # -- Requests ----------------------------------------------------------------------------------

    def create(self, connection: ConnectionId, request: wire.CreateGroup) -> Done:
        name, selection, policy = request
        is_taken = self.find(name) or self._queues.find(name)
        self.check_create(connection, name, policy)
        if is_taken:
            raise RequestError(CsError.EXIST, "a queue or group with this name already exists")
        self.context.begin_mutation()
        self.add(connection, name, policy, selection, [])
        return DONE

    def insert(self, connection: ConnectionId, request: wire.InsertQueue) -> Done:
        """Add a queue to a group. The caller needs RECEIVE or MANAGE on the queue."""
        group = self.get(connection, request.group, Right.MANAGE, request.expect)
        queue = self._queues.find(request.queue)
        if queue is None:
            raise self._queues.not_found(request.queue)
        if queue.ident in group.members:
            raise RequestError(CsError.EXIST, "queue is already a member of the group")
        self._queues.check_any(connection, queue, Right.RECEIVE, Right.MANAGE)
        self._queues.check_owner(connection, queue, request.expect)
        if len(group.members) >= AIS_QUEUES_PER_GROUP_MAX:
            raise RequestError(
                CsError.NO_RESOURCES,
                f"too many queues in the group (maximum {AIS_QUEUES_PER_GROUP_MAX})",
            )
        self.context.begin_mutation()
        group.members.insert(0, queue.ident)
        self._notify_trackers(group, queue.name, GroupChange.ADDED)
        self.audit(connection, group, "insert")
        return DONE

    def remove_queue(self, connection: ConnectionId, request: wire.RemoveQueue) -> Done:
        """Remove a queue from a group without deleting the queue."""
        group = self.get(connection, request.group, Right.MANAGE, request.expect)
        queue = self._queues.find(request.queue)
        if queue is None or queue.ident not in group.members:
            raise RequestError(CsError.NOT_EXIST, "queue is not a member of the group")
        self.context.begin_mutation()
        self._remove_member(group, queue)
        self.audit(connection, group, "remove")
        return DONE

    def track(self, connection: ConnectionId, request: wire.TrackGroup) -> wire.GroupMembers:
        """Return the current members, a handle for change notifications, or both."""
        changes = request.flags & (GroupTrack.CHANGES | GroupTrack.CHANGES_ONLY)
        if not request.flags or request.flags & ~7 or changes == 6:
            raise RequestError(
                CsError.BAD_FLAGS,
                f"invalid tracking flags {request.flags:#x}: expected CURRENT, one of CHANGES "
                "and CHANGES_ONLY, or both",
            )
        self.check_incarnation(request.name, request.incarnation)
        group = self.get(connection, request.name, Right.STATUS, request.expect)
        self.check_open(connection)
        members = self._members(group) if request.flags & GroupTrack.CURRENT else ()
        if not changes:
            return wire.GroupMembers(0, members, len(group.members), selection=group.selection)
        self.context.begin_mutation()
        handle = self.open(connection, group, request.flags, Right.STATUS).handle
        return wire.GroupMembers(
            handle, members, len(group.members), group.incarnation, group.selection
        )

    # -- Interface for `Queues` --------------------------------------------------------------------

    def choose(self, connection: ConnectionId, request: wire.Send) -> list[Queue]:
        """Return the queues that receive a message, or raise `RequestError` if there are none."""
        group = self.find(request.destination)
        if group is None or self.is_hidden_from(connection, group, Right.SEND):
            raise self._queues.not_found(request.destination)  # same as for a hidden queue
        self.check(connection, group, Right.SEND)
        self.check_owner(connection, group, request.expect)
        queues = [self._queues.objects[ident] for ident in group.members]
        queues = [queue for queue in queues if self._queues.admits(connection, queue, request)]
        if group.selection == GroupPolicy.BROADCAST and request.reply_bytes_max != wire.NO_REPLY:
            raise RequestError(
                CsError.INVALID_PARAM, "cannot request a reply from a broadcast group"
            )
        if not group.members:
            raise RequestError(CsError.QUEUE_NOT_AVAILABLE, "queue group is empty")
        if not queues:
            raise RequestError(
                CsError.ACCESS,
                "no queue in the group admits the caller and has an accepted owner",
            )
        if group.selection == GroupPolicy.BROADCAST:
            return queues
        queues = [
            queue for queue in queues if self._queues.has_space(connection, queue, request)
        ] or queues
        return [_select_queue(group.selection, queues, connection.node, request.priority)]

    def mark_served(self, name: bytes, queue: Queue) -> None:
        """Move a queue that has received a message to the end of the round-robin order."""
        group = self.names[name]
        group.members.remove(queue.ident)
        group.members.append(queue.ident)

    def remove_from_all(self, ident: int) -> None:
        """Remove a deleted queue from all groups."""
        for group in self.objects.values():
            if ident in group.members:
                self._remove_member(group, self._queues.objects[ident])

    # -- Notifications -----------------------------------------------------------------------------

    def on_unlink(self, group: Group) -> None:
        """Close the handles of all clients that track the group."""
        for handle in list(group.handles):
            self.revoke(group, handle, "the queue group was deleted")

    def _remove_member(self, group: Group, queue: Queue) -> None:
        group.members.remove(queue.ident)
        self._notify_trackers(group, queue.name, GroupChange.REMOVED)

    def _members(self, group: Group) -> tuple[GroupMember, ...]:
        names = sorted(self._queues.objects[ident].name for ident in group.members)
        return tuple(GroupMember(name, GroupChange.NO_CHANGE) for name in names)

    def _notify_trackers(self, group: Group, queue: bytes, change: GroupChange) -> None:
        trackers = [
            (handle, open_handle)
            for handle, open_handle in group.handles.items()
            if self.context.is_local(open_handle.connection)
        ]
        if not trackers:  # the common case: skip sorting the names
            return
        changed = GroupMember(queue, change)
        unchanged = [member for member in self._members(group) if member.queue != queue]
        for handle, open_handle in trackers:
            others = [] if open_handle.flags & GroupTrack.CHANGES_ONLY else unchanged
            notification = wire.GroupMembers(
                handle, (*others, changed), len(group.members), selection=group.selection
            )
            self.context.notify(open_handle.connection, notification)


def _select_queue(selection: GroupPolicy, queues: list[Queue], node: int, priority: int) -> Queue:
    """Select a queue, preferring those with a reader and, if the policy says so, a local one."""
    with_reader = [queue for queue in queues if queue.handles]
    if selection != GroupPolicy.ROUND_ROBIN:
        local = [queue for queue in with_reader if _reader(queue).node == node]
        if local and selection == GroupPolicy.LOCAL_BEST_QUEUE:
            areas = ((queue, queue.areas[priority]) for queue in local)
            return max(areas, key=lambda pair: pair[1].size - pair[1].used)[0]
        with_reader = local or with_reader
    return (with_reader or queues)[0]


def _reader(queue: Queue) -> ConnectionId:
    return next(iter(queue.handles.values())).connection
