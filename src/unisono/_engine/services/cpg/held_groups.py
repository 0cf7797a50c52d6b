"""Per-group back-pressure: senders are paused while any member of the group is lagging.

Each node announces the groups in which it has lagging clients; such a group is *held*. A local
client that sends to a held group is paused after that message, so no messages are buffered here. A
node's holds end when it leaves the ring. A lagging client is never paused itself, because it may
need to finish sending before it reads.

Corosync has no equivalent: it buffers whatever its clients do not read.
"""

from collections.abc import Mapping
from itertools import islice

from unisono._base.ids import ClientId, NodeId
from unisono._base.ipc_interface import HoldClient, ReleaseClient
from unisono._base.limits import HELD_GROUPS_MAX
from unisono._base.ring_interface import Multicast
from unisono._base.wire.service import extension
from unisono._base.wire.service.header import GROUP_EXTENSION
from unisono._engine.services.service import ServiceContext


class HeldGroups:
    """The set of held groups, and the local clients that are paused because of them."""

    __slots__ = ("_by_node", "_context", "_lagging", "_local_names", "_paused", "names")

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self._lagging: Mapping[ClientId, bytes] = {}
        """The lagging local clients and their groups."""
        self._local_names: frozenset[bytes] = frozenset()
        """The groups in which this node has lagging clients."""
        self._by_node: dict[NodeId, frozenset[bytes]] = {}
        self._paused: dict[ClientId, bytes] = {}
        """The paused local clients, and the group that each one sends to."""
        self.names: frozenset[bytes] = frozenset()

    def report(self, lagging: Mapping[ClientId, bytes]) -> None:
        """Replace the set of lagging local clients, and announce any change in their groups."""
        self._lagging = lagging
        self._release()
        names = frozenset(islice(sorted({*lagging.values()}), HELD_GROUPS_MAX))
        if names != self._local_names:
            self._local_names = names
            if self._context.is_synced:
                self.announce()

    def announce(self) -> None:
        """Multicast the groups that this node holds."""
        held = extension.encode_held(sorted(self._local_names))
        self._context.effects.append(Multicast(GROUP_EXTENSION, held))

    def record(self, node: NodeId, names: frozenset[bytes]) -> None:
        """Record the groups that `node` holds."""
        self._by_node[node] = names
        self._release()

    def begin(self) -> None:
        """Clear all holds for a new ring. Nodes announce theirs again after synchronisation."""
        self._by_node.clear()
        self._release()

    def resumed(self) -> None:
        """Announce this node's holds again after synchronisation."""
        if self._local_names:
            self.announce()

    def hold(self, client: ClientId, name: bytes) -> None:
        """Pause a client that has sent to a held group, unless it is lagging itself."""
        if client not in self._paused and client not in self._lagging:
            self._paused[client] = name
            self._context.effects.append(HoldClient(client))

    def forget(self, client: ClientId) -> None:
        """Remove a disconnected client."""
        self._paused.pop(client, None)

    def _release(self) -> None:
        self.names = frozenset().union(*self._by_node.values())
        for client, name in list(self._paused.items()):
            if name not in self.names or client in self._lagging:
                del self._paused[client]
                self._context.effects.append(ReleaseClient(client))
