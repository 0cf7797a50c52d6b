"""The table of process groups and their members, which is identical on every node.

Members are sorted by (node id, pid), and empty groups are removed. The total number of processes is
limited, and every node reaches the limit at the same point in the message order.

This corresponds to the process_info list in Corosync's exec/cpg.c. Messages and connection states
are handled in `service` and `member`.
"""

from bisect import bisect_left, insort
from collections.abc import Iterator
from typing import Final

from unisono._base.ids import ClientId, NodeId, Pid
from unisono._base.limits import GROUP_NAME_BYTES_MAX, MESSAGE_BYTES_MAX
from unisono.engine.limits import CPG_PROCESSES_MAX
from unisono.engine.wire.ipc.cpg import DeliverHeaders, Member, decode_name
from unisono.engine.wire.ipc.fragments import Assembler

_FIELDS_MAX: Final = 4_096
"""The size at which the cache of raw name fields is cleared."""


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


class Groups:
    """All process groups in the ring."""

    __slots__ = ("by_field", "by_name", "count")

    def __init__(self) -> None:
        self.by_name: dict[bytes, Group] = {}
        self.by_field: dict[bytes, Group] = {}
        """A cache of groups by raw name field, which avoids decoding the name of each message."""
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
