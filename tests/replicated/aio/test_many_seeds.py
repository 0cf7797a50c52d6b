"""Acceptance runs of the replicated object tests with many seeds."""

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.replicated.aio.test_linearizability import check_counter, check_dict, check_user_class
from tests.replicated.aio.test_survival import kill_all, kill_minorities
from tests.support.seeds import five_thousand_seeds

pytestmark = pytest.mark.usefixtures("small_chunks")
CHECKS = (check_dict, check_counter, check_user_class)


@five_thousand_seeds
def test_objects_are_linearizable_over_thousands_of_seeds(
    seeds: range, record_property: Callable[[str, object], None]
) -> None:
    """Rotate through the types from seed to seed."""
    record_property("seeds", len(seeds))
    record_property("calls", sum(CHECKS[seed % len(CHECKS)](seed) for seed in seeds))


@pytest.mark.slow
@pytest.mark.timeout(3_600)
def test_committed_writes_survive_200_minority_crashes(
    record_property: Callable[[str, object], None],
) -> None:
    writes = sum(kill_minorities(seed, rounds=10) for seed in range(100, 120))
    record_property("writes", writes)
    assert writes > 5_000


@pytest.mark.slow
@pytest.mark.timeout(3_600)
def test_committed_writes_survive_50_power_failures(
    tmp_path: Path,
    record_property: Callable[[str, object], None],
) -> None:
    writes = 0
    for seed in range(100, 110):
        directory = tmp_path / str(seed)
        directory.mkdir()
        writes += kill_all(seed, 5, directory)
    record_property("writes", writes)
    assert writes > 2_000
