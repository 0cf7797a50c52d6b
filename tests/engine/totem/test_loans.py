"""On larger rings, a held token goes straight to the member that asks."""

from dataclasses import replace
from itertools import product
from random import Random

import pytest

from tests.engine.totem.ring import SETTINGS, Ring
from tests.engine.totem.test_turns import formed, take_turns, total
from tests.simulation.turn_taking import run_turns
from tests.support.cases import in_one_test
from tests.support.harness import HOP_NS
from unisono._base.errors import WireError
from unisono._base.ids import MS, NO_RING, Nanos, NodeId
from unisono._base.log_events import LogEvent
from unisono.engine.ring_interface import Leave, Left
from unisono.engine.totem import State, wire
from unisono.engine.totem.loans import LOAN_MEMBERS_MIN, LOSS_PENALTY_NS, Role
from unisono.engine.totem.wire import (
    LOAN_LEVEL,
    HoldCancel,
    Loan,
    LoanRequest,
    Mcast,
    RingMessage,
    Token,
)


def logged(ring: Ring, event: LogEvent) -> int:
    return sum(len(ring.logged(number, event)) for number in ring.machines)


def role(ring: Ring, number: int) -> Role:
    return ring.machines[number]._visit.loans.role


def lent_to_node_4(members: int = 6) -> Ring:
    """Return a ring on which node 1 has lent the token to node 4, which has sent one message."""
    ring = formed(members, LOAN_LEVEL)
    take_turns(ring, (4,), 1, 0)
    ring.run(1)
    assert (role(ring, 1), role(ring, 4)) == (Role.LENDER, Role.BORROWER)
    return ring


def withhold(ring: Ring, kind: type[RingMessage], target: int) -> list[RingMessage]:
    """Drop the next message of `kind` for `target`, and return the list that will receive it."""
    lost: list[RingMessage] = []

    def lose(_source: int, to: int, message: RingMessage) -> bool:
        if to == target and isinstance(message, kind) and not lost:
            lost.append(message)
            return True
        return False

    ring.lose = lose
    return lost


def assert_same_deliveries(ring: Ring, count: int) -> None:
    ring.run_until(ring.all_have(count), limit_ms=30)
    assert len({tuple(each) for each in ring.deliveries.values()}) == 1
    assert logged(ring, LogEvent.TOKEN_LOST) == 0


@in_one_test("members", [5, 16])
def test_sender_waits_two_hops_on_any_ring(members: int) -> None:
    ring = formed(members, LOAN_LEVEL)
    visits = total(ring, "token_visits")
    assert take_turns(ring, (4, 2, 1, members, 3, 1), 12, 1) == 2 * HOP_NS
    assert total(ring, "token_visits") == visits
    assert_same_deliveries(ring, 12)


@in_one_test(
    "members, all_unisono, level",
    [(6, False, 0), (6, True, LOAN_LEVEL - 1), (LOAN_MEMBERS_MIN - 1, True, LOAN_LEVEL)],
)
def test_nothing_is_lent_beside_corosync_at_an_older_level_or_on_small_rings(
    members: int, all_unisono: bool, level: int
) -> None:
    ring = Ring(members, all_unisono=all_unisono, level=level)
    ring.form()
    requests = withhold(ring, LoanRequest, 1)
    take_turns(ring, (1, 4, 2), 4, 15)
    ring.inject(1, wire.encode_loan_request(LoanRequest(ring.machines[1].ring, NodeId(3), 1)))
    assert not requests
    assert not logged(ring, LogEvent.TOKEN_LENT)


@pytest.mark.long
@in_one_test("members, window", [(5, 512), (8, 512), (8, 20)])
def test_token_still_rotates_within_one_hold_and_is_never_retransmitted(
    members: int, window: int
) -> None:
    """The leases and the health rules depend on that."""
    settings = replace(SETTINGS, all_unisono_window_size=window)
    ring = Ring(members, settings=settings, all_unisono=True)
    ring.form()
    random = Random(1)
    for _ in range(300):
        assert take_turns(ring, (random.randint(1, members),), 1, random.uniform(0, 4)) < 2 * MS
        for machine in ring.machines.values():
            silence_ns = machine.statistics(ring.now)["token_silence_ns"]
            assert silence_ns < SETTINGS.token_retransmit_ns // 2 + 2 * MS
    assert logged(ring, LogEvent.TOKEN_LENT) > 200
    assert not logged(ring, LogEvent.TOKEN_RETRANSMITTED)


def test_loans_share_the_window_of_one_hold() -> None:
    ring = Ring(6, settings=replace(SETTINGS, all_unisono_window_size=5), all_unisono=True)
    ring.form()
    ring.run(20)
    visits = total(ring, "token_visits")
    take_turns(ring, (4, 2), 4, 1)
    ring.run(1)
    assert total(ring, "token_visits") == visits
    take_turns(ring, (4,), 1, 0)
    ring.run(1)
    assert logged(ring, LogEvent.TOKEN_RECALLED) == 1
    assert ring.machines[4]._hold.has_real_token


@in_one_test("kind, target", [(LoanRequest, 4), (Loan, 2), (Mcast, 2)])
def test_lost_datagram_delays_a_sender_only_briefly(kind: type[RingMessage], target: int) -> None:
    ring = lent_to_node_4()
    lost = withhold(ring, kind, target)
    ring.send(4, b"second")
    ring.run(1)
    ring.send(2, b"third")
    ring.run_until(ring.all_have(3), limit_ms=6)
    assert lost
    assert_same_deliveries(ring, 3)


def test_borrowers_last_message_is_repaired_when_the_hold_ends() -> None:
    ring = lent_to_node_4()
    withhold(ring, Mcast, 1)
    ring.send(4, b"last")
    ring.run_until(ring.all_have(2), limit_ms=55)


def test_nothing_is_borrowed_for_a_while_after_any_member_has_missed_a_message() -> None:
    ring = lent_to_node_4()
    withhold(ring, Mcast, 3)
    ring.send(4, b"lost")
    ring.run_until(ring.all_have(2))
    take_turns(ring, (1, 2, 3, 4, 5, 6), 6, 2)
    assert logged(ring, LogEvent.TOKEN_LENT) == 1
    ring.run(LOSS_PENALTY_NS / MS)
    assert take_turns(ring, (2,), 1, 0) == 2 * HOP_NS


def test_ring_works_although_no_loan_ever_arrives() -> None:
    ring = formed(6, LOAN_LEVEL)
    ring.lose = lambda _source, _target, message: isinstance(message, Loan)
    assert take_turns(ring, (4, 2, 6), 6, 2) < 6 * MS
    assert logged(ring, LogEvent.LOAN_LOST) == 6
    assert_same_deliveries(ring, 6)


def test_loan_that_arrives_after_the_recall_is_refused() -> None:
    ring = lent_to_node_4()
    late = withhold(ring, Loan, 2)
    ring.send(2, b"second")
    ring.run_until(lambda: ring.machines[2]._visit.sender.keeps_moving)
    assert isinstance(late[0], Loan)
    ring.inject(2, wire.encode_loan(late[0]))
    assert role(ring, 2) is Role.NONE
    assert_same_deliveries(ring, 2)


def test_copy_of_a_loan_is_refused() -> None:
    ring = lent_to_node_4()
    loans = withhold(ring, Loan, 2)
    ring.send(2, b"second")
    ring.run(0.5)
    assert isinstance(loans[0], Loan)
    ring.inject(2, wire.encode_loan(loans[0]))
    take_turns(ring, (5,), 1, 1)
    ring.send(2, b"fourth")
    ring.inject(2, wire.encode_loan(loans[0]))
    assert role(ring, 2) is Role.NONE
    assert_same_deliveries(ring, 4)


def test_nobody_else_sends_until_the_recall_has_reached_the_borrower() -> None:
    """The borrower misses the hold cancel, and goes on sending."""
    ring = lent_to_node_4()
    take_turns(ring, (6,), 1, 0)
    ring.run(1)
    ring.lose = lambda _source, target, message: (
        target == 6 and isinstance(message, HoldCancel | LoanRequest)
    )
    ring.send(5, b"waiting")
    for _ in range(10):
        ring.send(6, b"borrowed")
        ring.inject(1, wire.encode_hold_cancel(HoldCancel(ring.machines[1].ring, NodeId(5))))
        ring.run(HOP_NS / MS)
    assert_same_deliveries(ring, 13)


def test_members_that_compete_make_the_token_rotate() -> None:
    ring = lent_to_node_4()
    for number in (2, 3, 5, 6, 1, 4):
        ring.send(number, b"at once")
    ring.run_until(ring.all_have(7), limit_ms=1)
    assert logged(ring, LogEvent.TOKEN_RECALLED) == 1


def test_message_that_exceeds_the_congestion_window_asks_for_no_loan() -> None:
    ring = formed(6, LOAN_LEVEL)
    ring.send(4, bytes(100_000))
    ring.run_until(ring.all_have(1), limit_ms=3)
    assert not logged(ring, LogEvent.TOKEN_LENT)


def test_borrower_with_a_long_queue_gets_the_real_token() -> None:
    ring = lent_to_node_4()
    assert ring.machines[4].try_submit_all(b"g", [bytes(1_000)] * 100, ring.now)
    ring.run_effects(4)
    ring.run_until(ring.all_have(101), limit_ms=3)
    ring.run(1)
    token = ring.machines[4]._hold.token
    assert token
    assert ring.machines[4]._hold.has_real_token
    assert (token.fcc, token.backlog) == (ring.machines[4]._ordering.flow.my_trc, 0)


@in_one_test("members, deaf", [*product((5, 6), (1, 2, 5))])
def test_borrowers_safe_message_waits_for_every_member(members: int, deaf: int) -> None:
    ring = lent_to_node_4(members)
    ring.lose = lambda _source, target, message: target == deaf and isinstance(message, Mcast)
    ring.send(4, b"safe", safe=True)
    ring.run(8)
    assert {len(each) for each in ring.deliveries.values()} == {1}
    ring.lose = lambda *_: False
    assert_same_deliveries(ring, 2)


@in_one_test("number", [1, 2, 4])
def test_any_member_leaves_promptly_during_a_loan(number: int) -> None:
    ring = lent_to_node_4()
    ring.send(number, b"last")
    ring.submit(number, Leave())
    ring.run_until(lambda: Left() in ring.events[number], limit_ms=2)
    assert all((number, b"last") in each for each in ring.deliveries.values())


def test_members_that_are_cut_off_from_the_lender_send_no_longer_than_a_hold_lasts() -> None:
    ring = formed(6, LOAN_LEVEL)
    ring.run_until(lambda: ring.machines[1]._hold.token is None)
    ring.run(1)
    end = ring.now + ring.machines[1]._hold.max_ns()
    take_turns(ring, (4,), 1, 0)
    ring.run(1)
    ring.lose = lambda source, target, _message: (source > 3) != (target > 3)
    delivered = 0
    for turn in range(60):
        if ring.now < end:
            delivered = len(ring.deliveries[4]) + 1
        ring.send(5 - turn % 2, b"minority")
        ring.run(3)
    assert 30 < len(ring.deliveries[4]) <= delivered < 50


def test_loan_held_through_a_pause_is_not_used() -> None:
    ring = lent_to_node_4()
    ring.now = Nanos(ring.now + SETTINGS.token_timeout_ns + MS)
    ring.send(4, b"too late")
    assert ring.machines[4].state is State.GATHER
    assert (4, b"too late") not in ring.deliveries[4]


def test_recall_of_more_hops_than_members_is_dropped() -> None:
    """It would keep everyone from sending."""
    ring = formed(6, LOAN_LEVEL)
    token = ring.intercept_token(2)
    ring.inject(2, wire.encode_token(replace(token, recall_hops=6)))
    assert ring.logged(2, LogEvent.DATAGRAM_MALFORMED)


def test_loan_datagrams_decode_only_if_they_are_complete() -> None:
    one = NodeId(1)
    request = LoanRequest(NO_RING, one, 2)
    loan = Loan(NO_RING, one, 3, 4, 5, 2)
    recall = Token(one, NO_RING, 5, 7, 4, one, 8, 9, 0, [], 2, recall_hops=6)
    for message, datagram in (
        (request, wire.encode_loan_request(request)),
        (loan, wire.encode_loan(loan)),
        (recall, wire.encode_token(recall)),
    ):
        assert wire.decode(datagram) == message
        with pytest.raises(WireError, match="truncated"):
            wire.decode(datagram[:-1])


@pytest.mark.long
def test_generated_runs_reach_every_path() -> None:
    events = {event for seed in range(12) for event in run_turns(seed).world.log_events}
    loans = {LogEvent.TOKEN_LENT, LogEvent.TOKEN_RECALLED, LogEvent.LOAN_LOST}
    assert events > {*loans, LogEvent.TOKEN_KEPT_MOVING, LogEvent.TOKEN_LOST}
