"""The one rule for moving on without a node, whatever caused its exclusion.

By passing the token or granting a lease, a node promises the others not to join a quorate ring
without them for a while. A promise ends when its time is up, when the node announces that it is
leaving, or when it reports that it has given up quorum. No other evidence ends it.
"""

from collections.abc import Collection
from dataclasses import dataclass

from unisono._base.ids import NodeId


@dataclass(slots=True)
class _Promise:
    ring_seq: int
    """The newest ring on which the node may rely on the promise."""
    until: int


class Gate:
    """The promises that this node has made, on its own clock."""

    __slots__ = ("_promises",)

    def __init__(self) -> None:
        self._promises: dict[NodeId, _Promise] = {}

    def promise(self, node: NodeId, ring_seq: int, until: int) -> None:
        """Promise to wait for `node`, without shortening an earlier promise."""
        old = self._promises.get(node, _Promise(ring_seq, until))
        self._promises[node] = _Promise(max(old.ring_seq, ring_seq), max(old.until, until))

    def extend(self, nodes: Collection[NodeId], until: int) -> None:
        """Extend the promises to those of `nodes` that have not released them."""
        for node in self._promises.keys() & nodes:
            self.promise(node, 0, until)

    def shorten(self, nodes: Collection[NodeId], until: int) -> None:
        """Cut short the promises on which `nodes` no longer rely. They can still be extended."""
        for node in self._promises.keys() & nodes:
            self._promises[node].until = until

    def release(self, node: NodeId, ring_seq: int) -> bool:
        """End the promise to a node that claims no quorum on any ring up to `ring_seq`.

        Return False if there is none, or if the message is delayed or replayed and therefore names
        an older ring than the promise.
        """
        if node in self._promises and self._promises[node].ring_seq <= ring_seq:
            del self._promises[node]
            return True
        return False

    def awaited(self, members: Collection[NodeId], now: int) -> dict[NodeId, int]:
        """Return the nodes that a ring of `members` must wait for, and until when."""
        return {
            node: promise.until
            for node, promise in self._promises.items()
            if node not in members and promise.until > now
        }

    def prune(self, now: int) -> None:
        """Discard the promises that have expired."""
        self._promises = {node: each for node, each in self._promises.items() if each.until > now}
