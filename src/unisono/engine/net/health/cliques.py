"""Choosing which nodes form a ring when some pairs of nodes cannot communicate.

The result is deterministic, so all nodes that know the same broken pairs agree on it. The search
effort is bounded. Corosync has no equivalent.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final, TypeAlias

from unisono._base.ids import NodeId
from unisono.engine.limits import CLIQUE_STEPS_MAX

BrokenPairs: TypeAlias = Mapping[NodeId, Collection[NodeId]]
"""For each node, the nodes that it cannot communicate with. The relation is symmetric."""
_Score: TypeAlias = tuple[int, int, tuple[int, ...]]
"""A clique's total weight, its size, and its negated node IDs, so that lower IDs win ties."""
_NO_CLIQUE: Final[_Score] = (-1, 0, ())


def best_clique(weights: Mapping[NodeId, int], broken: BrokenPairs) -> frozenset[NodeId]:
    """Return the heaviest clique. Ties go to the larger clique, then to the lower IDs."""
    return _CliqueSearch(weights, broken).best(frozenset(weights))


def clique_of(me: NodeId, weights: Mapping[NodeId, int], broken: BrokenPairs) -> frozenset[NodeId]:
    """Partition the nodes of `weights` into cliques, and return the one that contains `me`.

    Cliques are chosen greedily: the best one first, then the best of the remaining nodes, and so
    on. Nodes that `me` cannot reach even indirectly are ignored.
    """
    remaining = _reachable_from(me, weights, broken)
    search = _CliqueSearch(weights, broken)
    while True:
        clique = search.best(remaining)
        if me in clique:
            return clique
        remaining -= clique


def _reachable_from(me: NodeId, nodes: Iterable[NodeId], broken: BrokenPairs) -> frozenset[NodeId]:
    """Return `me` and all nodes that it can reach, directly or through other nodes."""
    unvisited = {*nodes, me}
    reached: set[NodeId] = set()
    frontier = {me}
    while frontier:
        reached |= frontier
        unvisited -= frontier
        frontier = {
            node
            for node in unvisited
            if any(node not in broken.get(neighbour, ()) for neighbour in frontier)
        }
    return frozenset(reached)


class _CliqueSearch:
    """A branch-and-bound search for the best clique, exact unless it exceeds the step limit.

    It branches on the node with the most broken pairs, so the cost depends on the number of broken
    pairs rather than on the number of nodes.
    """

    __slots__ = ("_best", "_broken", "_steps", "_weights")

    def __init__(self, weights: Mapping[NodeId, int], broken: BrokenPairs) -> None:
        self._weights = weights
        self._broken = broken
        self._steps = 0
        self._best: _Score = _NO_CLIQUE

    def best(self, nodes: frozenset[NodeId]) -> frozenset[NodeId]:
        """Return the best clique among `nodes`."""
        self._best = _NO_CLIQUE
        self._search(nodes, frozenset())
        return frozenset(NodeId(-node) for node in self._best[2])

    def _search(self, undecided: frozenset[NodeId], chosen: frozenset[NodeId]) -> None:
        """Extend the clique `chosen` with nodes from `undecided`, all of which can reach it."""
        self._steps += 1
        if self._score(undecided | chosen)[:2] < self._best[:2]:
            return  # even taking every remaining node cannot beat the best clique
        degree, last = max(
            ((self._degree(node, undecided), -node) for node in undecided), default=(0, 0)
        )
        if degree <= 1:
            outranked = {node for node in undecided if self._is_outranked(node, undecided)}
            self._best = max(self._best, self._score(undecided - outranked | chosen))
            return
        node = NodeId(-last)
        self._search(undecided - {node}, chosen)
        if self._steps < CLIQUE_STEPS_MAX:
            self._search(undecided.difference(self._broken.get(node, ()), {node}), chosen | {node})

    def _is_outranked(self, node: NodeId, among: frozenset[NodeId]) -> bool:
        """Return True if the other node in the only broken pair of `node` ranks higher."""
        others = among.intersection(self._broken.get(node, ()))
        return any(self._rank(other) > self._rank(node) for other in others)

    def _rank(self, node: NodeId) -> tuple[int, int]:
        return self._weights.get(node, 1), -node

    def _degree(self, node: NodeId, among: frozenset[NodeId]) -> int:
        return len(among.intersection(self._broken.get(node, ())))

    def _score(self, nodes: frozenset[NodeId]) -> _Score:
        weight = sum(self._weights.get(node, 1) for node in nodes)
        return weight, len(nodes), tuple(-node for node in sorted(nodes))
