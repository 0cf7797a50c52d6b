"""A check that the randomised test detects every access control and state transfer mutant."""

import pytest

from tests.ais.services import test_random as runs
from tests.mutants.ais import AIS
from tests.mutants.mutant import Mutant

SEEDS = 200
"""The number of seeds to try. Most mutants fail at once."""


def is_detected(mutant: Mutant) -> bool:
    """Return True if the randomised test fails with the mutant in place."""
    with mutant.applied():
        for seed in range(SEEDS):
            try:
                runs.test_random_requests_keep_replicas_equal_and_match_dry_run(seed)
            except (AssertionError, LookupError):
                return True
    return False


@pytest.mark.mutant
@pytest.mark.long
@pytest.mark.parametrize("mutant", AIS, ids=[mutant.name for mutant in AIS])
def test_mutant_is_detected(mutant: Mutant) -> None:
    assert is_detected(mutant)
