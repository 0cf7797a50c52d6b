"""Static membership: all members use the same peer list, with one entry per member.

The list is part of the key derivation, so members with different lists cannot communicate, and
therefore cannot count towards each other's quorum.
"""

from hashlib import sha256

from unisono._base.config.settings import NodeSettings
from unisono._base.errors import UsageError
from unisono._base.ids import NodeId
from unisono._engine.embedded.addresses import Addresses, Peer, find_local_address, format_peers
from unisono._linux.sockets import family_of


class StaticMembers:
    """A static member list, in which node IDs are list positions starting from 1."""

    accepts_unlisted = False

    def __init__(self, peers: tuple[Peer, ...], listen: Peer | None) -> None:
        self._peers = peers
        self._listen = listen
        self._local = Peer("", 0)
        self.node_id = NodeId(0)
        """The local node ID, which is set by `locate`."""
        self._addresses: dict[int, str] = {}
        """The last known address of each member, which is used while its name does not resolve."""

    @property
    def count(self) -> int:
        """The number of members in the cluster."""
        return len(self._peers)

    @property
    def identity(self) -> str:
        """The part of the cluster identity that all members must share besides name and key."""
        return sha256("\n".join(map(str, self._peers)).encode()).hexdigest()

    def locate(self, addresses: Addresses) -> None:
        """Determine which peer is this member. Raises UsageError if none is."""
        local = self._local = find_local_address(self._peers, self._listen, addresses)
        for node_id, peer in enumerate(self._peers, 1):
            if peer == self._listen or (peer.port == local.port and local.host in addresses[peer]):
                self.node_id = NodeId(node_id)
                return
        raise UsageError(
            f"listen: {local} is not one of the peers ({format_peers(self._peers)}): use one of "
            "them, or add it to the peers of every member"
        )

    def nodes(self, addresses: Addresses) -> tuple[NodeSettings, ...]:
        """Return all members with their current addresses.

        Raises:
            UsageError: If a peer's name resolves to more than one address.
        """
        family = family_of(self._local.host)
        nodes = []
        for node_id, peer in enumerate(self._peers, 1):
            candidates = [
                candidate for candidate in addresses[peer] if family_of(candidate) == family
            ]
            if node_id == self.node_id:
                candidates = [self._local.host]
            elif len(candidates) > 1:
                raise UsageError(
                    f"{peer.host} resolves to {len(candidates)} addresses: set `size` to the "
                    "number of members, or use a separate name for each member"
                )
            address = candidates[0] if candidates else self._addresses.get(node_id, "")
            self._addresses[node_id] = address
            nodes.append(NodeSettings(NodeId(node_id), str(peer), (address,), port=peer.port))
        return tuple(nodes)
