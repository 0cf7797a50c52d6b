"""Comparison: whether all nodes have the same contents, a part of the state at a time.

Equal operations make equal states, unless there is an error in a program or a memory. So all nodes
say what a part is like at one place of the order. Where the last of them is heard, all know who
differs from most others, who then needs the state again.

Interface:   `measure` at COMPARE, `hear` at DIGEST; `next` is the part to compare next.
Invariants:  only what all nodes have said about one place is compared.
"""

from collections import Counter
from collections.abc import Collection, Iterator
from hashlib import sha256

from unisono.ais._limits import AIS_COMPARED_BYTES
from unisono.ais._services.state import State
from unisono.ais._wire.identity import ConnectionId
from unisono.ais._wire.messages import Digest, Operation, Part
from unisono.ais._wire.records import encode


class Comparison:
    """Of one node with the others."""

    def __init__(self, state: State) -> None:
        self._state = state
        self.next = Part()
        self._place: tuple[ConnectionId, int] | None = None
        """Which COMPARE was the last one."""
        self._digests: dict[int, bytes] = {}
        """By node."""

    def measure(self, operation: Operation, part: Part) -> Digest:
        """What this node has to say."""
        digest, size = sha256(), 0
        self.next = Part()
        for here, record in _read(self._state, part):
            digest.update(sha256(record).digest())
            size += len(record)
            if size > AIS_COMPARED_BYTES and here.kind:
                self.next = here
                break
        self._place = operation.connection, operation.sequence
        self._digests.clear()
        return Digest(*self._place, digest.digest())

    def hear(self, node: int, said: Digest, nodes: Collection[int]) -> list[int]:
        """Once all these nodes have spoken: those that differ from most others.

        If no state has more holders than another, that of the node with the highest number counts,
        as it does for `unisono.replicated._core`.
        """
        if (said.origin, said.number) != self._place:
            return []
        self._digests[node] = said.digest
        if self._digests.keys() != set(nodes):
            return []
        held = Counter(self._digests.values())
        _, right = max((held[digest], node) for node, digest in self._digests.items())
        return [each for each in nodes if self._digests[each] != self._digests[right]]


def _read(state: State, part: Part) -> Iterator[tuple[Part, bytes]]:
    """Records of a state from there on, each with its own place."""
    if not part.kind:
        for record in state.snapshot():
            if record[0] in state.collections:
                break
            yield Part(), record
    for kind, collection in sorted(state.collections.items()):
        after = part.after if kind == part.kind else 0
        for ident in sorted(collection.objects) if kind >= part.kind else ():
            if ident > after:
                yield Part(kind, ident), encode(collection.record, collection.objects[ident])
