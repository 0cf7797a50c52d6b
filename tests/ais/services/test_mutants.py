"""A check that the randomised tests detect every access control and state transfer mutant."""

import pytest

from tests.ais.services import test_random as runs
from tests.mutants.ais import AIS
from tests.mutants.mutant import Mutant

SEEDS = 200
"""The number of seeds to try. Most mutants fail at once; the hardest needs seed 112."""


def is_detected(mutant: Mutant) -> bool:
    """Return True if any randomised test fails with the mutant in place."""
    with mutant.applied():
        for seed in range(SEEDS):
            for run in (
                runs.test_random_requests_keep_replicas_equal_and_match_dry_run,
                runs.test_dist_13_replicas_converge_after_partitions_and_restarts,
                runs.test_acknowledged_write_is_never_lost,
            ):
                try:
                    run(seed)
                except (AssertionError, LookupError):
                    return True
    return False


@pytest.mark.long
@pytest.mark.parametrize("mutant", AIS, ids=[mutant.name for mutant in AIS])
def test_mutant_is_detected(mutant: Mutant) -> None:
    assert is_detected(mutant)
