"""All AIS services while daemons, machines, clocks and the network fail, seed by seed."""

from collections.abc import Callable

import pytest

from tests.ais.client.faulty_runs import run_with_faults
from tests.support.seeds import five_thousand_seeds


def test_programs_when_anything_fails_then_each_request_is_done_once() -> None:
    """In this run a node stands still, and comes straight into the ring of the others."""
    assert run_with_faults(112).certain["count"]


@pytest.mark.long
def test_programs_when_anything_fails_often_then_each_request_is_done_once() -> None:
    for seed in range(3, 13):
        run_with_faults(seed)


@five_thousand_seeds
def test_programs_when_anything_fails_in_thousands_of_runs_then_each_request_is_done_once(
    seeds: range, record_property: Callable[[str, object], None]
) -> None:
    record_property("seeds", len(seeds))
    for seed in seeds:
        try:
            run_with_faults(seed)
        except BaseException as reason:
            reason.add_note(f"run_with_faults({seed})")
            raise
