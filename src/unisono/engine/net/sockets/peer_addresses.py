"""The mapping between peers and their addresses on one link.

Nodes that have their own ports may share an address and are identified by both. All others are
identified by address alone. Compare Corosync's exec/totemip.c.
"""

from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

from unisono._base.ids import NodeId
from unisono._os.linux.sockets import SocketAddress, family_of, socket_address
from unisono.engine.net.sockets.reader import Sources, canonical_address


class Endpoint(NamedTuple):
    """A numeric address ("" for none) and a port (0 for the link's default)."""

    address: str
    port: int = 0


class PeerAddresses:
    """The endpoints of the peers on one link."""

    __slots__ = ("_by_port", "_counts", "_endpoints", "_family", "_hosts", "_port")

    def __init__(self, local: str, port: int, peers: Mapping[NodeId, Endpoint]) -> None:
        self._family = family_of(local)
        self._port = port
        self._endpoints = dict(peers)
        self._hosts = Sources({}, block_unlisted=False)
        self._by_port: dict[tuple[str, int], NodeId] = {}
        self._counts: Counter[str] = Counter()
        self._rebuild_index()

    def target(self, node: NodeId) -> SocketAddress | None:
        """Return a node's socket address, or None if it cannot be reached over this link.

        That is the case if it has no address, one of another family, or one on a missing interface.
        """
        endpoint = self._endpoints.get(node)
        if endpoint is None or not endpoint.address or family_of(endpoint.address) != self._family:
            return None
        with suppress(OSError):
            return socket_address(endpoint.address, endpoint.port or self._port)
        return None

    def move(self, node: NodeId, address: str, port: int | None = None) -> None:
        """Set a node's numeric address, keeping its port if `port` is None."""
        if port is None:
            port = self._endpoints[node].port if node in self._endpoints else 0
        self._endpoints[node] = Endpoint(address, port)
        self._rebuild_index()

    def forget(self, node: NodeId) -> bool:
        """Remove a node, and return False if it was not present."""
        if self._endpoints.pop(node, None) is None:
            return False
        self._rebuild_index()
        return True

    def identify(self, source: tuple[str, int]) -> NodeId | None:
        """Return the node that sends from `source`, or None if it is unknown."""
        return self._hosts.identify(source) or self._by_port.get((source[0], source[1]))

    @property
    def hosts(self) -> list[str]:
        """The distinct addresses of the peers."""
        return [*self._counts]

    def _rebuild_index(self) -> None:
        known = {node: endpoint for node, endpoint in self._endpoints.items() if endpoint.address}
        self._counts = Counter(canonical_address(endpoint.address) for endpoint in known.values())
        self._by_port = {
            (canonical_address(endpoint.address), endpoint.port): node
            for node, endpoint in known.items()
            if endpoint.port
        }
        self._hosts.learn(
            {endpoint.address: node for node, endpoint in known.items() if not endpoint.port}
        )
