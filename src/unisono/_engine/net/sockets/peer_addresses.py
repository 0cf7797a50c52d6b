"""The mapping between peers and their addresses on one link.

Nodes that have their own ports may share an address and are identified by both. All others are
identified by address alone. Compare Corosync's exec/totemip.c.
"""

from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

from unisono._base.ids import NodeId
from unisono._engine.net.sockets.reader import Sources, kernel_text
from unisono._linux.sockets import SocketAddress, family_of, socket_address


class Place(NamedTuple):
    """A numeric address ("" for none) and a port (0 for the link's default)."""

    address: str
    port: int = 0


class PeerAddresses:
    """The endpoints of the peers on one link."""

    __slots__ = ("_by_port", "_counts", "_family", "_hosts", "_places", "_port")

    def __init__(self, local: str, port: int, peers: Mapping[NodeId, Place]) -> None:
        self._family = family_of(local)
        self._port = port
        self._places = dict(peers)
        self._hosts = Sources({}, block_unlisted=False)
        self._by_port: dict[tuple[str, int], NodeId] = {}
        self._counts: Counter[str] = Counter()
        self._learn()

    def target(self, node: NodeId) -> SocketAddress | None:
        """Return a node's socket address, or None if it cannot be reached over this link.

        That is the case if it has no address, one of another family, or one on a missing interface.
        """
        place = self._places.get(node)
        if place is None or not place.address or family_of(place.address) != self._family:
            return None
        with suppress(OSError):
            return socket_address(place.address, place.port or self._port)
        return None

    def move(self, node: NodeId, address: str, port: int | None = None) -> None:
        """Set a node's numeric address, keeping its port if `port` is None."""
        if port is None:
            port = self._places[node].port if node in self._places else 0
        self._places[node] = Place(address, port)
        self._learn()

    def forget(self, node: NodeId) -> bool:
        """Remove a node, and return False if it was not present."""
        if self._places.pop(node, None) is None:
            return False
        self._learn()
        return True

    def identify(self, source: tuple[str, int]) -> NodeId | None:
        """Return the node that sends from `source`, or None if it is unknown."""
        return self._hosts.identify(source) or self._by_port.get((source[0], source[1]))

    def count_at(self, host: str) -> int:
        """Return the number of nodes at `host`, an address in the kernel's text form."""
        return self._counts[host.partition("%")[0]]

    def _learn(self) -> None:
        here = {node: place for node, place in self._places.items() if place.address}
        self._counts = Counter(kernel_text(place.address) for place in here.values())
        self._by_port = {
            (kernel_text(place.address), place.port): node
            for node, place in here.items()
            if place.port
        }
        self._hosts.learn({place.address: node for node, place in here.items() if not place.port})
