"""Changing members: never more than `size` at a time, each wherever it happens to run.

Interface:   addresses that the program names, that others tell and that strangers come from, in;
             the nodes to reach and what to tell them, out.
See also:    memberlist of HashiCorp, for the join address; votequorum(5), expected_votes.
Invariants:  a member's number follows from its address, so that nobody has to hand numbers out, and
             what is told of an address is true or useless; only who hears a member tells others of
             it, so that those who are gone are forgotten everywhere.
Must not:    counts votes: the majority is one of `size`, whoever is there.
"""

from collections.abc import Iterable, Set
from hashlib import sha256
from typing import Final

from unisono._base.config.settings import NodeSettings
from unisono._base.ids import NodeId
from unisono._base.limits import NODES_MAX
from unisono._engine.embedded.addresses import Addresses, Peer, find_place, places_of
from unisono._linux.sockets import family_of

FORGET_SECONDS: Final = 30.0
"""Whom nobody names and nobody hears for so long may be forgotten."""
MISSING_MAX: Final = NODES_MAX // 2
"""No more than so many who may only be cut off are looked for: newcomers must fit in as well."""


def node_id_of(place: Peer) -> NodeId:
    """The number of the member at a numeric address: 31 bits of a digest, never 0."""
    digest = sha256(place.packed + place.port.to_bytes(2, "big")).digest()
    return NodeId(int.from_bytes(digest[:4], "big") >> 1 or 1)


class ChangingMembers:
    """Everybody whom this member knows."""

    welcomes_strangers = True

    def __init__(self, peers: tuple[Peer, ...], listen: Peer | None, size: int) -> None:
        self._peers = peers
        self._listen = listen
        self.count = size
        self._own = Peer("", 0)
        self.node_id = NodeId(0)
        """This member's own, once `place` was called."""
        self._named: set[NodeId] = set()
        """Whom the program's `peers` stand for at present."""
        self._places: dict[NodeId, Peer] = {}
        self._heard: dict[NodeId, float | None] = {}
        """When each of them was heard last, None while it is heard."""
        self._silent: dict[NodeId, float] = {}
        """Since when those of them have not answered who should be heard."""

    @property
    def identity(self) -> str:
        """What all programs must have in common besides the name and the key."""
        return f"size {self.count}"

    def place(self, addresses: Addresses) -> None:
        """Find out where this program is; UsageError."""
        self._own = find_place(self._peers, self._listen, addresses)
        self.node_id = node_id_of(self._own)

    def nodes(self, addresses: Addresses | None = None) -> tuple[NodeSettings, ...]:
        """All of them; `addresses` are what the names stand for now."""
        if addresses is not None:
            family = family_of(self._own.host)
            places = places_of(self._peers, addresses)
            places = [place for place in places if family_of(place.host) == family]
            self._named = set(map(node_id_of, places))
            self.learn(places, 0.0)
        everybody = {**self._places, self.node_id: self._own}
        return tuple(
            NodeSettings(node, str(place), (place.host,), port=place.port)
            for node, place in sorted(everybody.items())
        )

    def learn(self, places: Iterable[Peer], now: float) -> bool:
        """Members may be there; whether any of them is new."""
        before = len(self._places)
        for place in places:
            node = node_id_of(place)
            if node == self.node_id or node in self._places or len(self._places) >= NODES_MAX:
                continue
            self._places[node] = place
            self._heard[node] = now
        return len(self._places) > before

    def greeted(self, node: NodeId, source: Peer, now: float) -> bool:
        """A stranger with the key greets from there; whether it is what it says, and new."""
        return node == node_id_of(source) and self.learn([source], now)

    def met(self, node: NodeId) -> dict[NodeId, list[Peer]]:
        """This member is heard from now on: whom to tell of which places."""
        if node not in self._places:
            return {}
        self._heard[node] = None
        others = [each for each, at in self._heard.items() if at is None and each != node]
        told = {each: [self._places[node]] for each in others}
        return {**told, node: [self._places[each] for each in others]} if others else {}

    def words(self) -> dict[NodeId, list[Peer]]:
        """Whom to tell of which places now and then, since what is told once may get lost."""
        heard = [node for node, at in self._heard.items() if at is None]
        return {
            node: [self._places[each] for each in heard if each != node]
            for node in heard
            if len(heard) > 1
        }

    def lost(self, node: NodeId, now: float) -> None:
        """It is not heard any more."""
        if node in self._heard:
            self._heard[node] = now

    def look(self, present: Set[NodeId], now: float) -> None:
        """These answer at present: who has lost its power does not, though nobody said so."""
        silent = [node for node, at in self._heard.items() if at is None and node not in present]
        self._silent = {node: self._silent.get(node, now) for node in silent}
        self._heard.update(dict.fromkeys(self._heard.keys() & present))
        for node, since in self._silent.items():
            if now - since > FORGET_SECONDS:
                self._heard[node] = since

    def hears(self, node: NodeId) -> bool:
        """Whether there is a session with that member."""
        return node in self._heard and self._heard[node] is None

    def forget(self, now: float) -> bool:
        """Look no more for those who are gone; whether there are any.

        While the cluster is incomplete they may be cut off, and nobody else may know of them.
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
