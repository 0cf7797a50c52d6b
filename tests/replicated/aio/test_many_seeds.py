"""The long forms of the tests of replicated objects."""

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.replicated.aio.test_linearizability import check_counter, check_dict, check_lock
from tests.replicated.aio.test_survival import kill_all, kill_minorities
from tests.support.seeds import five_thousand_seeds
from unisono.replicated._aio import object_file

pytestmark = pytest.mark.usefixtures("copies_in_pieces")
CHECKS = (check_dict, check_counter, check_lock)


@five_thousand_seeds
def test_objects_when_thousands_of_seeds_are_run_then_each_is_linearizable(
    seeds: range, record_property: Callable[[str, object], None]
) -> None:
    """The types by turns."""
    record_property("seeds", len(seeds))
    record_property("calls", sum(CHECKS[seed % len(CHECKS)](seed) for seed in seeds))


@pytest.mark.slow
@pytest.mark.timeout(3_600)
def test_writes_when_minorities_are_killed_200_times_then_all_that_was_confirmed_stays(
    record_property: Callable[[str, object], None],
) -> None:
    writes = sum(kill_minorities(seed, rounds=10) for seed in range(100, 120))
    record_property("writes", writes)
    assert writes > 5_000


@pytest.mark.slow
@pytest.mark.timeout(3_600)
def test_writes_when_all_lose_power_50_times_then_their_files_have_all_that_was_confirmed(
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
