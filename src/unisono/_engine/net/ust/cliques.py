"""Cliques: who forms a ring with whom, when some pairs of nodes do not hear each other.

Interface:   `clique_of(me, votes, broken)`.
Corosync:    none.
Invariants:  everybody who knows the same broken pairs has the same answer; the work is bounded.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final, TypeAlias

from unisono._base.ids import NodeId
from unisono._engine.limits import CLIQUE_STEPS_MAX

Broken: TypeAlias = Mapping[NodeId, Collection[NodeId]]
"""For each node those with which it cannot talk; it holds in both directions."""
_Score: TypeAlias = tuple[int, int, tuple[int, ...]]
"""Votes, nodes, and the ids, negated so that the lowest ones win."""
_NOBODY: Final[_Score] = (-1, 0, ())


def clique_of(me: NodeId, votes: Mapping[NodeId, int], broken: Broken) -> frozenset[NodeId]:
    """The group of `me`, when all nodes of `votes` are parted into groups without a broken pair.

    The group with the most votes is chosen first, then the next among the rest, and so on; equal
    votes are decided by the number of nodes, then by the lowest ids. Nodes that `me` cannot reach
    through others either have no influence.
    """
    rest = within_reach(me, votes, broken)
    search = _Search(votes, broken)
    while True:
        clique = search.best(rest)
        if me in clique:
            return clique
        rest -= clique


def within_reach(me: NodeId, nodes: Iterable[NodeId], broken: Broken) -> frozenset[NodeId]:
    """All that are connected with `me`, directly or through others."""
    left = {*nodes, me}
    reached: set[NodeId] = set()
    edge = {me}
    while edge:
        reached |= edge
        left -= edge
        edge = {node for node in left if any(node not in broken.get(one, ()) for one in edge)}
    return frozenset(reached)


class _Search:
    """The largest group without a broken pair, exactly unless that takes too many steps.

    Every node that has no broken pair belongs to it. Of the others the one with the most broken
    pairs is left out first, then taken: so few broken pairs cost few steps, however many nodes.
    """

    __slots__ = ("_best", "_broken", "_steps", "_votes")

    def __init__(self, votes: Mapping[NodeId, int], broken: Broken) -> None:
        self._votes = votes
        self._broken = broken
        self._steps = 0
        self._best: _Score = _NOBODY

    def best(self, nodes: frozenset[NodeId]) -> frozenset[NodeId]:
        """The best group among `nodes`."""
        self._best = _NOBODY
        self._look(nodes, frozenset())
        return frozenset(NodeId(-node) for node in self._best[2])

    def _look(self, open_: frozenset[NodeId], taken: frozenset[NodeId]) -> None:
        """Decide about the nodes `open_`; none of them has a broken pair with one of `taken`."""
        self._steps += 1
        if self._score(open_ | taken)[:2] < self._best[:2]:
            return  # not even all of them together would be better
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
        """Whether the only other one with which `node` has a broken pair is to be preferred."""
        others = among.intersection(self._broken.get(node, ()))
        return any(self._rank(other) > self._rank(node) for other in others)

    def _rank(self, node: NodeId) -> tuple[int, int]:
        return self._votes.get(node, 1), -node

    def _pairs(self, node: NodeId, among: frozenset[NodeId]) -> int:
        return len(among.intersection(self._broken.get(node, ())))

    def _score(self, nodes: frozenset[NodeId]) -> _Score:
        votes = sum(self._votes.get(node, 1) for node in nodes)
        return votes, len(nodes), tuple(-node for node in sorted(nodes))
