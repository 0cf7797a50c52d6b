"""Tests that processes which reuse the PIDs of a daemon's relatives do not affect it (BB2)."""

from typing import Any

import pytest

from tests.system.life.pid_reuse import reuse_pids
from tests.system.life.sandbox import PIDS_MIN, run_in_sandbox

pytestmark = pytest.mark.root


def _check(results: dict[str, Any], forks: int) -> None:
    visits = results["probes"]
    # The daemon's new dumper may take a PID just before the probe does.
    assert visits.pop("reused") >= results["probe count"] - 2
    assert visits == {
        "-v by 0: 0": forks // 8,
        "-v by 65534: 0": forks // 8,
        "-t by 0: 0": forks // 8,
        "-t by 65534: 1": forks // 8,  # This user could not start the daemon.
        "-f by 0: 18": forks // 8,
        "-f by 65534: 17": forks // 8,
        "start by 0: 18": forks // 8,
        "start by 65534: 17": forks // 8,
        "exec: 0": (results["probe count"] - forks) // 2,
        "exec: 1": (results["probe count"] - forks) // 2,
    }
    assert results["alive"]
    assert (results["client"], results["missed"], results["end"], results["again"]) == (0, 0, 0, 0)
    assert results["messages"] > results["probe count"], "the client stalled"
    assert results["files"] == []
    dump = results["dump"]
    assert (dump["status"], dump["damage"], dump["in order"], dump["pid matches"]) == (
        0,
        [],
        True,
        True,
    )
    assert dump["records"] > 100


@pytest.mark.parametrize("forks", [160, pytest.param(800, marks=pytest.mark.slow)])
def test_bb2_pid_reuse_does_not_affect_daemon(forks: int) -> None:
    _check(run_in_sandbox(reuse_pids, forks, forks // 40, pids=PIDS_MIN), forks)


@pytest.mark.slow
@pytest.mark.timeout(1500)
def test_bb2_thousands_of_pid_reuses_do_not_affect_daemon() -> None:
    _check(run_in_sandbox(reuse_pids, 16_000, 200, pids=PIDS_MIN, seconds=1400), 16_000)
