"""Plans of splits that have found bugs, and mutants that bring the bugs back."""

import pytest

from tests.mutants.mutant import Mutant
from tests.mutants.reload import FROZEN_TIE_BREAKER
from tests.mutants.test_lease_mutants import CASES as LEASE_CASES
from tests.simulation.splits.regressions import REGRESSIONS
from tests.simulation.splits.run import Run
from unisono.engine.net.health.exclusions import Exclusions
from unisono.testing.simulator.checkers import Violation

OPEN_GATE = next(mutant for mutant, _ in LEASE_CASES if mutant.name == "gate-is-open")
NO_STANDBY = Mutant(
    "partitioned-node-is-no-standby",
    "A ring that loses its majority does not wait for the excluded end of a dead pair.",
    Exclusions,
    "make_request",
    "selection.electorate.is_majority(self.members)",
    "False",
)
LATE_RETURN = "late-return-on-udpu"
CASES = {
    "lossy-card-dies": (OPEN_GATE, "two quorate sides"),
    "end-of-dead-pair-stops": (NO_STANDBY, "entitled quorum"),
    "third-node-is-removed": (FROZEN_TIE_BREAKER, "entitled quorum"),
}


@pytest.mark.mutant
@pytest.mark.long
@pytest.mark.parametrize("name", CASES)
def test_plan_fails_only_with_the_mutant(name: str) -> None:
    mutant, checker = CASES[name]
    Run(REGRESSIONS[name]).execute()
    with mutant.applied(), pytest.raises(Violation, match=checker):
        Run(REGRESSIONS[name]).execute()


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=pytest.mark.slow if "once-failed" in name else pytest.mark.long)
        for name in REGRESSIONS
        if name not in (*CASES, LATE_RETURN)
    ],
)
def test_plan_that_once_failed(name: str) -> None:
    Run(REGRESSIONS[name]).execute()


@pytest.mark.slow
@pytest.mark.xfail(
    raises=pytest.RaisesExc(Violation, match="^healing: "),
    strict=True,
    reason="with every seed, the node returns after about 16 s instead of 13 s",
)
def test_node_returns_in_time_after_a_long_one_way_cut_on_udpu() -> None:
    Run(REGRESSIONS[LATE_RETURN]).execute()
