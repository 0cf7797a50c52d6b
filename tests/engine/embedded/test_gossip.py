"""Simulations showing that gossip reconnects all members despite message loss."""

from random import Random

import pytest

from unisono._base.ids import NodeId
from unisono._engine.embedded.addresses import Peer
from unisono._engine.embedded.changing_members import FORGET_SECONDS, DynamicMembers, node_id_of

SIZE = 5
JOIN = Peer("10.0.0.1", 7000)
LOSS = 0.3


class Members:
    """A simulated cluster in which every member gossips once per second."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.now = 0.0
        self.everybody: dict[Peer, DynamicMembers] = {}
        self.sessions: set[frozenset[Peer]] = set()
        self.parts: list[set[Peer]] = []

    def start(self, place: Peer) -> None:
        members = DynamicMembers((JOIN,), place, SIZE)
        members.place({place: (place.host,), JOIN: (JOIN.host,)})
        members.nodes({JOIN: (JOIN.host,)})
        self.everybody[place] = members

    def end(self, place: Peer) -> None:
        del self.everybody[place]

    def run(self, seconds: int) -> None:
        for _ in range(seconds):
            self.now += 1
            self._break_sessions()
            for place, members in self.everybody.items():
                members.forget(self.now)
                for other in self._known(members) & self.everybody.keys() - {place}:
                    self._greet(place, other)
                self._tell(place, members.words())

    def strangers(self) -> int:
        """Return the number of member pairs that have no session."""
        return SIZE * (SIZE - 1) // 2 - len(self.sessions)

    def known(self) -> set[Peer]:
        """Return the addresses known to any member."""
        return set[Peer]().union(*map(self._known, self.everybody.values()))

    def _known(self, members: DynamicMembers) -> set[Peer]:
        return {Peer(node.addresses[0], node.port) for node in members.nodes()}

    def _arrives(self, *ends: Peer) -> bool:
        is_together = not self.parts or any(part.issuperset(ends) for part in self.parts)
        return is_together and self.random.random() > LOSS

    def _break_sessions(self) -> None:
        for session in tuple(self.sessions):
            one, other = session
            is_cut = self.parts and not any(session <= part for part in self.parts)
            if is_cut or not session <= self.everybody.keys():
                self.sessions.remove(session)
                for here, there in ((one, other), (other, one)):
                    if here in self.everybody:
                        self.everybody[here].lost(node_id_of(there), self.now)

    def _greet(self, place: Peer, other: Peer) -> None:
        session = frozenset((place, other))
        if session in self.sessions or not self._arrives(place, other):
            return
        self.everybody[other].greeted(node_id_of(place), place, self.now)
        self.sessions.add(session)
        for here, there in ((place, other), (other, place)):
            self._tell(here, self.everybody[here].met(node_id_of(there)))

    def _tell(self, source: Peer, words: dict[NodeId, list[Peer]]) -> None:
        for place, members in self.everybody.items():
            if members.node_id in words and self._arrives(source, place):
                members.learn(words[members.node_id], self.now)


@pytest.mark.parametrize("seed", range(5))
def test_replaced_members_reconnect_despite_message_loss(seed: int) -> None:
    world = Members(seed)
    places = [JOIN, *(Peer(f"10.0.1.{host}", 7000) for host in range(SIZE - 1))]
    for place in places:
        world.start(place)
    world.run(20)
    assert world.strangers() == 0
    for step in range(10):
        world.end(places.pop(1))
        places.append(Peer(f"10.0.2.{step}", 7000))
        world.start(places[-1])
        world.run(20)
        assert world.strangers() == 0
    world.run(int(FORGET_SECONDS) + 2)
    assert world.known() == set(places), "departed members have expired"


@pytest.mark.parametrize("seed", range(5))
def test_long_partition_heals_without_the_seed_member(seed: int) -> None:
    world = Members(seed)
    places = [JOIN, *(Peer(f"10.0.1.{host}", 7000) for host in range(SIZE - 1))]
    for place in places:
        world.start(place)
    world.run(20)
    world.end(JOIN)
    world.parts = [set(places[1:3]), set(places[3:])]
    world.run(10 * int(FORGET_SECONDS))
    world.parts = []
    world.run(20)
    assert world.strangers() == SIZE - 1, "only the stopped member is missing"
    world.start(JOIN)
    world.run(20)
    assert world.strangers() == 0, "the others keep contacting the seed"
