"""The token keeps moving while the members of a small ring take turns, and rests otherwise."""

from dataclasses import replace
from itertools import cycle, islice

from tests.engine.totem.ring import SETTINGS, Ring
from tests.support.cases import in_one_test
from tests.support.harness import HOP_NS
from unisono._base.ids import MS
from unisono.engine.ring_interface import SendAll, SendTo
from unisono.engine.totem.turns import STALL_PENALTY_NS
from unisono.engine.totem.wire import MOVING_LEVEL, Token, decode


def formed(members: int = 3, level: int = MOVING_LEVEL) -> Ring:
    ring = Ring(members, all_unisono=True, level=level)
    ring.form()
    ring.run(20)
    return ring


def take_turns(ring: Ring, senders: tuple[int, ...], count: int, gap_ms: float) -> int:
    """Send `count` messages, each `gap_ms` after the last, and return the longest wait."""
    longest_ns = 0
    for number in islice(cycle(senders), count):
        ring.run(gap_ms)
        start = ring.now
        delivered = ring.deliveries[number]
        expected = max(map(len, ring.deliveries.values())) + 1
        ring.send(number, b"turn")
        ring.run_until(lambda found=delivered, count=expected: len(found) >= count)
        longest_ns = max(longest_ns, ring.now - start)
    return longest_ns


def total(ring: Ring, counter: str) -> int:
    return sum(machine.counters[counter] for machine in ring.machines.values())


def has_kept_moving(ring: Ring) -> bool:
    sent = (each for effects in ring.effects.values() for each in effects)
    messages = (decode(each.datagram) for each in sent if isinstance(each, SendTo))
    return any(isinstance(each, Token) and each.keeps_moving for each in messages)


@in_one_test("senders", [(1, 2), (1, 2, 3), (3, 2, 1), (1, 3, 2, 4)])
def test_alternating_senders_need_no_requests(senders: tuple[int, ...]) -> None:
    ring = formed(len(senders))
    take_turns(ring, senders, 2 * len(senders) + 2, 1)
    requests = total(ring, "hold_cancels_sent")
    assert take_turns(ring, senders, 8, 1.2) <= len(senders) * HOP_NS
    assert total(ring, "hold_cancels_sent") == requests


@in_one_test("senders", [(), (2,)])
def test_token_rests_again_when_one_node_sends_or_none(senders: tuple[int, ...]) -> None:
    ring = formed()
    take_turns(ring, (1, 2, 3), 9, 1)
    assert has_kept_moving(ring)
    take_turns(ring, senders, 6, 1)
    ring.run(3)
    visits = total(ring, "token_visits")
    assert take_turns(ring, senders, 10, 1) == 0
    ring.run(10)
    assert total(ring, "token_visits") == visits


def test_token_rests_with_a_sender_that_sends_several_messages_in_its_turn() -> None:
    ring = formed()
    take_turns(ring, (1, 2, 3), 9, 1)
    for sender in (1, 2, 3) * 3:
        take_turns(ring, (sender,), 3, 0.1)
        assert take_turns(ring, (sender,), 3, 0.1) == 0


@in_one_test("gap_ms", [tenths / 10 for tenths in range(20, 29)])
def test_message_as_the_token_comes_to_rest_waits_for_no_timer(gap_ms: float) -> None:
    ring = formed()
    take_turns(ring, (1, 2, 3), 7, 1)
    assert take_turns(ring, (3, 2, 1), 2, gap_ms) <= 4 * HOP_NS


@in_one_test(
    "members, level, gap_ms",
    [(3, MOVING_LEVEL, 20), (3, MOVING_LEVEL - 1, 1), (5, MOVING_LEVEL, 1)],
)
def test_token_rests_between_rare_messages_at_an_older_level_and_on_larger_rings(
    members: int, level: int, gap_ms: int
) -> None:
    ring = formed(members, level)
    take_turns(ring, (1, 2, 3), 12, gap_ms)
    assert not has_kept_moving(ring)


def test_token_that_was_lost_while_it_kept_moving_rests_for_a_while() -> None:
    ring = formed()
    take_turns(ring, (1, 2, 3), 9, 1)
    ring.intercept_token(1)
    assert take_turns(ring, (1, 2, 3), 3, 1) < 30 * MS
    for effects in ring.effects.values():
        effects.clear()
    take_turns(ring, (1, 2, 3), 9, 1)
    assert not has_kept_moving(ring)
    ring.run(STALL_PENALTY_NS / MS)
    take_turns(ring, (1, 2, 3), 9, 1)
    assert has_kept_moving(ring)


@in_one_test("all_unisono", [False, True])
def test_held_token_sends_no_longer_burst_than_max_messages(all_unisono: bool) -> None:
    settings = replace(SETTINGS, max_messages=3, all_unisono_max_messages=3)
    ring = Ring(3, settings=settings, all_unisono=all_unisono)
    ring.form()
    one = ring.machines[1]
    ring.run_until(lambda: one._hold.token is not None)
    assert one.try_submit_all(b"g", [bytes(1_000)] * 20, ring.now)
    ring.run_effects(1)
    ring.run_until(ring.all_have(20))
    assert max(len(each.datagrams) for each in ring.effects[1] if isinstance(each, SendAll)) == 3
