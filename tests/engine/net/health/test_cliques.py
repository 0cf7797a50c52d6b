"""Tests of clique selection, exhaustive for up to six nodes."""

from collections.abc import Iterator
from itertools import combinations, islice
from random import Random

import pytest

from tests.support.cases import one_in
from unisono._base.ids import NodeId
from unisono.engine.net.health.selection import clique_of

Pair = tuple[NodeId, NodeId]


def broken_map(nodes: range, pairs: tuple[Pair, ...]) -> dict[NodeId, set[NodeId]]:
    found: dict[NodeId, set[NodeId]] = {NodeId(node): set() for node in nodes}
    for one, other in pairs:
        found[one].add(other)
        found[other].add(one)
    return found


def graphs(count: int) -> Iterator[dict[NodeId, set[NodeId]]]:
    """Yield every set of broken pairs among `count` nodes."""
    nodes = range(1, count + 1)
    pairs = [(NodeId(one), NodeId(other)) for one, other in combinations(nodes, 2)]
    for bits in range(1 << len(pairs)):
        yield broken_map(nodes, tuple(pair for at, pair in enumerate(pairs) if bits >> at & 1))


def oracle(votes: dict[NodeId, int], broken: dict[NodeId, set[NodeId]]) -> set[frozenset[NodeId]]:
    """Compute the cliques by brute force."""
    rest, groups = set(votes), set()
    while rest:
        sets = [
            chosen
            for size in range(1, len(rest) + 1)
            for chosen in combinations(sorted(rest), size)
            if not any(other in broken[one] for one, other in combinations(chosen, 2))
        ]
        best = max(
            sets, key=lambda one: (sum(votes[n] for n in one), len(one), [-node for node in one])
        )
        groups.add(frozenset(best))
        rest -= set(best)
    return groups


@pytest.mark.parametrize("count", [1, 2, 3, 4, pytest.param(5, marks=pytest.mark.long)])
def test_cliques_match_brute_force(count: int) -> None:
    votes = {NodeId(node): 1 for node in range(1, count + 1)}
    for broken in graphs(count):
        groups = {clique_of(node, votes, broken) for node in votes}
        assert groups == oracle(votes, broken), broken


@pytest.mark.long
@pytest.mark.parametrize("part", one_in(8, range(8), pytest.mark.slow))
def test_weighted_cliques_match_brute_force(part: int) -> None:
    votes = {NodeId(node): number for node, number in enumerate((2, 1, 1, 3, 0, 1), 1)}
    for broken in islice(graphs(6), part, None, 8):
        groups = {clique_of(node, votes, broken) for node in votes}
        assert groups == oracle(votes, broken), broken


@pytest.mark.parametrize("step", one_in(2, [13, 1]))
def test_connected_majority_always_forms_a_clique(step: int) -> None:
    votes = {NodeId(node): 1 for node in range(1, 6)}
    for broken in islice(graphs(5), 0, None, step):
        has_majority = any(
            not any(other in broken[one] for one, other in combinations(chosen, 2))
            for chosen in combinations(votes, 3)
        )
        sizes = [len(clique_of(node, votes, broken)) for node in votes]
        assert (max(sizes) >= 3) == has_majority


@pytest.mark.parametrize("count", one_in(2, [24, 64]))
@pytest.mark.parametrize("share", [0.02, 0.5])
def test_clique_members_agree_in_large_random_graph(count: int, share: float) -> None:
    random = Random(str(share))
    nodes = range(1, count + 1)
    pairs = [
        (NodeId(one), NodeId(other))
        for one, other in combinations(nodes, 2)
        if random.random() < share
    ]
    broken = broken_map(nodes, tuple(pairs))
    votes = {NodeId(node): 1 for node in nodes}
    for node in (1, 20, count):
        group = clique_of(NodeId(node), votes, broken)
        assert node in group
        assert not any(other in broken[one] for one, other in combinations(group, 2))
        assert all(clique_of(other, votes, broken) == group for other in list(group)[:3])
