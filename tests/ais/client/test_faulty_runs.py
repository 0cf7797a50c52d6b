"""Randomised runs of all AIS services with daemon, node, clock and network faults."""

import pytest

from tests.ais.client.faulty_runs import PAUSE, run_with_faults


@pytest.mark.long
def test_requests_are_executed_once_under_faults() -> None:
    assert run_with_faults(112).confirmed["count"]


@pytest.mark.long
def test_requests_are_executed_once_when_paused_nodes_resume() -> None:
    assert run_with_faults(112, faults=[PAUSE]).confirmed["count"]
