"""The peers that an embedded member knows about.

Peers are discovered from the configured list, from gossip and from incoming handshakes, much as
with the join address of HashiCorp's memberlist. Members with different lists therefore form one
ring, which lets a cluster grow or shrink in a rolling update. A node ID is derived from the
member's address, so IDs need no coordination and gossip cannot bind an ID to a wrong address. A
member gossips only about peers that it is connected to, so departed members are eventually
forgotten everywhere.

The ring's quorum does not depend on the known peers: it is a majority of the configured size, like
expected_votes in votequorum(5).
"""

import socket
from collections.abc import Iterable, Set
from hashlib import sha256
from ipaddress import ip_address
from typing import Final, Self

from unisono._base.errors import UsageError
from unisono._base.ids import NodeId
from unisono._base.limits import NODES_MAX
from unisono._os.linux.sockets import family_of
from unisono.engine.config.settings import NodeSettings
from unisono.store.embedded.addresses import (
    WILDCARDS,
    Addresses,
    NotResolved,
    Peer,
    check_is_local,
    expand_addresses,
    find_local_address,
    find_own_name,
    format_peers,
    is_local,
    parse_peers,
)

EXPIRY_SECONDS: Final = 30.0
"""Time after which an unreachable member that is not among the configured peers may expire."""
MISSING_MAX: Final = NODES_MAX // 2
"""Maximum number of unreachable members to retain, which leaves room for new ones."""
LONE_MEMBER_NAME: Final = "local"


def node_id_of(peer: Peer) -> NodeId:
    """Derive the node ID for a numeric address: 31 bits of its hash, and never 0."""
    digest = sha256(peer.packed + peer.port.to_bytes(2, "big")).digest()
    return NodeId(int.from_bytes(digest[:4], "big") >> 1 or 1)


class PeerTable:
    """The members that this one knows about."""

    def __init__(
        self,
        peers: tuple[Peer, ...],
        listen: Peer | None,
        size: int | None,
        bind: Peer | None = None,
    ) -> None:
        """Create the table. Without a `size`, each of `peers` must stand for exactly one member.

        `listen` is the address at which the peers reach this member, and `bind` the one that it
        binds instead, if any. A member without peers uses no network.
        """
        self.hosts = frozenset(filter(None, (*peers, listen, bind)))
        """All hosts that must be resolved."""
        self._bind = bind
        self._bound: Peer | None = None
        self._peers = peers
        self._listen = listen
        self._is_complete_list = size is None
        self.count = size or len(peers) or 1
        """The size of the complete cluster."""
        self.local_name = str(listen or "")
        """The name under which this member is listed, which `locate` sets."""
        self._local = Peer("", 0)
        self.node_id = NodeId(0)
        """The local node ID, which is set by `locate`."""
        self._seeds: dict[NodeId, Peer] = {}
        """The members that the configured peers currently resolve to, each with its peer."""
        self._addresses: dict[NodeId, Peer] = {}
        self._last_seen: dict[NodeId, float | None] = {}
        """The time at which each member was last reachable, or None while it is connected."""
        self._unresponsive_since: dict[NodeId, float] = {}
        """For each connected member that has stopped responding, the time at which it stopped."""

    @classmethod
    def parse(
        cls, peers: Iterable[str], listen: str | None, advertise: str | None, size: int | None
    ) -> Self:
        """Create the table from the arguments of `embedded`. Raises UsageError."""
        parsed = parse_peers(peers)
        local = bind = None if listen is None else Peer.parse(listen, "listen")
        if advertise is not None:
            local = Peer.parse(advertise, "advertise")
            bind = bind or Peer(WILDCARDS[socket.AF_INET], local.port)
        elif bind is None or not bind.is_wildcard:
            bind = None
        elif any(peer.port == bind.port for peer in parsed):
            local = None
        else:
            raise UsageError(
                f"listen: {listen!r} is a wildcard address, and no peer has that port: set "
                "`advertise` to the address at which peers can reach this member"
            )
        if size is not None and not 0 < size <= NODES_MAX:
            raise UsageError(f"size must be between 1 and {NODES_MAX}, got {size}")
        if not (parsed or local) and size not in (None, 1):
            raise UsageError(f"no address given: a cluster of {size} members needs `peers`")
        return cls(parsed or ((local,) if local else ()), local, size, bind)

    def locate(self, addresses: Addresses) -> None:
        """Determine the local address, name and node ID. Raises UsageError if that fails."""
        if not self._peers:
            self.node_id, self.local_name = NodeId(1), LONE_MEMBER_NAME
            return
        bind = self._bind
        candidates = [peer for peer in self._peers if bind is None or peer.port == bind.port]
        local = self._local = find_local_address(candidates, self._listen, addresses)
        if bound := bind or self._listen:
            check_is_local(bound, addresses)
        self.node_id = node_id_of(local)
        if bind is not None and bind.is_wildcard:
            self._bound = Peer(WILDCARDS[family_of(local.host)], bind.port)
        elif bind is not None:
            self._bound = find_local_address((), bind, addresses)
        if not self._is_complete_list:
            self.local_name = str(self._find_unique_name(addresses) or local)
            return
        listed = [peer for peer in self._peers if local in self._resolve(peer, addresses)]
        if not listed:
            raise NotResolved(
                f"this member's address {local} is not one of the peers "
                f"({format_peers(self._peers)}): use one of them, or add it to the list"
            )
        self.local_name = str(self._choose_name(listed, addresses))
        for peer in self._peers:
            if peer not in listed and (count := len(self._resolve(peer, addresses))) > 1:
                raise UsageError(
                    f"{peer.host} resolves to {count} addresses: set `size` to the number of "
                    "members, or use a separate name for each member"
                )

    def _choose_name(self, listed: list[Peer], addresses: Addresses) -> Peer:
        """Choose among the peers that resolve here. A pod may have a peer's old address."""
        own = find_own_name(self._peers, self._listen)
        if own is not None and own in listed:
            return own
        if own is not None and listed[0].is_name:
            check_is_local(own, addresses)
        if len(listed) > 1 and listed[0].is_name:
            raise NotResolved(
                f"{format_peers(listed)} all resolve to {self._local.host}: set `listen` to this "
                "member's name"
            )
        return listed[0]

    @property
    def may_be_stale(self) -> bool:
        """Whether this host advertises its own name, which leads to a private address elsewhere.

        That is usual for a new pod, but cannot be told from address translation.
        """
        listen, host = self._listen, self._local.host
        if listen is None or find_own_name([listen], None) is None:
            return False
        return ip_address(host).is_private and not is_local(host)

    def check_advertised(self, addresses: Addresses) -> None:
        """Raise UsageError if the advertised name was stale at start-up, and now leads here."""
        if self._listen is None or self._bind is None or is_local(self._local.host):
            return
        found = [each.host for each in self._resolve(self._listen, addresses)]
        if self._local.host not in found and any(map(is_local, found)):
            raise UsageError(
                f"the advertised name {self._listen.host} has moved from {self._local.host} to "
                f"{found[0]}: restart the member"
            )

    def _find_unique_name(self, addresses: Addresses) -> Peer | None:
        """Return `listen`, unless it may stand for several members, now or later."""
        listen = self._listen
        if listen is None or (listen in self._peers and len(self._peers) < self.count):
            return None
        return listen if len(self._resolve(listen, addresses)) == 1 else None

    def _resolve(self, peer: Peer, addresses: Addresses) -> list[Peer]:
        """Return the addresses of `peer` that are in the same family as the local one."""
        family = family_of(self._local.host)
        found = expand_addresses([peer], addresses)
        return [address for address in found if family_of(address.host) == family]

    def nodes(self, addresses: Addresses | None = None) -> tuple[NodeSettings, ...]:
        """Return all known members, first adding any that appear in newly resolved `addresses`."""
        if not self._peers:
            return (NodeSettings(self.node_id, self.local_name, ()),)
        if addresses is not None:
            found = {each: peer for peer in self._peers for each in self._resolve(peer, addresses)}
            self._seeds = {node_id_of(address): peer for address, peer in found.items()}
            self.learn(found, 0.0)
        names = {**self._seeds, self.node_id: self.local_name} if self._is_complete_list else {}
        all_members = {**self._addresses, self.node_id: self._local}
        return tuple(
            NodeSettings(
                node,
                str(names.get(node, peer)),
                (peer.host,),
                port=peer.port,
                bind=self._bound if node == self.node_id else None,
            )
            for node, peer in sorted(all_members.items())
        )

    def learn(self, peers: Iterable[Peer], now: float) -> bool:
        """Add possible members at the given addresses, and return True if any is new."""
        before = len(self._addresses)
        for peer in peers:
            node = node_id_of(peer)
            if node == self.node_id or node in self._addresses or len(self._addresses) >= NODES_MAX:
                continue
            self._addresses[node] = peer
            self._last_seen[node] = now
        return len(self._addresses) > before

    def add_unknown_peer(self, node: NodeId, source: Peer, now: float) -> bool:
        """Add an unknown peer that holds the key.

        Return True if it is new and its ID fits `source`.
        """
        return node == node_id_of(source) and self.learn([source], now)

    def mark_connected(self, node: NodeId) -> dict[NodeId, list[Peer]]:
        """Mark `node` as connected, and return the addresses to gossip, keyed by recipient."""
        if node not in self._addresses:
            return {}
        self._last_seen[node] = None
        others = [
            other
            for other, last_seen in self._last_seen.items()
            if last_seen is None and other != node
        ]
        introductions = {other: [self._addresses[node]] for other in others}
        return (
            {**introductions, node: [self._addresses[other] for other in others]} if others else {}
        )

    def gossip(self) -> dict[NodeId, list[Peer]]:
        """Return the addresses to gossip periodically, by recipient, in case of message loss."""
        connected = [node for node, last_seen in self._last_seen.items() if last_seen is None]
        return {
            node: [self._addresses[other] for other in connected if other != node]
            for node in connected
            if len(connected) > 1
        }

    def mark_disconnected(self, node: NodeId, now: float) -> None:
        """Record that the session with `node` has ended."""
        if node in self._last_seen:
            self._last_seen[node] = now

    def update_reachability(self, present: Set[NodeId], now: float) -> None:
        """Update reachability from the nodes that respond now, to detect silent failures."""
        unreachable = [
            node
            for node, last_seen in self._last_seen.items()
            if last_seen is None and node not in present
        ]
        self._unresponsive_since = {
            node: self._unresponsive_since.get(node, now) for node in unreachable
        }
        self._last_seen.update(dict.fromkeys(self._last_seen.keys() & present))
        for node, since in self._unresponsive_since.items():
            if now - since > EXPIRY_SECONDS:
                self._last_seen[node] = since

    def is_connected(self, node: NodeId) -> bool:
        """Return True if there is a session with `node`."""
        return node in self._last_seen and self._last_seen[node] is None

    def expire(self, now: float) -> bool:
        """Remove long-unreachable members, and return True if there were any.

        While the cluster is incomplete, up to `MISSING_MAX` of them are retained: they may only be
        partitioned, and no other member may know their addresses.
        """
        unreachable = {
            node: last_seen for node, last_seen in self._last_seen.items() if last_seen is not None
        }
        is_complete = len(self._last_seen) - len(unreachable) >= self.count - 1
        if not is_complete and len(unreachable) <= MISSING_MAX:
            return False
        expired = [
            node
            for node, last_seen in unreachable.items()
            if now - last_seen > EXPIRY_SECONDS and node not in self._seeds
        ]
        for node in expired:
            del self._addresses[node], self._last_seen[node]
        return bool(expired)
