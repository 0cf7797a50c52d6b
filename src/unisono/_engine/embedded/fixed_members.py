"""Fixed members: every program has the same list, and each line of it is one member.

Invariants:  programs with other lists have other keys: a majority of one list must never meet one
             of another.
"""

from hashlib import sha256

from unisono._base.config.settings import NodeSettings
from unisono._base.errors import UsageError
from unisono._base.ids import NodeId
from unisono._engine.embedded.addresses import Addresses, Peer, find_place, listed
from unisono._linux.sockets import family_of


class FixedMembers:
    """The members by their place in the list, numbered from 1."""

    welcomes_strangers = False

    def __init__(self, peers: tuple[Peer, ...], listen: Peer | None) -> None:
        self._peers = peers
        self._listen = listen
        self._own = Peer("", 0)
        self.node_id = NodeId(0)
        """This member's own, once `place` was called."""
        self._addresses: dict[int, str] = {}
        """Where each was found last: one whose name nobody answers for is still there."""

    @property
    def count(self) -> int:
        """How many members the cluster has."""
        return len(self._peers)

    @property
    def identity(self) -> str:
        """What all programs must have in common besides the name and the key."""
        return sha256("\n".join(map(str, self._peers)).encode()).hexdigest()

    def place(self, addresses: Addresses) -> None:
        """Find out which of them this program is; UsageError."""
        own = self._own = find_place(self._peers, self._listen, addresses)
        for number, peer in enumerate(self._peers, 1):
            if peer == self._listen or (peer.port == own.port and own.host in addresses[peer]):
                self.node_id = NodeId(number)
                return
        raise UsageError(
            f"listen: {own} is none of the peers, {listed(self._peers)}: write one of them, or add "
            "it to the peers of every member"
        )

    def nodes(self, addresses: Addresses) -> tuple[NodeSettings, ...]:
        """All of them with their present addresses; UsageError."""
        family = family_of(self._own.host)
        nodes = []
        for number, peer in enumerate(self._peers, 1):
            found = [each for each in addresses[peer] if family_of(each) == family]
            if number == self.node_id:
                found = [self._own.host]
            elif len(found) > 1:
                raise UsageError(
                    f"{peer.host} stands for {len(found)} addresses: write `size`, the number of "
                    "members, or a name for each member"
                )
            address = found[0] if found else self._addresses.get(number, "")
            self._addresses[number] = address
            nodes.append(NodeSettings(NodeId(number), str(peer), (address,), port=peer.port))
        return tuple(nodes)
