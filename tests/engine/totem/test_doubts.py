"""Doubts: who asks for rings in vain waits longer each time, and is trusted again on a ring."""

from unisono._base.ids import SECOND, Nanos, NodeId
from unisono._base.limits import NODES_MAX
from unisono._engine.totem.doubts import DOUBLINGS_MAX, FREE_TRIES, Doubts

RING = (NodeId(1), NodeId(2))
OTHER = NodeId(9)


def fail(doubts: Doubts, times: int, now: int = 0) -> None:
    for _ in range(times):
        doubts.heard.add(OTHER)
        doubts.settle(RING, RING, SECOND, Nanos(now))


def waits(doubts: Doubts, seconds: float) -> bool:
    return doubts.holds(OTHER, agrees=True, now=Nanos(int(seconds * SECOND)))


def test_node_when_rings_form_without_it_then_it_waits_twice_as_long_each_time() -> None:
    doubts = Doubts()
    fail(doubts, FREE_TRIES)
    assert not waits(doubts, 0)
    for doubling in (*range(DOUBLINGS_MAX + 1), DOUBLINGS_MAX):
        fail(doubts, 1)
        assert waits(doubts, 2**doubling - 0.1) and not waits(doubts, 2**doubling)
        assert doubts.until == 2**doubling * SECOND


def test_node_when_it_does_not_agree_then_it_waits_for_ever() -> None:
    doubts = Doubts()
    fail(doubts, FREE_TRIES + 1)
    assert doubts.holds(OTHER, agrees=False, now=Nanos(1 << 60))


def test_node_when_it_gets_into_a_ring_then_it_is_trusted_as_at_first() -> None:
    doubts = Doubts()
    fail(doubts, FREE_TRIES + 3)
    doubts.settle(RING, (*RING, OTHER), SECOND, Nanos(0))
    fail(doubts, FREE_TRIES)
    assert not waits(doubts, 0)


def test_member_when_it_falls_out_of_the_ring_then_that_is_no_try() -> None:
    doubts = Doubts()
    for _ in range(FREE_TRIES + 1):
        doubts.heard.add(OTHER)
        doubts.settle((*RING, OTHER), RING, SECOND, Nanos(0))
    assert not waits(doubts, 0)


def test_node_when_it_is_alone_then_it_doubts_only_whom_it_cannot_agree_with() -> None:
    doubts = Doubts()
    for _ in range(FREE_TRIES + 1):
        doubts.heard.add(OTHER)
        doubts.refused.add(NodeId(8))
        doubts.settle(RING[:1], RING[:1], SECOND, Nanos(0))
    assert not waits(doubts, 0)
    assert doubts.holds(NodeId(8), agrees=True, now=Nanos(0))


def test_node_when_a_member_proposes_it_then_it_need_not_wait() -> None:
    doubts = Doubts()
    fail(doubts, FREE_TRIES + 5)
    assert waits(doubts, 1)
    doubts.vouch([OTHER], Nanos(SECOND))
    assert not waits(doubts, 1)


def test_node_when_asked_then_not_again_at_once_and_its_refusal_is_told_once() -> None:
    doubts = Doubts()
    fail(doubts, FREE_TRIES + 1)
    pause = SECOND
    assert not doubts.may_ask(OTHER, pause, Nanos(0))
    assert not doubts.has_refused(OTHER, 0, Nanos(SECOND))
    assert doubts.may_ask(OTHER, pause, Nanos(SECOND))
    assert not doubts.may_ask(OTHER, pause, Nanos(2 * SECOND - 1))
    assert not doubts.has_refused(OTHER, 100, Nanos(SECOND + 99))
    assert doubts.has_refused(OTHER, 100, Nanos(SECOND + 100))
    assert not doubts.has_refused(OTHER, 100, Nanos(3 * SECOND))
    assert doubts.may_ask(OTHER, pause, Nanos(2 * SECOND))


def test_node_when_the_ring_loses_a_member_then_it_need_not_wait() -> None:
    """Two of three cannot serve without the third: when one dies, the one in doubt is needed."""
    doubts = Doubts()
    fail(doubts, FREE_TRIES + 5)
    assert waits(doubts, 1)
    doubts.settle(RING, RING[:1], SECOND, Nanos(SECOND))
    assert not waits(doubts, 1)
    assert doubts.holds(OTHER, agrees=False, now=Nanos(SECOND))


def test_names_when_somebody_makes_them_up_then_memory_is_bounded() -> None:
    doubts = Doubts()
    for start in range(1, 100 * NODES_MAX, NODES_MAX):
        doubts.note(OTHER, [NodeId(node) for node in range(start, start + NODES_MAX)])
        doubts.note(NodeId(start), [])
    for start in range(1, 1_000):
        doubts.note(NodeId(start), [])
    assert len(doubts.named) <= NODES_MAX and len(doubts.named[OTHER]) < 2 * NODES_MAX


def test_node_when_the_lists_differ_then_it_is_asked_less_and_less_until_they_do_not() -> None:
    doubts = Doubts()
    fail(doubts, FREE_TRIES + 1)
    now = 100 * SECOND
    assert not doubts.silence_ns(SECOND)
    for doubling in (*range(DOUBLINGS_MAX + 1), DOUBLINGS_MAX):
        assert doubts.may_ask(OTHER, SECOND, Nanos(now))
        now += SECOND << doubling
        assert not doubts.may_ask(OTHER, SECOND, Nanos(now - 1))
        doubts.refuse(OTHER)
        doubts.refuse(OTHER)  # each join is sent again and again
        now += SECOND << doubling
        assert doubts.silence_ns(SECOND) == SECOND << min(doubling + 1, DOUBLINGS_MAX)
    doubts.note(OTHER, RING)
    assert not doubts.silence_ns(SECOND) and doubts.may_ask(OTHER, SECOND, Nanos(now))


def test_proposals_when_their_node_gets_into_the_ring_then_forgotten() -> None:
    doubts = Doubts()
    doubts.note(OTHER, RING)
    assert doubts.named == {OTHER: set(RING)}
    doubts.settle(RING, (*RING, OTHER), SECOND, Nanos(0))
    assert not doubts.named


def test_node_ids_when_made_up_without_end_then_few_are_kept() -> None:
    doubts = Doubts()
    for number in range(3 * NODES_MAX):
        doubts.note(NodeId(100 + number), RING)
        doubts.note(NodeId(100), [NodeId(1_000 + number)])
        doubts.heard.add(NodeId(100 + number))
    for _ in range(FREE_TRIES + 1):
        doubts.refused.update(NodeId(100 + number) for number in range(3 * NODES_MAX))
        doubts.settle(RING, RING, SECOND, Nanos(0))
    assert len(doubts.named) == len(doubts.named[NodeId(100)]) == NODES_MAX
    waiting = [
        n for n in range(3 * NODES_MAX) if doubts.holds(NodeId(100 + n), agrees=False, now=Nanos(0))
    ]
    assert len(waiting) == NODES_MAX
