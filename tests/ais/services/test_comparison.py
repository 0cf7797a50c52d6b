"""Tests for the detection of diverged replicas."""

from itertools import count

from tests.ais.services.cluster import START_TIME, ReplicaPair
from unisono.ais.limits import AIS_COMPARED_BYTES
from unisono.ais.services.comparison import Comparison
from unisono.ais.services.state import State
from unisono.ais.wire.ckpt import CheckpointAttributes, OpenCheckpoint, Overwrite
from unisono.ais.wire.messages import Operation, OperationType, StatePart
from unisono.ais.wire.objects import END, ConnectionId

KEPT = CheckpointAttributes(1, 100_000, END, 1, 100_000, 0)
NUMBERS = count(1)


def filled() -> ReplicaPair:
    """Return a cluster with nine checkpoints, three of which fill one part."""
    cluster = ReplicaPair()
    client = cluster.connect()
    for number in range(9):
        handle = client.open(OpenCheckpoint(b"%d" % number, 7, KEPT))
        client.ask(Overwrite(handle, b"", bytes(AIS_COMPARED_BYTES // 3)))
    return cluster


def compare(part: StatePart, *states: State) -> tuple[list[int], StatePart]:
    """Return the diverged nodes and the next part. The first state is that of node 1."""
    operation = Operation(OperationType.COMPARE, ConnectionId(1, 1, 0), START_TIME, next(NUMBERS))
    comparisons = {node: Comparison(state) for node, state in enumerate(states, 1)}
    digests = {
        node: comparison.measure(operation, part) for node, comparison in comparisons.items()
    }
    results = set()
    for comparison in comparisons.values():
        verdicts = [
            comparison.record_digest(node, digest, tuple(digests))
            for node, digest in digests.items()
        ]
        assert not any(verdicts[:-1])
        results.add((tuple(verdicts[-1]), comparison.next))
    ((differing, following),) = results
    return list(differing), following


def test_dist_9_equal_states_match_in_every_part() -> None:
    cluster = filled()
    part, parts = StatePart(), 0
    while parts == 0 or part != StatePart():
        differing, part = compare(part, *cluster.states)
        assert not differing
        parts += 1
    assert parts == 4  # three parts of three objects, and an empty one


def test_dist_9_single_byte_difference_is_detected() -> None:
    cluster = filled()
    wrong = cluster.states[1]
    (*_, last) = wrong.collections[1].objects.values()
    last.sections[b""].data = b"x" + last.sections[b""].data[1:]
    part, results = StatePart(), []
    for _ in range(3):
        differing, part = compare(part, cluster.states[0], wrong, cluster.states[0])
        results += differing
    assert results == [2]


def test_dist_9_higher_node_wins_a_tie() -> None:
    cluster = filled()
    cluster.states[0].context.last_id += 1
    assert compare(StatePart(), *cluster.states)[0] == [1]


def test_digest_of_earlier_comparison_is_ignored() -> None:
    comparison = Comparison(filled().states[0])
    first, second = (
        comparison.measure(
            Operation(OperationType.COMPARE, ConnectionId(1, 1, 0), START_TIME, number), StatePart()
        )
        for number in (1, 2)
    )
    assert comparison.record_digest(1, second, (1, 2)) == []
    assert comparison.record_digest(2, first._replace(digest=b"other"), (1, 2)) == []
    assert comparison.record_digest(2, second._replace(digest=b"other"), (1, 2)) == [1]
