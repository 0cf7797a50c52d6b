"""Exhaustive checks of the quorum options against an independent model of votequorum(5).

The first tests partition each cluster twice and compare the result with the model. The others
explore state spaces and check that the members of a ring agree, and that two disjoint rings are
never both quorate.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import combinations, product
from random import Random

import pytest

from tests.engine.services.quorum_world import QuorumModel, Ring, explore, partitions, settings
from tests.support.cases import examples
from unisono._base.ids import NodeId
from unisono.engine.config.settings import QuorumSettings

LIST = (NodeId(2), NodeId(3), NodeId(1))
BREAKERS: tuple[str | tuple[NodeId, ...], ...] = ("", "lowest", "highest", LIST)
SHORT_NODES = range(1, 5)
SIX, SEVEN = (pytest.param(nodes, marks=pytest.mark.slow) for nodes in (6, 7))
STATES_MAX = 10_000
WALKS = examples(30)
WALK_STEPS = 60


def options(nodes: int) -> Iterator[QuorumSettings]:
    """Yield every valid combination of options for `nodes` nodes with one vote each."""
    switches = product((False, True), repeat=4)
    for (waits, shrinks, downscale, pair), breaker in product(switches, BREAKERS):
        if (breaker and nodes % 2 and not waits) or (pair and (breaker or nodes != 2)):
            continue
        yield QuorumSettings(
            votequorum=True,
            two_node=pair,
            wait_for_all=waits,
            last_man_standing=shrinks,
            auto_tie_breaker=bool(breaker),
            auto_tie_breaker_node=breaker or "lowest",
            allow_downscale=downscale,
            expected_votes_tracking=downscale,
        )


def sampled_options(nodes: int) -> list[QuorumSettings]:
    """Return a fixed sample of `options` in the quick suite, and all of them otherwise."""
    every = list(options(nodes))
    return Random(nodes).sample(every, min(examples(len(every)), len(every)))


# -- model of votequorum(5) --------------------------------------------------------------------


def tie_breaker(config: QuorumSettings, before: Ring) -> NodeId:
    """Return the tie-breaker node among the previously quorate members."""
    if isinstance(config.auto_tie_breaker_node, tuple):
        listed = [node for node in config.auto_tie_breaker_node if node in before]
        return listed[0] if listed else NodeId(0)
    return min(before) if config.auto_tie_breaker_node == "lowest" else max(before)


def keeps_quorum(config: QuorumSettings, before: Ring, part: Ring, expected: int) -> bool:
    """Return True if votequorum(5) lets `part` stay quorate when it splits from `before`.

    With an odd number of votes, "half" is rounded down and suffices only if the rest cannot have a
    majority.
    """
    if config.two_node or 2 * len(part) > expected:
        return True
    rest = len(before) - len(part)
    is_half = len(part) == expected // 2 and 2 * rest <= expected
    return config.auto_tie_breaker and is_half and tie_breaker(config, before) in part


def subsets(nodes: Iterable[NodeId]) -> Iterator[Ring]:
    everyone = sorted(nodes)
    for size in range(1, len(everyone) + 1):
        yield from map(frozenset, combinations(everyone, size))


def check_cuts(nodes: int, config: QuorumSettings) -> None:
    """Partition the cluster, let timers expire, then partition the quorate side again."""
    world = QuorumModel.started(settings([1] * nodes, config))
    everyone = frozenset(world.states)
    whole = world.with_rings([everyone])
    assert whole.quorate == [everyone]
    for part in subsets(everyone):
        rest = everyone - part
        alone = world.with_rings([part, *(frozenset((node,)) for node in rest)])
        is_first = part == everyone or not config.wait_for_all
        is_enough = 2 * len(part) > nodes or config.two_node
        assert alone.is_quorate(min(part)) == (is_first and is_enough), (config, part)
        cut = whole.with_rings([part, rest] if rest else [part])
        stays = keeps_quorum(config, everyone, part, nodes)
        assert [cut.is_quorate(node) for node in part] == [stays] * len(part), (config, part)
        if stays:
            shrinks = config.last_man_standing and not config.allow_downscale
            check_second_cut(cut.expired(part), config, part, len(part) if shrinks else nodes)


def check_second_cut(world: QuorumModel, config: QuorumSettings, part: Ring, expected: int) -> None:
    for smaller in subsets(part):
        rest = part - smaller
        cut = world.with_rings([smaller, rest] if rest else [smaller])
        stays = keeps_quorum(config, part, smaller, expected)
        assert cut.is_quorate(min(smaller)) == stays, (config, part, smaller)
        assert world.states[min(part)].electorate.is_quorate(smaller) == stays


@pytest.mark.parametrize("nodes", SHORT_NODES)
def test_two_partitions_in_a_row_match_manual(nodes: int) -> None:
    for config in sampled_options(nodes) if nodes > 3 else options(nodes):
        check_cuts(nodes, config)


@pytest.mark.long
@pytest.mark.parametrize("nodes", [5, SIX, SEVEN])
def test_two_partitions_in_a_row_match_manual_in_large_cluster(nodes: int) -> None:
    for config in options(nodes):
        check_cuts(nodes, config)


# -- state space exploration -------------------------------------------------------------------


def is_exclusive(config: QuorumSettings) -> bool:
    """Return True if the options guarantee at most one quorate partition without fencing.

    two_node does not, by design. Options that can lower the quorum need wait_for_all to stop the
    other nodes from forming their own majority.
    """
    can_shrink = config.last_man_standing or config.allow_downscale
    return not config.two_node and (config.wait_for_all or not can_shrink)


def events(world: QuorumModel) -> Iterator[QuorumModel]:
    """Yield all successor worlds: new or aborted rings, restarts and timer expiries."""
    for rings in partitions(world.states):
        yield world.with_rings(rings)
        yield world.with_rings(rings, evaluated=False)
    for node in world.states:
        yield world.restarted(node)
        yield world.expired([node])


def check_world(world: QuorumModel, config: QuorumSettings) -> None:
    evaluated = [ring for ring in world.rings if not world.states[min(ring)].is_collecting]
    for ring in evaluated:
        found = {(world.is_quorate(node), world.states[node].expected_votes) for node in ring}
        assert len({quorate for quorate, _ in found}) == 1, (config, world.key())
    if is_exclusive(config):
        assert sum(world.is_quorate(min(ring)) for ring in evaluated) <= 1, (config, world.key())


def check_every_state(nodes: int, config: QuorumSettings) -> int:
    """Check every reachable state and return the number of states."""
    start, seen = QuorumModel.started(settings([1] * nodes, config)), 0
    for world in explore(start, events, STATES_MAX):
        check_world(world, config)
        seen += 1
    assert seen < STATES_MAX, "there are more states than this test looks at"
    return seen


@pytest.mark.parametrize("nodes", [1, 2])
def test_no_split_brain_in_any_state_of_small_cluster(
    nodes: int,
) -> None:
    for config in sampled_options(nodes):
        check_every_state(nodes, config)


@pytest.mark.long
@pytest.mark.parametrize("waits", [False, True])
def test_no_split_brain_in_any_state_of_three_nodes(
    waits: bool,
) -> None:
    config = QuorumSettings(votequorum=True, wait_for_all=waits, last_man_standing=waits)
    assert check_every_state(3, config) > 50


@pytest.mark.long
@pytest.mark.parametrize(
    "breaker",
    [*BREAKERS[:2], *(pytest.param(item, marks=pytest.mark.slow) for item in BREAKERS[2:])],
    ids=["none", "lowest", "highest", "list"],
)
def test_no_split_brain_with_any_options_on_three_nodes(
    breaker: str | tuple[NodeId, ...],
) -> None:
    for config in options(3):
        if config.auto_tie_breaker == bool(breaker):
            check_every_state(3, replace(config, auto_tie_breaker_node=breaker or "lowest"))


def walk(seed: int, config: QuorumSettings, votes: list[int]) -> None:
    random = Random(seed)
    world = QuorumModel.started(settings(votes, config))
    nodes = sorted(world.states)
    for _ in range(WALK_STEPS):
        match random.randrange(6):
            case 0:
                world = world.restarted(random.choice(nodes))
            case 1:
                world = world.expired([node for node in nodes if random.random() < 0.8])
            case kind:
                sides = random.choice((1, 2, 2, 3, 4))
                side_of = {node: random.randrange(sides) for node in nodes}
                rings = [frozenset(n for n in nodes if side_of[n] == side) for side in range(sides)]
                world = world.with_rings([ring for ring in rings if ring], evaluated=kind > 2)
        check_world(world, config)
    together = world.with_rings([frozenset(nodes)])
    assert all(map(together.is_quorate, nodes)), (seed, config)


@pytest.mark.parametrize("nodes", [4])
def test_no_split_brain_in_random_walks(nodes: int) -> None:
    every = list(options(nodes))
    for seed in range(WALKS):
        walk(seed, Random(seed).choice(every), [1] * nodes)


def test_no_split_brain_with_uneven_votes() -> None:
    for seed in range(2 * WALKS):
        random = Random(seed)
        votes = [random.choice((0, 1, 1, 2, 3, 200, 300)) for _ in range(random.randint(2, 5))]
        votes[0] = votes[0] or 1
        even = [item for item in options(4 + sum(votes) % 2) if not item.two_node]
        walk(seed, random.choice(even), votes)


@pytest.mark.parametrize("breaker", ["lowest", (1, 2)])
def test_restarted_tie_breaker_does_not_make_a_second_quorum(breaker: str) -> None:
    """In Corosync 3.1.7, with the list "1 2", nodes 1 and 3 become quorate beside 2 and 4."""
    config = QuorumSettings(votequorum=True, auto_tie_breaker=True, auto_tie_breaker_node=breaker)
    one, two, three, four = map(NodeId, range(1, 5))
    world = QuorumModel.started(settings([1] * 4, config))
    world = world.with_rings([frozenset(world.states)]).restarted(one).restarted(three)
    assert world.quorate == [{two, four}]  # the tie breaker has moved to node 2
    world = world.with_rings([frozenset((one, three)), frozenset((two, four))])
    assert world.quorate == [{two, four}]
