"""Dynamic membership: at most `size` members at a time, at addresses not known in advance.

Members are discovered from the configured peers, from gossip and from incoming handshakes, much as
with the join address of HashiCorp's memberlist. A node ID is derived from the member's address, so
IDs need no coordination and gossip cannot bind an ID to a wrong address. A member gossips only
about peers that it is connected to, so departed members are eventually forgotten everywhere.

Quorum does not depend on the known members: it is always a majority of `size`, like expected_votes
in votequorum(5).
"""

from collections.abc import Iterable, Set
from hashlib import sha256
from typing import Final

from unisono._base.config.settings import NodeSettings
from unisono._base.ids import NodeId
from unisono._base.limits import NODES_MAX
from unisono._engine.embedded.addresses import Addresses, Peer, expand_addresses, find_local_address
from unisono._linux.sockets import family_of

FORGET_SECONDS: Final = 30.0
"""Time after which an unreachable member that is not among the configured peers may expire."""
MISSING_MAX: Final = NODES_MAX // 2
"""Maximum number of unreachable members to retain, which leaves room for new ones."""


def node_id_of(place: Peer) -> NodeId:
    """Derive the node ID for a numeric address: 31 bits of its hash, and never 0."""
    digest = sha256(place.packed + place.port.to_bytes(2, "big")).digest()
    return NodeId(int.from_bytes(digest[:4], "big") >> 1 or 1)


class DynamicMembers:
    """The members that this one knows about, in a cluster with dynamic membership."""

    welcomes_strangers = True

    def __init__(self, peers: tuple[Peer, ...], listen: Peer | None, size: int) -> None:
        self._peers = peers
        self._listen = listen
        self.count = size
        self._own = Peer("", 0)
        self.node_id = NodeId(0)
        """The local node ID, which is set by `locate`."""
        self._named: set[NodeId] = set()
        """The members that the configured peers currently resolve to."""
        self._places: dict[NodeId, Peer] = {}
        self._heard: dict[NodeId, float | None] = {}
        """The time at which each member was last reachable, or None while it is connected."""
        self._silent: dict[NodeId, float] = {}
        """For each connected member that has stopped responding, the time at which it stopped."""

    @property
    def identity(self) -> str:
        """The part of the cluster identity that all members must share besides name and key."""
        return f"size {self.count}"

    def place(self, addresses: Addresses) -> None:
        """Determine the local address and node ID. Raises UsageError if that is not possible."""
        self._own = find_local_address(self._peers, self._listen, addresses)
        self.node_id = node_id_of(self._own)

    def nodes(self, addresses: Addresses | None = None) -> tuple[NodeSettings, ...]:
        """Return all known members, first adding any that appear in newly resolved `addresses`."""
        if addresses is not None:
            family = family_of(self._own.host)
            places = expand_addresses(self._peers, addresses)
            places = [place for place in places if family_of(place.host) == family]
            self._named = set(map(node_id_of, places))
            self.learn(places, 0.0)
        everybody = {**self._places, self.node_id: self._own}
        return tuple(
            NodeSettings(node, str(place), (place.host,), port=place.port)
            for node, place in sorted(everybody.items())
        )

    def learn(self, places: Iterable[Peer], now: float) -> bool:
        """Add possible members at the given addresses, and return True if any is new."""
        before = len(self._places)
        for place in places:
            node = node_id_of(place)
            if node == self.node_id or node in self._places or len(self._places) >= NODES_MAX:
                continue
            self._places[node] = place
            self._heard[node] = now
        return len(self._places) > before

    def greeted(self, node: NodeId, source: Peer, now: float) -> bool:
        """Add an unknown peer that holds the key.

        Return True if it is new and its ID fits `source`.
        """
        return node == node_id_of(source) and self.learn([source], now)

    def met(self, node: NodeId) -> dict[NodeId, list[Peer]]:
        """Mark `node` as connected, and return the addresses to gossip, keyed by recipient."""
        if node not in self._places:
            return {}
        self._heard[node] = None
        others = [each for each, at in self._heard.items() if at is None and each != node]
        told = {each: [self._places[node]] for each in others}
        return {**told, node: [self._places[each] for each in others]} if others else {}

    def words(self) -> dict[NodeId, list[Peer]]:
        """Return the addresses to gossip periodically, by recipient, to make up for lost messages."""
        heard = [node for node, at in self._heard.items() if at is None]
        return {
            node: [self._places[each] for each in heard if each != node]
            for node in heard
            if len(heard) > 1
        }

    def lost(self, node: NodeId, now: float) -> None:
        """Record that the session with `node` has ended."""
        if node in self._heard:
            self._heard[node] = now

    def look(self, present: Set[NodeId], now: float) -> None:
        """Update reachability from the nodes that respond now, to detect silent failures."""
        silent = [node for node, at in self._heard.items() if at is None and node not in present]
        self._silent = {node: self._silent.get(node, now) for node in silent}
        self._heard.update(dict.fromkeys(self._heard.keys() & present))
        for node, since in self._silent.items():
            if now - since > FORGET_SECONDS:
                self._heard[node] = since

    def hears(self, node: NodeId) -> bool:
        """Return True if there is a session with `node`."""
        return node in self._heard and self._heard[node] is None

    def forget(self, now: float) -> bool:
        """Remove long-unreachable members, and return True if there were any.

        While the cluster is incomplete, up to `MISSING_MAX` of them are retained: they may only be
        partitioned, and no other member may know their addresses.
        """
        silent = {node: at for node, at in self._heard.items() if at is not None}
        is_complete = len(self._heard) - len(silent) >= self.count - 1
        if not is_complete and len(silent) <= MISSING_MAX:
            return False
        gone = [
            node
            for node, at in silent.items()
            if now - at > FORGET_SECONDS and node not in self._named
        ]
        for node in gone:
            del self._places[node], self._heard[node]
        return bool(gone)
