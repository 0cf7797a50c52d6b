"""Seeds of the generator of splits that have found bugs, and mutants that bring the bugs back."""

import pytest

from tests.campaigns.ring import splits
from tests.mutants.mutant import Mutant
from tests.mutants.reload import FROZEN_TIE_BREAKER
from tests.mutants.test_lease_mutants import CASES as LEASE_CASES
from unisono._engine.net.health.exclusions import Exclusions
from unisono._engine.net.health.selection import Selection
from unisono.testing._simulator.checkers import Violation

OPEN_GATE = next(mutant for mutant, _ in LEASE_CASES if mutant.name == "gate-is-open")
NO_STANDBY = Mutant(
    "partitioned-node-is-no-standby",
    "A ring that loses its majority does not wait for the excluded end of a dead pair.",
    Exclusions,
    "make_request",
    "selection.electorate.is_majority(self.members)",
    "False",
)
FICKLE = Mutant(
    "restarted-node-displaces-its-standby",
    "A member that restarts is preferred to the node for which the ring is already waiting.",
    Selection,
    "_weights",
    "rejections[node] * _PER_REJECTION",
    "0",
)
each_case = pytest.mark.parametrize(
    ("mutant", "seed", "checker"),
    [
        pytest.param(OPEN_GATE, 245, "two quorate sides", id="lossy-card-dies"),
        pytest.param(NO_STANDBY, 66, "entitled quorum", id="end-of-dead-pair-stops"),
        pytest.param(FICKLE, 916700266, "entitled quorum", id="end-of-dead-pair-restarts"),
        pytest.param(FROZEN_TIE_BREAKER, 42, "entitled quorum", id="third-node-is-removed"),
    ],
)


@pytest.mark.mutant
@pytest.mark.long
@each_case
def test_seed_fails_only_with_the_mutant(mutant: Mutant, seed: int, checker: str) -> None:
    splits(seed)
    with mutant.applied(), pytest.raises(Violation, match=checker):
        splits(seed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 37, 51, 70, 72, 117, 147, 188, 195, 236, 276, 286, 223139875])
def test_seed_that_once_failed(seed: int) -> None:
    splits(seed)


@pytest.mark.long
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(541813928, id="device-refuses-a-ring-that-never-synchronises"),
        pytest.param(20018, id="losing-half-loses-its-commit-token"),
        pytest.param(10005, id="lossy-node-complains-about-a-healthy-one"),
        pytest.param(679749760, id="narrow-sender-starves-a-healthy-receiver"),
        pytest.param(679749870, id="heavy-loss-looks-like-a-broken-pair"),
        pytest.param(30131, id="deaf-end-of-a-pair-outlives-the-other"),
        pytest.param(40310, id="lossy-node-times-out-on-a-healthy-one"),
        pytest.param(61365, id="onset-of-loss-looks-like-a-broken-pair"),
        pytest.param(70920, id="onset-of-loss-looks-like-a-lossy-path"),
        pytest.param(76470, id="healthy-end-is-left-out-just-before-its-timeout"),
        pytest.param(61287, id="reload-raises-the-token-and-enables-fast-failover"),
    ],
)
def test_directed_seed(seed: int) -> None:
    splits(seed)
