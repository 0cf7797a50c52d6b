"""Every planted bug in policies and state transfer is noticed by the random runs."""

import pytest

from tests.ais.services import test_random as runs
from tests.mutants.ais import AIS
from tests.mutants.mutant import Mutant

SEEDS = 200
"""Most are noticed at once; the rarest one at seed 112."""


def is_noticed(mutant: Mutant) -> bool:
    """By any of the runs; an error of Python counts, too."""
    with mutant.applied():
        for seed in range(SEEDS):
            for run in (
                runs.test_requests_when_random_then_states_are_equal_and_answers_foretold,
                runs.test_dist_13_nodes_when_cut_off_restarted_and_merged_then_states_are_equal,
                runs.test_write_when_its_program_was_told_of_it_then_never_lost,
            ):
                try:
                    run(seed)
                except (AssertionError, LookupError):
                    return True
    return False


@pytest.mark.long
@pytest.mark.parametrize("mutant", AIS, ids=[mutant.name for mutant in AIS])
def test_mutant_when_planted_then_it_is_noticed(mutant: Mutant) -> None:
    assert is_noticed(mutant)
