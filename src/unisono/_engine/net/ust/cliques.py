"""Choosing which nodes form a ring when some pairs of nodes cannot communicate.

The result is deterministic, so all nodes that know the same broken pairs agree on it. The search
effort is bounded. Corosync has no equivalent.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final, TypeAlias

from unisono._base.ids import NodeId
from unisono._engine.limits import CLIQUE_STEPS_MAX

Broken: TypeAlias = Mapping[NodeId, Collection[NodeId]]
"""For each node, the nodes that it cannot communicate with. The relation is symmetric."""
_Score: TypeAlias = tuple[int, int, tuple[int, ...]]
"""A clique's total votes, its size, and its negated node IDs, so that lower IDs win ties."""
_NOBODY: Final[_Score] = (-1, 0, ())


def clique_of(me: NodeId, votes: Mapping[NodeId, int], broken: Broken) -> frozenset[NodeId]:
    """Partition the nodes of `votes` into cliques, and return the one that contains `me`.

    Cliques are chosen greedily: the one with the most votes first, then the best of the remaining
    nodes, and so on. Ties go to the larger clique, then to the lower IDs. Nodes that `me` cannot
    reach even indirectly are ignored.
    """
    rest = within_reach(me, votes, broken)
    search = _Search(votes, broken)
    while True:
        clique = search.best(rest)
        if me in clique:
            return clique
        rest -= clique


def within_reach(me: NodeId, nodes: Iterable[NodeId], broken: Broken) -> frozenset[NodeId]:
    """Return `me` and all nodes that it can reach, directly or through other nodes."""
    left = {*nodes, me}
    reached: set[NodeId] = set()
    edge = {me}
    while edge:
        reached |= edge
        left -= edge
        edge = {node for node in left if any(node not in broken.get(one, ()) for one in edge)}
    return frozenset(reached)


class _Search:
    """A branch-and-bound search for the best clique, exact unless it exceeds the step limit.

    It branches on the node with the most broken pairs, so the cost depends on the number of broken
    pairs rather than on the number of nodes.
    """

    __slots__ = ("_best", "_broken", "_steps", "_votes")

    def __init__(self, votes: Mapping[NodeId, int], broken: Broken) -> None:
        self._votes = votes
        self._broken = broken
        self._steps = 0
        self._best: _Score = _NOBODY

    def best(self, nodes: frozenset[NodeId]) -> frozenset[NodeId]:
        """Return the best clique among `nodes`."""
        self._best = _NOBODY
        self._look(nodes, frozenset())
        return frozenset(NodeId(-node) for node in self._best[2])

    def _look(self, open_: frozenset[NodeId], taken: frozenset[NodeId]) -> None:
        """Extend the clique `chosen` with nodes from `undecided`, all of which can reach it."""
        self._steps += 1
        if self._score(open_ | taken)[:2] < self._best[:2]:
            return  # even taking every remaining node cannot beat the best clique
        degree, last = max(((self._pairs(node, open_), -node) for node in open_), default=(0, 0))
        if degree <= 1:
            losers = {node for node in open_ if self._loses(node, open_)}
            self._best = max(self._best, self._score(open_ - losers | taken))
            return
        node = NodeId(-last)
        self._look(open_ - {node}, taken)
        if self._steps < CLIQUE_STEPS_MAX:
            self._look(open_.difference(self._broken.get(node, ()), {node}), taken | {node})

    def _loses(self, node: NodeId, among: frozenset[NodeId]) -> bool:
        """Return True if the other node in the only broken pair of `node` ranks higher."""
        others = among.intersection(self._broken.get(node, ()))
        return any(self._rank(other) > self._rank(node) for other in others)

    def _rank(self, node: NodeId) -> tuple[int, int]:
        return self._votes.get(node, 1), -node

    def _pairs(self, node: NodeId, among: frozenset[NodeId]) -> int:
        return len(among.intersection(self._broken.get(node, ())))

    def _score(self, nodes: frozenset[NodeId]) -> _Score:
        votes = sum(self._votes.get(node, 1) for node in nodes)
        return votes, len(nodes), tuple(-node for node in sorted(nodes))
