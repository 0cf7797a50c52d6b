"""Simulations showing that gossip reconnects all members despite message loss."""

from random import Random

import pytest

from tests.support.cases import fuzzed, one_in
from unisono._base.ids import NodeId
from unisono.store.embedded.peer_table import EXPIRY_SECONDS, Peer, PeerTable, node_id_of

SIZE = 5
JOIN = Peer("10.0.0.1", 7000)
LOSS = 0.3


class Members:
    """A simulated cluster in which every member gossips once per second."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.now = 0.0
        self.members_by_address: dict[Peer, PeerTable] = {}
        self.sessions: set[frozenset[Peer]] = set()
        self.parts: list[set[Peer]] = []

    def start(self, address: Peer) -> None:
        members = PeerTable((JOIN,), address, SIZE)
        members.locate({address: (address.host,), JOIN: (JOIN.host,)})
        members.nodes({JOIN: (JOIN.host,)})
        self.members_by_address[address] = members

    def end(self, address: Peer) -> None:
        del self.members_by_address[address]

    def run(self, seconds: int) -> None:
        for _ in range(seconds):
            self.now += 1
            self._break_sessions()
            for address, members in self.members_by_address.items():
                members.expire(self.now)
                for other in self._known(members) & self.members_by_address.keys() - {address}:
                    self._connect(address, other)
                self._send_gossip(address, members.gossip())

    def unconnected_pairs(self) -> int:
        """Return the number of member pairs that have no session."""
        return SIZE * (SIZE - 1) // 2 - len(self.sessions)

    def known(self) -> set[Peer]:
        """Return the addresses known to any member."""
        return set[Peer]().union(*map(self._known, self.members_by_address.values()))

    def _known(self, members: PeerTable) -> set[Peer]:
        return {Peer(node.addresses[0], node.port) for node in members.nodes()}

    def _arrives(self, *ends: Peer) -> bool:
        is_together = not self.parts or any(part.issuperset(ends) for part in self.parts)
        return is_together and self.random.random() > LOSS

    def _break_sessions(self) -> None:
        for session in tuple(self.sessions):
            one, other = session
            is_cut = self.parts and not any(session <= part for part in self.parts)
            if is_cut or not session <= self.members_by_address.keys():
                self.sessions.remove(session)
                for here, there in ((one, other), (other, one)):
                    if here in self.members_by_address:
                        self.members_by_address[here].mark_disconnected(node_id_of(there), self.now)

    def _connect(self, address: Peer, other: Peer) -> None:
        session = frozenset((address, other))
        if session in self.sessions or not self._arrives(address, other):
            return
        self.members_by_address[other].add_unknown_peer(node_id_of(address), address, self.now)
        self.sessions.add(session)
        for here, there in ((address, other), (other, address)):
            self._send_gossip(here, self.members_by_address[here].mark_connected(node_id_of(there)))

    def _send_gossip(self, source: Peer, gossip: dict[NodeId, list[Peer]]) -> None:
        for address, members in self.members_by_address.items():
            if members.node_id in gossip and self._arrives(source, address):
                members.learn(gossip[members.node_id], self.now)


@pytest.mark.parametrize("seed", one_in(3, fuzzed(range(5))))
def test_replaced_members_reconnect_despite_message_loss(seed: int) -> None:
    world = Members(seed)
    addresses = [JOIN, *(Peer(f"10.0.1.{host}", 7000) for host in range(SIZE - 1))]
    for address in addresses:
        world.start(address)
    world.run(20)
    assert world.unconnected_pairs() == 0
    for step in range(10):
        world.end(addresses.pop(1))
        addresses.append(Peer(f"10.0.2.{step}", 7000))
        world.start(addresses[-1])
        world.run(20)
        assert world.unconnected_pairs() == 0
    world.run(int(EXPIRY_SECONDS) + 2)
    assert world.known() == set(addresses), "departed members have expired"


@pytest.mark.parametrize("seed", one_in(3, fuzzed(range(5))))
def test_long_partition_heals_without_the_seed_member(seed: int) -> None:
    world = Members(seed)
    addresses = [JOIN, *(Peer(f"10.0.1.{host}", 7000) for host in range(SIZE - 1))]
    for address in addresses:
        world.start(address)
    world.run(20)
    world.end(JOIN)
    world.parts = [set(addresses[1:3]), set(addresses[3:])]
    world.run(10 * int(EXPIRY_SECONDS))
    world.parts = []
    world.run(20)
    assert world.unconnected_pairs() == SIZE - 1, "only the stopped member is missing"
    world.start(JOIN)
    world.run(20)
    assert world.unconnected_pairs() == 0, "the others keep contacting the seed"
