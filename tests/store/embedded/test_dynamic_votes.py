"""A randomised test that at most one partition has a majority under dynamic membership.

The members disagree about the peer list during a rolling update. The ring adopts the highest
expected votes among them, and does not lower those while they run.
"""

from random import Random

import pytest

from tests.engine.services.quorum_world import QuorumModel, Ring, settings
from tests.support.cases import examples, fuzzed
from unisono._base.ids import NodeId
from unisono.engine.config.settings import QuorumSettings
from unisono.engine.services.votes import QuorumState

WALKS, STEPS = examples(20), 60


def newcomers(size: int) -> QuorumModel:
    """Create `size` isolated members whose IDs are not in the node list."""
    common = settings([1] * size, QuorumSettings(votequorum=True, expected_votes=size))
    world = QuorumModel(common)
    nodes = [NodeId(100 + number) for number in range(size)]
    world.states = {node: QuorumState(node, common) for node in nodes}
    return world.with_rings([frozenset((node,)) for node in nodes])


def replaced(world: QuorumModel, gone: NodeId, new: NodeId) -> QuorumModel:
    """Replace a member permanently with a new one that has a different ID."""
    world = world.clone()
    del world.states[gone]
    world.states[new] = QuorumState(new, world.common)
    rings = [ring - {gone} for ring in world.rings if ring != {gone}]
    world.rings = tuple(ring for ring in world.rings if gone not in ring)
    return world.with_rings([frozenset((new,)), *rings])


@pytest.mark.parametrize("size", [2, 3, 4, 5])
def test_at_most_one_partition_has_a_majority(size: int) -> None:
    for seed in fuzzed(range(WALKS)):
        random, world = Random(f"{size}/{seed}"), newcomers(size)
        for step in range(STEPS):
            nodes = sorted(world.states)
            if random.random() < 0.4:
                world = replaced(world, random.choice(nodes), NodeId(1_000 + step))
            else:
                sides: dict[int, set[NodeId]] = {}
                for node in nodes:
                    sides.setdefault(random.randrange(random.choice((1, 2, 3))), set()).add(node)
                rings: list[Ring] = [frozenset(side) for side in sides.values()]
                world = world.with_rings(rings, evaluated=random.random() < 0.8)
            evaluated = [ring for ring in world.rings if not world.states[min(ring)].is_collecting]
            assert sum(world.is_quorate(min(ring)) for ring in evaluated) <= 1
            for ring in evaluated:
                assert world.is_quorate(min(ring)) == (2 * len(ring) > size)
