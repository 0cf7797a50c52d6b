"""Randomised runs under all fault profiles that check only quorum decisions."""

from collections import Counter
from collections.abc import Callable

import pytest

from tests.simulation.plan import SERVICES, draw_plan
from tests.simulation.run import Request
from tests.testing.simulator.quorum_runs import run_votes, voting_plan
from unisono.testing._simulator.quorum_options import is_exclusive

FIRST_SEED = 10_000
SHORT_SEEDS = 12
LONG_SEEDS = 5_000


def judge(first: int, runs: int, record: Callable[[str, object], None]) -> None:
    profiles: Counter[str] = Counter()
    for seed in range(first, first + runs):
        outcome = run_votes(voting_plan(seed))
        assert outcome.ok, f"seed {seed}: {outcome.text}"
        profiles[outcome.profile] += 1
    record("runs", runs)
    record("profiles", len(profiles))


@pytest.mark.long
def test_at_most_one_partition_is_quorate_under_faults(
    record_property: Callable[[str, object], None],
) -> None:
    judge(FIRST_SEED, SHORT_SEEDS, record_property)


@pytest.mark.slow
@pytest.mark.timeout(7_200)
def test_at_most_one_partition_is_quorate_over_many_seeds(
    record_property: Callable[[str, object], None],
) -> None:
    judge(FIRST_SEED + SHORT_SEEDS, LONG_SEEDS, record_property)


def test_leave_immediately_after_a_sync_is_not_a_miscount() -> None:
    outcome = run_votes(voting_plan(10_802))
    assert outcome.ok, outcome.text


def test_plans_cover_all_quorum_options() -> None:
    drawn = [draw_plan(Request(seed, stack=SERVICES)).quorum for seed in range(100)]
    for name in ("wait_for_all", "last_man_standing", "auto_tie_breaker", "allow_downscale"):
        assert {getattr(options, name) for options in drawn} == {False, True}
    assert len({options.auto_tie_breaker_node for options in drawn}) > 3
    assert {is_exclusive(options) for options in drawn} == {False, True}
