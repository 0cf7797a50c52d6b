"""Randomised runs under all fault profiles that check only quorum decisions."""

import pytest

from tests.simulation.plan import SERVICES, draw_plan
from tests.simulation.run import Request
from tests.testing.simulator.quorum_runs import run_votes, voting_plan
from unisono.testing.simulator.checkers.votes import is_exclusive


@pytest.mark.long
def test_leave_immediately_after_a_sync_is_not_a_miscount() -> None:
    outcome = run_votes(voting_plan(10_802))
    assert outcome.ok, outcome.text


def test_plans_cover_all_quorum_options() -> None:
    drawn = [draw_plan(Request(seed, stack=SERVICES)).quorum for seed in range(100)]
    for name in ("wait_for_all", "last_man_standing", "auto_tie_breaker", "allow_downscale"):
        assert {getattr(options, name) for options in drawn} == {False, True}
    assert len({options.auto_tie_breaker_node for options in drawn}) > 3
    assert {is_exclusive(options) for options in drawn} == {False, True}
