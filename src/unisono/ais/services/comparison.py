"""Detection of divergence between replicas, one part of the state at a time.

The same operations produce the same state, barring software bugs and memory errors. To detect
those, all nodes hash the same part at the same point in the operation order and multicast the
digest. Once all digests for that point have arrived, every node knows which replicas differ from
the majority and need a state transfer.
"""

from collections import Counter
from collections.abc import Collection, Iterator
from hashlib import sha256

from unisono.ais.limits import AIS_COMPARED_BYTES
from unisono.ais.services.state import State
from unisono.ais.wire.messages import Digest, Operation, StatePart
from unisono.ais.wire.objects import ConnectionId
from unisono.ais.wire.records import encode


class Comparison:
    """One node's side of the state comparison. `next` is the part to compare next."""

    def __init__(self, state: State) -> None:
        self._state = state
        self.next = StatePart()
        self._current: tuple[ConnectionId, int] | None = None
        """The connection and sequence number of the most recent COMPARE operation."""
        self._digests: dict[int, bytes] = {}
        """The digests received so far, by node ID."""

    def measure(self, operation: Operation, part: StatePart) -> Digest:
        """Hash the requested part of the local state."""
        digest, size = sha256(), 0
        self.next = StatePart()
        for position, record in _read(self._state, part):
            digest.update(sha256(record).digest())
            size += len(record)
            if size > AIS_COMPARED_BYTES and position.kind:
                self.next = position
                break
        self._current = operation.connection, operation.sequence
        self._digests.clear()
        return Digest(*self._current, digest.digest())

    def record_digest(self, node: int, report: Digest, nodes: Collection[int]) -> list[int]:
        """Record a node's digest and, once all `nodes` have reported, return the divergent ones.

        A tie is won by the state of the node with the highest ID.
        """
        if (report.origin, report.number) != self._current:
            return []
        self._digests[node] = report.digest
        if self._digests.keys() != set(nodes):
            return []
        votes = Counter(self._digests.values())
        _, winner = max((votes[digest], node) for node, digest in self._digests.items())
        return [node for node in nodes if self._digests[node] != self._digests[winner]]


def _read(state: State, part: StatePart) -> Iterator[tuple[StatePart, bytes]]:
    """Yield the position and encoding of each record, starting at `part`."""
    if not part.kind:
        for record in state.snapshot():
            if record[0] in state.collections:
                break
            yield StatePart(), record
    for kind, collection in sorted(state.collections.items()):
        after = part.after if kind == part.kind else 0
        for ident in sorted(collection.objects) if kind >= part.kind else ():
            if ident > after:
                yield StatePart(kind, ident), encode(collection.objects[ident])
