"""Tests for the back-off applied to nodes that repeatedly fail to join."""

from unisono._base.ids import SECOND, Nanos, NodeId
from unisono._base.limits import NODES_MAX
from unisono.engine.totem.joins import DOUBLINGS_MAX, FREE_ATTEMPTS, JoinBackoff

RING = (NodeId(1), NodeId(2))
OTHER = NodeId(9)


def fail(backoff: JoinBackoff, times: int, now: int = 0) -> None:
    for _ in range(times):
        backoff.proposers.add(OTHER)
        backoff.on_ring_formed(RING, RING, SECOND, Nanos(now))


def waits(backoff: JoinBackoff, seconds: float) -> bool:
    return backoff.should_ignore(OTHER, agrees=True, now=Nanos(int(seconds * SECOND)))


def test_delay_doubles_with_each_failed_join() -> None:
    backoff = JoinBackoff()
    fail(backoff, FREE_ATTEMPTS)
    assert not waits(backoff, 0)
    for doubling in (*range(DOUBLINGS_MAX + 1), DOUBLINGS_MAX):
        fail(backoff, 1)
        assert waits(backoff, 2**doubling - 0.1) and not waits(backoff, 2**doubling)
        assert backoff.until == 2**doubling * SECOND


def test_node_that_stalls_a_majority_uses_up_its_free_attempts() -> None:
    for members, is_blamed in ((RING, True), ((RING[0], NodeId(3)), False)):
        backoff = JoinBackoff()
        backoff.proposers.add(OTHER)
        backoff.on_ring_formed(RING, members, SECOND, Nanos(0), stalled_majority=True)
        assert not waits(backoff, 0)
        fail(backoff, 1)
        assert waits(backoff, 0.5) == is_blamed


def test_second_stall_costs_only_the_initial_delay() -> None:
    """A node that has crashed twice while joining may be healthy the third time."""
    backoff = JoinBackoff()
    for _ in range(2):
        backoff.proposers.add(OTHER)
        backoff.on_ring_formed(RING, RING, SECOND, Nanos(0), stalled_majority=True)
    assert backoff.until == SECOND


def test_disagreeing_node_is_ignored_indefinitely() -> None:
    backoff = JoinBackoff()
    fail(backoff, FREE_ATTEMPTS + 1)
    assert backoff.should_ignore(OTHER, agrees=False, now=Nanos(1 << 60))


def test_successful_join_resets_backoff() -> None:
    backoff = JoinBackoff()
    fail(backoff, FREE_ATTEMPTS + 3)
    backoff.on_ring_formed(RING, (*RING, OTHER), SECOND, Nanos(0))
    fail(backoff, FREE_ATTEMPTS)
    assert not waits(backoff, 0)


def test_leaving_the_ring_is_not_a_failed_attempt() -> None:
    backoff = JoinBackoff()
    for _ in range(FREE_ATTEMPTS + 1):
        backoff.proposers.add(OTHER)
        backoff.on_ring_formed((*RING, OTHER), RING, SECOND, Nanos(0))
    assert not waits(backoff, 0)


def test_single_node_backs_off_only_from_rejected_proposals() -> None:
    backoff = JoinBackoff()
    for _ in range(FREE_ATTEMPTS + 1):
        backoff.proposers.add(OTHER)
        backoff.on_rejected_proposal(NodeId(8), Nanos(0))
        backoff.on_ring_formed(RING[:1], RING[:1], SECOND, Nanos(0))
    assert not waits(backoff, 0)
    assert backoff.should_ignore(NodeId(8), agrees=False, now=Nanos(0))


def test_proposal_by_a_member_ends_the_delay() -> None:
    backoff = JoinBackoff()
    fail(backoff, FREE_ATTEMPTS + 5)
    assert waits(backoff, 1)
    backoff.end_delay([OTHER], Nanos(SECOND))
    assert not waits(backoff, 1)


def test_probes_are_rate_limited_and_refusal_is_logged_once() -> None:
    backoff = JoinBackoff()
    fail(backoff, FREE_ATTEMPTS + 1)
    pause = SECOND
    assert not backoff.try_probe(OTHER, pause, Nanos(0))
    assert not backoff.should_log_refusal(OTHER, 0, Nanos(SECOND))
    assert backoff.try_probe(OTHER, pause, Nanos(SECOND))
    assert not backoff.try_probe(OTHER, pause, Nanos(2 * SECOND - 1))
    assert not backoff.should_log_refusal(OTHER, 100, Nanos(SECOND + 99))
    assert backoff.should_log_refusal(OTHER, 100, Nanos(SECOND + 100))
    assert not backoff.should_log_refusal(OTHER, 100, Nanos(3 * SECOND))
    assert backoff.try_probe(OTHER, pause, Nanos(2 * SECOND))


def test_losing_a_member_ends_the_delay() -> None:
    """The node in back-off may now be needed for quorum."""
    backoff = JoinBackoff()
    fail(backoff, FREE_ATTEMPTS + 5)
    assert waits(backoff, 1)
    backoff.on_ring_formed(RING, RING[:1], SECOND, Nanos(SECOND))
    assert not waits(backoff, 1)
    assert backoff.should_ignore(OTHER, agrees=False, now=Nanos(SECOND))


def test_forged_proposals_use_bounded_memory() -> None:
    backoff = JoinBackoff()
    for start in range(1, 100 * NODES_MAX, NODES_MAX):
        backoff.on_proposal(OTHER, [NodeId(node) for node in range(start, start + NODES_MAX)])
        backoff.on_proposal(NodeId(start), [])
    for start in range(1, 1_000):
        backoff.on_proposal(NodeId(start), [])
    assert len(backoff.proposals) <= NODES_MAX and len(backoff.proposals[OTHER]) < 2 * NODES_MAX


def test_probes_are_rare_while_nodelists_differ() -> None:
    backoff = JoinBackoff()
    backoff.on_rejected_proposal(OTHER, Nanos(0))
    assert backoff.merge_delay_ns(SECOND) == SECOND << DOUBLINGS_MAX
    assert not backoff.try_probe(OTHER, SECOND, Nanos((SECOND << DOUBLINGS_MAX) - 1))
    backoff.on_proposal(OTHER, RING)
    assert not backoff.merge_delay_ns(SECOND) and backoff.try_probe(OTHER, SECOND, Nanos(SECOND))


def test_refusing_node_is_admitted_as_soon_as_it_agrees() -> None:
    backoff = JoinBackoff()
    backoff.proposers.add(OTHER)
    assert [backoff.on_refusal(OTHER, Nanos(0)) for _ in range(2)] == [True, False]
    backoff.on_ring_formed(RING, RING, SECOND, Nanos(0))
    assert backoff.should_ignore(OTHER, agrees=False, now=Nanos(0))
    assert not waits(backoff, 0)


def test_new_nodelist_ends_the_backoff_for_rejected_proposals() -> None:
    backoff = JoinBackoff()
    backoff.on_rejected_proposal(OTHER, Nanos(0))
    backoff.on_nodelist_changed()
    assert not backoff.should_ignore(OTHER, agrees=False, now=Nanos(0))


def test_proposals_are_discarded_after_joining() -> None:
    backoff = JoinBackoff()
    backoff.on_proposal(OTHER, RING)
    assert backoff.proposals == {OTHER: set(RING)}
    backoff.on_ring_formed(RING, (*RING, OTHER), SECOND, Nanos(0))
    assert not backoff.proposals


def test_forged_node_ids_use_bounded_memory() -> None:
    backoff = JoinBackoff()
    for number in range(3 * NODES_MAX):
        backoff.on_proposal(NodeId(100 + number), RING)
        backoff.on_proposal(NodeId(100), [NodeId(1_000 + number)])
        backoff.proposers.add(NodeId(100 + number))
    for _ in range(FREE_ATTEMPTS + 1):
        backoff.proposers.update(NodeId(100 + number) for number in range(3 * NODES_MAX))
        backoff.on_ring_formed(RING, RING, SECOND, Nanos(0))
    assert len(backoff.proposals) == len(backoff.proposals[NodeId(100)]) == NODES_MAX
    waiting = [
        n
        for n in range(3 * NODES_MAX)
        if backoff.should_ignore(NodeId(100 + n), agrees=False, now=Nanos(0))
    ]
    assert len(waiting) == NODES_MAX
