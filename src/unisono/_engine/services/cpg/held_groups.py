"""Held groups: who sends to a group has to wait while a member, on any node, is behind.

Interface:   `report` the local clients that are behind; `learn` what other nodes say; `names` are
             the groups that are held, `hold` a local client that sends to one.
Corosync:    none; Corosync keeps what its clients do not read.
Invariants:  a client is held after the message with which it was found out, so that none is kept
             here; nobody is held for a node that has left the ring; who is behind is not held, for
             it may have to send all before it reads.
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
    """One for a node."""

    __slots__ = ("_behind", "_by_node", "_clients", "_context", "_own", "names")

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self._behind: Mapping[ClientId, bytes] = {}
        """Local clients that are behind, and their groups."""
        self._own: frozenset[bytes] = frozenset()
        """What this node said last."""
        self._by_node: dict[NodeId, frozenset[bytes]] = {}
        self._clients: dict[ClientId, bytes] = {}
        """Local clients that are held, and the group to which they send."""
        self.names: frozenset[bytes] = frozenset()

    def report(self, behind: Mapping[ClientId, bytes]) -> None:
        """These clients are behind, members of these groups, and no others."""
        self._behind = behind
        self._release()
        own = frozenset(islice(sorted({*behind.values()}), HELD_GROUPS_MAX))
        if own != self._own:
            self._own = own
            if self._context.is_agreed:
                self.tell()

    def tell(self) -> None:
        """Say so to all nodes, this one included."""
        held = extension.encode_held(sorted(self._own))
        self._context.effects.append(Multicast(GROUP_EXTENSION, held))

    def learn(self, node: NodeId, names: frozenset[bytes]) -> None:
        """What a node says."""
        self._by_node[node] = names
        self._release()

    def begin(self) -> None:
        """There is another ring: everybody who still has something to say says it again."""
        self._by_node.clear()
        self._release()

    def resumed(self) -> None:
        """Messages flow again."""
        if self._own:
            self.tell()

    def hold(self, client: ClientId, name: bytes) -> None:
        """The client has sent to a group that is held."""
        if client not in self._clients and client not in self._behind:
            self._clients[client] = name
            self._context.effects.append(HoldClient(client))

    def forget(self, client: ClientId) -> None:
        """It is gone."""
        self._clients.pop(client, None)

    def _release(self) -> None:
        self.names = frozenset().union(*self._by_node.values())
        for client, name in list(self._clients.items()):
            if name not in self.names or client in self._behind:
                del self._clients[client]
                self._context.effects.append(ReleaseClient(client))
