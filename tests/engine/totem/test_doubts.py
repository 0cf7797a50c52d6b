"""Doubts: who asks for rings in vain waits longer each time, and is trusted again on a ring."""

from unisono._base.ids import SECOND, Nanos, NodeId
from unisono._base.limits import NODES_MAX
from unisono._engine.totem.join_backoff import DOUBLINGS_MAX, FREE_ATTEMPTS, JoinBackoff

RING = (NodeId(1), NodeId(2))
OTHER = NodeId(9)


def fail(backoff: JoinBackoff, times: int, now: int = 0) -> None:
    for _ in range(times):
        backoff.proposers.add(OTHER)
        backoff.on_ring_formed(RING, RING, SECOND, Nanos(now))


def waits(backoff: JoinBackoff, seconds: float) -> bool:
    return backoff.should_ignore(OTHER, agrees=True, now=Nanos(int(seconds * SECOND)))


def test_node_when_rings_form_without_it_then_it_waits_twice_as_long_each_time() -> None:
    backoff = JoinBackoff()
    fail(backoff, FREE_ATTEMPTS)
    assert not waits(backoff, 0)
    for doubling in (*range(DOUBLINGS_MAX + 1), DOUBLINGS_MAX):
        fail(backoff, 1)
        assert waits(backoff, 2**doubling - 0.1) and not waits(backoff, 2**doubling)
        assert backoff.until == 2**doubling * SECOND


def test_node_when_it_does_not_agree_then_it_waits_for_ever() -> None:
    backoff = JoinBackoff()
    fail(backoff, FREE_ATTEMPTS + 1)
    assert backoff.should_ignore(OTHER, agrees=False, now=Nanos(1 << 60))


def test_node_when_it_gets_into_a_ring_then_it_is_trusted_as_at_first() -> None:
    backoff = JoinBackoff()
    fail(backoff, FREE_ATTEMPTS + 3)
    backoff.on_ring_formed(RING, (*RING, OTHER), SECOND, Nanos(0))
    fail(backoff, FREE_ATTEMPTS)
    assert not waits(backoff, 0)


def test_member_when_it_falls_out_of_the_ring_then_that_is_no_try() -> None:
    backoff = JoinBackoff()
    for _ in range(FREE_ATTEMPTS + 1):
        backoff.proposers.add(OTHER)
        backoff.on_ring_formed((*RING, OTHER), RING, SECOND, Nanos(0))
    assert not waits(backoff, 0)


def test_node_when_it_is_alone_then_it_doubts_only_whom_it_cannot_agree_with() -> None:
    backoff = JoinBackoff()
    for _ in range(FREE_ATTEMPTS + 1):
        backoff.proposers.add(OTHER)
        backoff.rejected.add(NodeId(8))
        backoff.on_ring_formed(RING[:1], RING[:1], SECOND, Nanos(0))
    assert not waits(backoff, 0)
    assert backoff.should_ignore(NodeId(8), agrees=True, now=Nanos(0))


def test_node_when_a_member_proposes_it_then_it_need_not_wait() -> None:
    backoff = JoinBackoff()
    fail(backoff, FREE_ATTEMPTS + 5)
    assert waits(backoff, 1)
    backoff.end_delay([OTHER], Nanos(SECOND))
    assert not waits(backoff, 1)


def test_node_when_asked_then_not_again_at_once_and_its_refusal_is_told_once() -> None:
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


def test_node_when_the_ring_loses_a_member_then_it_need_not_wait() -> None:
    """Two of three cannot serve without the third: when one dies, the one in doubt is needed."""
    backoff = JoinBackoff()
    fail(backoff, FREE_ATTEMPTS + 5)
    assert waits(backoff, 1)
    backoff.on_ring_formed(RING, RING[:1], SECOND, Nanos(SECOND))
    assert not waits(backoff, 1)
    assert backoff.should_ignore(OTHER, agrees=False, now=Nanos(SECOND))


def test_names_when_somebody_makes_them_up_then_memory_is_bounded() -> None:
    backoff = JoinBackoff()
    for start in range(1, 100 * NODES_MAX, NODES_MAX):
        backoff.on_proposal(OTHER, [NodeId(node) for node in range(start, start + NODES_MAX)])
        backoff.on_proposal(NodeId(start), [])
    for start in range(1, 1_000):
        backoff.on_proposal(NodeId(start), [])
    assert len(backoff.proposals) <= NODES_MAX and len(backoff.proposals[OTHER]) < 2 * NODES_MAX


def test_node_when_the_lists_differ_then_it_is_asked_less_and_less_until_they_do_not() -> None:
    backoff = JoinBackoff()
    fail(backoff, FREE_ATTEMPTS + 1)
    now = 100 * SECOND
    assert not backoff.merge_delay_ns(SECOND)
    for doubling in (*range(DOUBLINGS_MAX + 1), DOUBLINGS_MAX):
        assert backoff.try_probe(OTHER, SECOND, Nanos(now))
        now += SECOND << doubling
        assert not backoff.try_probe(OTHER, SECOND, Nanos(now - 1))
        backoff.on_rejected_proposal(OTHER)
        backoff.on_rejected_proposal(OTHER)  # each join is sent again and again
        now += SECOND << doubling
        assert backoff.merge_delay_ns(SECOND) == SECOND << min(doubling + 1, DOUBLINGS_MAX)
    backoff.on_proposal(OTHER, RING)
    assert not backoff.merge_delay_ns(SECOND) and backoff.try_probe(OTHER, SECOND, Nanos(now))


def test_proposals_when_their_node_gets_into_the_ring_then_forgotten() -> None:
    backoff = JoinBackoff()
    backoff.on_proposal(OTHER, RING)
    assert backoff.proposals == {OTHER: set(RING)}
    backoff.on_ring_formed(RING, (*RING, OTHER), SECOND, Nanos(0))
    assert not backoff.proposals


def test_node_ids_when_made_up_without_end_then_few_are_kept() -> None:
    backoff = JoinBackoff()
    for number in range(3 * NODES_MAX):
        backoff.on_proposal(NodeId(100 + number), RING)
        backoff.on_proposal(NodeId(100), [NodeId(1_000 + number)])
        backoff.proposers.add(NodeId(100 + number))
    for _ in range(FREE_ATTEMPTS + 1):
        backoff.rejected.update(NodeId(100 + number) for number in range(3 * NODES_MAX))
        backoff.on_ring_formed(RING, RING, SECOND, Nanos(0))
    assert len(backoff.proposals) == len(backoff.proposals[NodeId(100)]) == NODES_MAX
    waiting = [
        n
        for n in range(3 * NODES_MAX)
        if backoff.should_ignore(NodeId(100 + n), agrees=False, now=Nanos(0))
    ]
    assert len(waiting) == NODES_MAX
