"""Plans of splits that have found bugs, and mutants that bring the bugs back."""

import pytest

from tests.mutants.mutant import Mutant
from tests.mutants.reload import FROZEN_TIE_BREAKER
from tests.mutants.test_lease_mutants import CASES as LEASE_CASES
from tests.mutants.test_overtime_mutants import CASES as OVERTIME_CASES
from tests.simulation.splits.regressions import REGRESSIONS
from tests.simulation.splits.run import Run
from unisono.engine.net.health.exclusions import Exclusions
from unisono.engine.totem.gather import Gather
from unisono.engine.totem.leases import Leases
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
NO_OVERTIME = next(m for m, _ in OVERTIME_CASES if m.name == "joins-vouch-for-nothing")
ENDLESS_OVERTIME = Mutant(
    "overtime-never-ends",
    "A node whose next ring never forms keeps its quorum.",
    Leases,
    "_schedule",
    "elif self._was_quorate and (self._is_needed or self._grace_ns <= 0):",
    "elif False:",
)
SINGLE_RELAY = Mutant(
    "leave-is-relayed-once",
    "A member that was paused during a leave waits a whole term for the node that has left.",
    Gather,
    "repeat_leaves",
    "self.relay_leave(leave, now)",
    "pass",
)
CASES = {
    "lossy-card-dies": (OPEN_GATE, "two quorate sides"),
    "end-of-dead-pair-stops": (NO_STANDBY, "entitled quorum"),
    "third-node-is-removed": (FROZEN_TIE_BREAKER, "entitled quorum"),
    "deaf-node-delays-the-ring": (NO_OVERTIME, "entitled quorum"),
    "mute-node-forms-no-ring": (ENDLESS_OVERTIME, "two quorate sides"),
    "paused-node-misses-a-leave": (SINGLE_RELAY, "steady majority"),
}
STALLS_ON_UDPU = "delayed-node-stalls-the-majority"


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
        if name not in (*CASES, STALLS_ON_UDPU)
    ],
)
def test_plan_that_once_failed(name: str) -> None:
    Run(REGRESSIONS[name]).execute()


@pytest.mark.long
def test_delayed_node_on_udpu_costs_no_safety() -> None:
    """No monitor excludes a node that agrees to each ring but is too slow, so the others stall.

    So does Corosync 3.1.7, for as long as the delay lasts. Service must resume after the repair.
    """
    Run(REGRESSIONS[STALLS_ON_UDPU], may_stall=True).execute()
