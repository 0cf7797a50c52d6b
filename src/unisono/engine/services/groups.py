"""The table of process groups, which is identical on every node, and their local members.

Members are sorted by (node id, pid), and empty groups are removed. The total number of processes is
limited, and every node reaches the limit at the same point in the message order.

`LocalMember` holds the state that libcpg and stream connections share. A connection belongs to at
most one group. Joins and leaves are decided in the module `cpg`.

See the process_info list, struct cpg_pd and enum cpd_state in Corosync's exec/cpg.c.
"""

from abc import ABC, abstractmethod
from bisect import bisect_left, insort
from collections import deque
from collections.abc import Iterator, Sequence
from enum import Enum
from typing import Final, TypeAlias

from unisono._base.errors import WireError
from unisono._base.ids import ClientId, Credentials, NodeId, Pid
from unisono._base.limits import CPG_MEMBERS_MAX, GROUP_NAME_BYTES_MAX, MESSAGE_BYTES_MAX
from unisono.engine.limits import CPG_PROCESSES_MAX
from unisono.engine.ring_interface import Guarantee
from unisono.engine.services.service import Connection, Service
from unisono.engine.wire.ipc.cpg import (
    Assembler,
    DeliverHeaders,
    Member,
    decode_name,
    encode_confchg,
)
from unisono.engine.wire.service.cpg import MCAST, MCAST_BYTES, McastHeaders, decode_mcast
from unisono.engine.wire.service.header import ID
from unisono.engine.wire.stream_protocol import Member as StreamMember
from unisono.engine.wire.stream_protocol import View, encode_view

_FIELDS_MAX: Final = 4_096
"""The size at which the cache of raw name fields is cleared."""
_ROUTES_MAX: Final = 256
"""The size at which the cache of routes is cleared."""

Envelope: TypeAlias = tuple[NodeId, int, bytes]
"""A multicast's origin, total size and raw header, which are all that its route depends on."""


class Group:
    """A process group: its members, and the local clients that receive its messages."""

    __slots__ = ("assembler", "direct", "headers", "libcpg", "members", "name", "nodes", "stream")

    def __init__(self, name: bytes) -> None:
        self.name = name
        self.members: list[Member] = []
        self.nodes: dict[NodeId, int] = {}
        """The number of members on each node. Nodes without members are omitted."""
        self.libcpg: list[ClientId] = []
        self.stream: list[ClientId] = []
        self.direct: ClientId | None = None
        """The stream client, if it takes `DirectEvent`s. It is then the only local member, because
        an embedded member serves one process.
        """
        self.headers = DeliverHeaders(name)
        self.assembler = Assembler(bytes_max=MESSAGE_BYTES_MAX, senders_max=CPG_PROCESSES_MAX)
        """The reassembly buffers for fragmented messages to stream clients."""

    def has(self, node_id: NodeId, pid: Pid) -> bool:
        """Return True if the process is a member of this group."""
        index = bisect_left(self.members, (node_id, pid))
        return index < len(self.members) and self.members[index][:2] == (node_id, pid)


Route: TypeAlias = tuple[Group, bytes, Pid]
"""The group of a multicast, the header of its DELIVER event, and its sender."""


class Groups:
    """All process groups in the ring."""

    __slots__ = ("by_field", "by_name", "count", "routes")

    def __init__(self) -> None:
        self.by_name: dict[bytes, Group] = {}
        self.by_field: dict[bytes, Group] = {}
        """A cache of groups by raw name field, which avoids decoding the name of each message."""
        self.routes: dict[Envelope, Route] = {}
        """A cache of the routes of valid multicasts whose origin has a member in the group."""
        self.count = 0
        """The total number of members across all groups."""

    def find_field(self, field: bytes) -> Group | None:
        """Find and cache a group by raw name field. Raise WireError if the field is invalid."""
        group = self.by_name.get(decode_name(field))
        if group is not None:
            if len(self.by_field) >= _FIELDS_MAX:
                self.by_field.clear()
            self.by_field[field] = group
        return group

    def find_route(self, envelope: Envelope, data: memoryview) -> Route | None:
        """Find and cache the route of a message, unless it is not a multicast to be delivered."""
        origin, size, _ = envelope
        if size < MCAST_BYTES or ID.unpack_from(data)[0] != MCAST:
            return None
        try:
            field, pid, payload = decode_mcast(data)
            group = self.by_field.get(field) or self.find_field(field)
        except WireError:
            return None
        if group is None or origin not in group.nodes:
            return None
        if len(self.routes) >= _ROUTES_MAX:
            self.routes.clear()
        route = self.routes[envelope] = group, group.headers.header(origin, pid, len(payload)), pid
        return route

    def has(self, name: bytes, node_id: NodeId, pid: Pid) -> bool:
        """Return True if the process is a member of the group `name`."""
        group = self.by_name.get(name)
        return group is not None and group.has(node_id, pid)

    def add(self, name: bytes, node_id: NodeId, pid: Pid) -> Group | None:
        """Add a process to a group and return the group.

        Return None if the process is already a member or the process limit has been reached.
        """
        assert len(name) <= GROUP_NAME_BYTES_MAX
        group = self.by_name.get(name)
        if self.count >= CPG_PROCESSES_MAX or (group is not None and group.has(node_id, pid)):
            return None
        if group is None:
            group = self.by_name[name] = Group(name)
        insort(group.members, Member(node_id, pid))
        group.nodes[node_id] = group.nodes.get(node_id, 0) + 1
        self.count += 1
        return group

    def remove(self, name: bytes, node_id: NodeId, pid: Pid) -> Group | None:
        """Remove a process and return its (possibly empty) group, or None if it was absent."""
        group = self.by_name.get(name)
        if group is None or not group.has(node_id, pid):
            return None
        del group.members[bisect_left(group.members, (node_id, pid))]
        group.assembler.discard((node_id, pid))
        self.count -= 1
        left = group.nodes[node_id] - 1
        if left:
            group.nodes[node_id] = left
        else:
            del group.nodes[node_id]
            self.routes.clear()
        if not group.members:
            del self.by_name[name]
            self.by_field.clear()
        return group

    def processes(self) -> Iterator[tuple[bytes, Member]]:
        """Yield (group name, member) pairs, sorted by name, node id and pid.

        The caller may remove the yielded member while iterating.
        """
        for name in sorted(self.by_name):
            for member in self.by_name[name].members[:]:
                yield name, member


class MemberState(Enum):
    """The join state of a connection. It returns to UNJOINED when its leave is delivered."""

    UNJOINED = "unjoined"
    JOIN_STARTED = "join started"
    JOINED = "joined"
    LEAVE_STARTED = "leave started"


class GroupChange:
    """A change in a group's membership, encoded at most once per client protocol."""

    __slots__ = ("_confchg", "_group", "_joined", "_left", "_members", "_view")

    def __init__(self, group: Group, left: Sequence[Member], joined: Sequence[Member]) -> None:
        self._group = group
        self._members = tuple(group.members)
        self._left = left
        self._joined = joined
        self._confchg: bytes | None = None
        self._view: bytes | None = None

    def as_confchg(self) -> bytes:
        """Return the change as a libcpg CONFCHG event, with lists truncated to libcpg's limit."""
        if self._confchg is None:
            lists = (self._members, self._left, self._joined)
            truncated = [part[:CPG_MEMBERS_MAX] for part in lists]
            self._confchg = encode_confchg(self._group.name, *truncated)
        return self._confchg

    def as_view(self, *, quorate: bool) -> bytes:
        """Return the change as a VIEW frame.

        The frame is cached, which is safe because all stream clients are notified together, with
        the same value of `quorate`.
        """
        if self._view is None:
            view = self.as_record(quorate=quorate)
            self._view = encode_view(view.members, view.joined, view.left, quorate=quorate)
        return self._view

    def as_record(self, *, quorate: bool) -> View:
        """Return the contents of the VIEW frame."""
        parts = (self._members, self._joined, self._left)
        members, joined, left = ([StreamMember(*member) for member in part] for part in parts)
        return View(members, joined, left, quorate)


class LocalMember(Connection, ABC):
    """The base class of connections that can join a process group."""

    __slots__ = (
        "batches",
        "context",
        "headers",
        "is_closed",
        "is_replica",
        "leave_reason",
        "name",
        "pid",
        "state",
        "wants_rings",
    )

    def __init__(self, service: Service, client: ClientId, credentials: Credentials) -> None:
        super().__init__(service, client, credentials)
        self.context = service.context
        self.pid = credentials.pid
        self.state = MemberState.UNJOINED
        self.name = b""
        """The group name, or empty while UNJOINED."""
        self.headers: McastHeaders | None = None
        """The headers for the client's messages, or None if it may not send."""
        self.wants_rings = False
        self.batches: deque[Guarantee] = deque()
        """The guarantees of the client's in-flight batches. A leave must not overtake these
        batches.
        """
        self.leave_reason: int | None = None
        """The reason code of a leave that is deferred until `batches` is empty."""
        self.is_closed = False
        self.is_replica = False
        """Whether the client has declared itself a replica."""

    def reset(self) -> None:
        """Return to the UNJOINED state, in which the client may join any group."""
        self.state = MemberState.UNJOINED
        self.name = b""
        self.headers = None
        self.wants_rings = False

    @abstractmethod
    def attach(self, group: Group) -> None:
        """Start delivering the group's messages to this client."""

    @abstractmethod
    def detach(self, group: Group) -> None:
        """Stop delivering the group's messages to this client."""

    @abstractmethod
    def group_changed(self, change: GroupChange) -> None:
        """Notify the client of a change in its group's membership."""

    @abstractmethod
    def ring_changed(self, *, joined: bool) -> None:
        """Notify the client of the current ring, if it has subscribed.

        `joined` is True if the call follows the client's own join.
        """

    @abstractmethod
    def flush_changes(self, quorate: bool | None) -> None:
        """Send the notifications that were waiting for the quorum state.

        `quorate` is None if the ring broke before the quorum state was known.
        """
