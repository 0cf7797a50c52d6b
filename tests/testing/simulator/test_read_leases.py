"""Random runs with leased reads, and the mutants that they must catch."""

from collections import Counter
from collections.abc import Callable

import pytest

from tests.mutants.mutant import Mutant
from tests.mutants.read_leases import READ_LEASES
from tests.simulation.replication.read_leases import run_leased_pair_seed, run_leased_seed
from unisono.testing.simulator.checkers.checker import Violation


@pytest.mark.long
@pytest.mark.parametrize("run", [run_leased_seed, run_leased_pair_seed])
@pytest.mark.parametrize(
    "seeds", [range(4), pytest.param(range(4, 300), marks=pytest.mark.slow)], ids=["few", "many"]
)
def test_leased_reads_are_fresh(run: Callable[[int], Counter[str]], seeds: range) -> None:
    counts = sum(map(run, seeds), Counter[str]())
    assert counts["requests_under_lease"] >= len(seeds)
    assert counts["eager_reads"]


@pytest.mark.mutant
@pytest.mark.slow
@pytest.mark.parametrize("mutant", READ_LEASES, ids=lambda mutant: mutant.name)
def test_mutant_causes_a_stale_read(mutant: Mutant) -> None:
    run, seed = READ_LEASES[mutant]
    run(seed)
    with mutant.applied(), pytest.raises(Violation) as caught:
        run(seed)
    assert caught.value.name == "stale-read"
