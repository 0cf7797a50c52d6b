"""A model of how Corosync reloads and counts votes, which shares no code with the daemon.

A node starts with its own file, and applies its own file when it receives a reload, unless the file
is flawed or leaves the node out (exec/cfg.c). Two nodes can share a ring if they can communicate
and list each other. The expected votes follow exec/votequorum.c. Where Corosync's outcome depends
on a race, the model takes the one with the lower expected votes.
"""

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from itertools import combinations

from tests.simulation.administration.history import File
from unisono._base.ids import NodeId


@dataclass(slots=True)
class _Daemon:
    file: File
    expected: int
    is_quorate: bool = False


class Corosync:
    """The daemons that would be running if the same history had happened to Corosync."""

    def __init__(self, is_connected: Callable[[NodeId, NodeId], bool]) -> None:
        self._is_connected = is_connected
        self.daemons: dict[NodeId, _Daemon] = {}

    def start(self, node: NodeId, file: File) -> None:
        self.daemons[node] = _Daemon(file, sum(file.votes.values()))

    def reload(self, origin: NodeId, files: dict[NodeId, File], hint: Collection[NodeId]) -> None:
        """Reload the ring of `origin`. If it could be on several, `hint` selects the closest."""
        ring = max(self._rings_of(origin), key=lambda ring: (len(ring & {*hint}), len(ring)))
        announced = []
        for node in ring:
            daemon, file = self.daemons[node], files[node]
            if not file.flaw and node in file.votes:
                daemon.file = file
                if (expected := sum(file.votes.values())) != daemon.expected:
                    announced.append(expected)
        for node in ring if announced else ():  # a change of expected votes binds the whole ring
            self.daemons[node].expected = min(announced)
        self.form_rings()

    def form_rings(self) -> None:
        """Let each node exchange votes with those that are certain to be on its ring."""
        rings = {node: frozenset.intersection(*self._rings_of(node)) for node in self.daemons}
        results = {node: self._count(node, ring) for node, ring in rings.items()}
        for node, daemon in self.daemons.items():
            daemon.expected, daemon.is_quorate = results[node]

    @property
    def may_split(self) -> bool:
        """Whether two separate rings could be quorate now, whichever nodes meet first."""
        quorate = [ring for ring in self._rings() if any(self._count(n, ring)[1] for n in ring)]
        return any(
            left.isdisjoint(right) and not self._is_ring(left | right)
            for left, right in combinations(quorate, 2)
        )

    def _count(self, node: NodeId, ring: frozenset[NodeId]) -> tuple[int, bool]:
        """Return the votes that `node` would expect on `ring`, and whether it would be quorate."""
        own, daemons = self.daemons[node], [self.daemons[n] for n in ring]
        total = sum(self.daemons[n].file.votes[n] for n in ring)
        of_quorate = [daemon.expected for daemon in daemons if daemon.is_quorate]
        expected = max(total, own.expected if own.is_quorate or not of_quorate else min(of_quorate))
        if own.file.two_node:  # which implies wait_for_all
            return expected, bool(of_quorate) or total == expected
        return expected, 2 * total > expected

    def _rings_of(self, node: NodeId) -> list[frozenset[NodeId]]:
        """Return the rings with `node` that no other node could join."""
        rings = [ring for ring in self._rings() if node in ring]
        return [ring for ring in rings if not any(ring < other for other in rings)]

    def _rings(self) -> Iterator[frozenset[NodeId]]:
        for size in range(1, len(self.daemons) + 1):
            yield from filter(self._is_ring, map(frozenset, combinations(self.daemons, size)))

    def _is_ring(self, nodes: frozenset[NodeId]) -> bool:
        return all(
            self._is_connected(a, b) and nodes <= self.daemons[a].file.votes.keys()
            for a in nodes
            for b in nodes
        )
