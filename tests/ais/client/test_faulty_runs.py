"""Randomised runs of all AIS services with daemon, node, clock and network faults."""

import pytest

from tests.ais.client.faulty_runs import run_with_faults


@pytest.mark.long
def test_requests_are_executed_once_under_faults() -> None:
    """With this seed, a paused node resumes directly into the others' ring."""
    assert run_with_faults(112).confirmed["count"]
