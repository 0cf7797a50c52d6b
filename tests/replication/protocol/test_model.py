"""Tests that check the Promela model of the protocol with spin."""

from collections.abc import Callable

import pytest

from model.catalogue import CHECKS, REACHABILITY, Bounds, Check
from model.verifier import Verifier, VerifierError, find_missing_tools, read_constants, read_verdict


@pytest.fixture(scope="module")
def verifier(tmp_path_factory: pytest.TempPathFactory) -> Verifier:
    if missing := find_missing_tools():
        pytest.skip(f"needs {' and '.join(missing)}: make setup, as root")
    return Verifier(tmp_path_factory.mktemp("model"))


@pytest.mark.slow
@pytest.mark.parametrize("check", CHECKS.values(), ids=list(CHECKS))
def test_verdict(
    verifier: Verifier, check: Check, record_property: Callable[[str, object], None]
) -> None:
    result = verifier.run(check)
    record_property("states", result.states)
    assert result.verdict == check.expected, result.trace


@pytest.mark.slow
@pytest.mark.parametrize("goal", sorted({check.goal for check in REACHABILITY} - {"AFTER_CRASH"}))
def test_goal_is_unreachable_without_its_event(verifier: Verifier, goal: str) -> None:
    check = Check(goal, Bounds(3, 3, views=2, busy_views=1), goal=goal)
    assert verifier.run(check).verdict == "safe"


def test_every_rule_is_removed_alone_and_every_event_is_reached() -> None:
    rules = {check.removed[0] for check in CHECKS.values() if len(check.removed) == 1}
    assert (
        rules | {check.goal for check in CHECKS.values() if check.goal} == read_constants().keys()
    )


@pytest.mark.parametrize(
    "problem",
    ["Warning: Search not completed", "error: max search depth too small"],
)
def test_incomplete_search_has_no_verdict(problem: str) -> None:
    summary = "State-vector 124 byte, depth reached 128, errors: 0"
    assert read_verdict(summary) == "safe"
    with pytest.raises(VerifierError):
        read_verdict(f"{problem}\n{summary}")
