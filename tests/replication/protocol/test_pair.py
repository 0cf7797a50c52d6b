"""Tests of one voter's right to take over from the other, and of what an operator is told."""

import pytest

from tests.replication.protocol.builders import process, record, voters
from tests.support.cases import in_one_test
from unisono.replication.protocol.configuration import Authority, Configuration
from unisono.replication.protocol.messages import Takeover
from unisono.replication.protocol.pair import Pair, Setup

ME = process("a")
FENCING = Setup(Authority.FENCING)
DEVICE = Setup(Authority.DEVICE, frozenset({7}))


def enter_view(pair: Pair, number: int) -> None:
    configuration = voters("ab", authority=pair.setup.authority)
    pair.on_view_entered(record(number, configuration, "ab"), ME, was_sole=False)


def join(setup: Setup) -> Pair:
    """Return replica a, after it has committed view 1 with b on ring 10."""
    pair = Pair()
    pair.setup = pair.reported = setup
    pair.on_ring(10, 2)
    pair.on_quorum(10, 2, is_quorate=True)
    enter_view(pair, 1)
    pair.on_view_committed()
    return pair


@pytest.mark.parametrize(("claimed_view", "is_regained"), [(1, True), (2, False)])
def test_claim_ends_the_right_but_not_that_of_a_later_view(
    claimed_view: int, is_regained: bool
) -> None:
    pair = join(FENCING)
    enter_view(pair, 2)
    assert pair.on_takeover(Takeover(claimed_view, ME), process("b"), ME, is_safe=True)
    assert pair.right is None
    pair.on_view_committed()
    assert (pair.right is not None) == is_regained


@in_one_test(
    "setup, ring, size, explanation",
    [
        (FENCING, 10, 2, "the replica on b is not responding"),
        (FENCING, 11, 1, "waiting for b to return or to be fenced"),
        (FENCING, 11, 2, "b is back without a working replica"),
        (DEVICE, 11, 1, "waiting for b to return, or for the vote"),
        (DEVICE, 11, 2, "has not met it since the ring changed"),
        (Setup(Authority.DEVICE), 11, 1, "has lost the quorum device's vote or connection"),
    ],
)
def test_operator_is_told_why_a_voter_does_not_take_over(
    setup: Setup, ring: int, size: int, explanation: str
) -> None:
    pair = join(setup)
    pair.on_ring(ring, size)
    assert explanation in str(pair.explain("b", has_lost_data=False))


@in_one_test(
    "configuration, setup, problem, weakness",
    [
        (voters("abc"), Setup(), "", ""),
        (voters("ab"), Setup(), "", "service stops if either fails"),
        (voters("ab", authority=Authority.FENCING), FENCING, "", ""),
        (voters("ab", authority=Authority.FENCING), FENCING, "no fencer", "because no fencer"),
        (voters("ab", authority=Authority.FENCING, sole=b"b"), FENCING, "", "only b has"),
        (voters("ab", authority=Authority.DEVICE), DEVICE, "no fencer", ""),
        (voters("ab", authority=Authority.DEVICE), Setup(Authority.DEVICE), "", "no connection"),
    ],
)
def test_operator_is_told_why_two_voters_would_not_survive_a_failure(
    configuration: Configuration, setup: Setup, problem: str, weakness: str
) -> None:
    pair = Pair()
    pair.setup, pair.source_problem = setup, problem
    found = pair.find_weakness(configuration)
    assert weakness in str(found) if weakness else not found
