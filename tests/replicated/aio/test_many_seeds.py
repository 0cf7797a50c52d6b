"""Acceptance runs of the replicated object tests with many seeds."""

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.replicated.aio.test_linearizability import check_counter, check_dict, check_lock
from tests.replicated.aio.test_survival import kill_all, kill_minorities
from tests.support.seeds import five_thousand_seeds
from unisono.replicated._aio import object_file

pytestmark = pytest.mark.usefixtures("small_chunks")
CHECKS = (check_dict, check_counter, check_lock)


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
    monkeypatch: pytest.MonkeyPatch,
    record_property: Callable[[str, object], None],
) -> None:
    monkeypatch.setattr(object_file, "LOG_BYTES_MIN", 10_000)
    writes = 0
    for seed in range(100, 110):
        directory = tmp_path / str(seed)
        directory.mkdir()
        writes += kill_all(seed, 5, directory)
    record_property("writes", writes)
    assert writes > 2_000
