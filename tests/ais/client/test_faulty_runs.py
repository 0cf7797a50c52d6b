"""Randomised runs of all AIS services with daemon, node, clock and network faults."""

from collections.abc import Callable

import pytest

from tests.ais.client.faulty_runs import run_with_faults
from tests.support.cases import one_in
from tests.support.seeds import five_thousand_seeds


@pytest.mark.long
def test_requests_are_executed_once_under_faults() -> None:
    """With this seed, a paused node resumes directly into the others' ring."""
    assert run_with_faults(112).confirmed["count"]


@pytest.mark.long
@pytest.mark.parametrize("seed", one_in(5, range(3, 13), pytest.mark.slow))
def test_requests_are_executed_once_for_ten_seeds(seed: int) -> None:
    run_with_faults(seed)


@five_thousand_seeds
def test_requests_are_executed_once_for_thousands_of_seeds(
    seeds: range, record_property: Callable[[str, object], None]
) -> None:
    record_property("seeds", len(seeds))
    for seed in seeds:
        try:
            run_with_faults(seed)
        except BaseException as reason:
            reason.add_note(f"run_with_faults({seed})")
            raise
