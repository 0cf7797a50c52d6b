"""Per-group back-pressure: senders are paused while any member of the group is lagging.

Each node announces the groups in which it has lagging clients; such a group is *held*. A local
client that sends to a held group is paused after that message, so no messages are buffered here. A
node's holds last through membership changes, and end when it leaves the ring.

Corosync has no equivalent: it ignores the announcements, and buffers whatever its clients do not
read.
"""

from collections import Counter
from collections.abc import Collection

from unisono._base.ids import NodeId, Pid
from unisono._base.limits import HELD_GROUPS_MAX
from unisono.engine.ipc_interface import HoldClient, ReleaseClient
from unisono.engine.ring_interface import Multicast
from unisono.engine.services.cpg.member import LocalMember
from unisono.engine.services.service import ServiceContext
from unisono.engine.wire.service import extension
from unisono.engine.wire.service.header import GROUP_EXTENSION


class HeldGroups:
    """The set of held groups, and the local clients that are paused because of them."""

    __slots__ = (
        "_announced", "_by_node", "_context", "_local_names", "_paused", "_paused_pids", "names",
    )  # fmt: skip

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self._local_names: frozenset[bytes] = frozenset()
        """The groups in which this node has lagging clients."""
        self._announced: frozenset[bytes] = frozenset()
        """The groups in this node's latest announcement."""
        self._by_node: dict[NodeId, frozenset[bytes]] = {}
        """The groups that each of the other nodes holds."""
        self._paused: dict[LocalMember, bytes] = {}
        """The paused local clients, and the group that each one sends to."""
        self._paused_pids: Counter[Pid] = Counter()
        self.names: frozenset[bytes] = frozenset()

    @property
    def lagging_nodes(self) -> list[int]:
        """The nodes that hold at least one group, in ascending order."""
        by_node = self._by_node | {self._context.node_id: self._local_names}
        return sorted(node for node, names in by_node.items() if names)

    def report(self, names: Collection[bytes]) -> None:
        """Replace the groups in which this node has lagging clients, and announce any change."""
        self._local_names = frozenset(sorted(names)[:HELD_GROUPS_MAX])
        self._release()
        if self._local_names != self._announced and self._context.is_synced:
            self._announce()

    def record(self, node: NodeId, names: frozenset[bytes]) -> None:
        """Record the groups that `node` holds."""
        if node != self._context.node_id:
            self._by_node[node] = names
            self._release()

    def begin(self, survivors: frozenset[NodeId]) -> None:
        """Drop the holds of the nodes that were not in the previous configuration too."""
        self._by_node = {node: names for node, names in self._by_node.items() if node in survivors}
        self._release()

    def resumed(self) -> None:
        """Tell new members about this node's holds, and all members about recent changes."""
        if self._local_names or self._announced:
            self._announce()

    def hold(self, member: LocalMember) -> None:
        """Pause a client that has sent to a held group."""
        if member not in self._paused:
            self._paused[member] = member.name
            self._paused_pids[member.pid] += 1
            self._context.effects.append(HoldClient(member.client))

    def is_blocked(self, pid: Pid) -> bool:
        """Return True if any connection of the process is paused."""
        return pid in self._paused_pids

    def forget(self, member: LocalMember) -> None:
        """Release a client if it is paused."""
        if self._paused.pop(member, None) is None:
            return
        self._paused_pids[member.pid] -= 1
        if not self._paused_pids[member.pid]:
            del self._paused_pids[member.pid]
        self._context.effects.append(ReleaseClient(member.client))

    def _announce(self) -> None:
        self._announced = self._local_names
        held = extension.encode_held(sorted(self._announced))
        self._context.effects.append(Multicast(GROUP_EXTENSION, held))

    def _release(self) -> None:
        self.names = self._local_names.union(*self._by_node.values())
        for member, name in list(self._paused.items()):
            if name not in self.names:
                self.forget(member)
