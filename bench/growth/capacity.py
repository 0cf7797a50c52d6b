"""The targets for a large store: the `workloads` beside Redis and release 0.3.0."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from bench.baseline import export_baseline
from bench.growth.rows import Row

RELEASE: Final = "dd8eaf24"


def _run(workload: str, commit: str = "") -> dict[str, Any]:
    """Return the figures of each phase. With `commit`, both members and clients are that old."""
    with TemporaryDirectory() as directory:
        if commit:
            export_baseline(Path(directory), commit)
        command = [sys.executable, "-m", "bench.growth.workloads", workload]
        environment = os.environ | {"PYTHONPATH": f"{directory}/src"}
        output = subprocess.check_output(command, env=environment, text=True)
    print(f"{workload} {commit}\n{output}", end="", file=sys.stderr)
    return {row["phase"]: row for row in map(json.loads, output.splitlines())}


def _compare(name: str, current: float, ratio_max: float, baseline: float, beside: str) -> Row:
    return Row(name, baseline, current, ratio_max * baseline, beside)


def measure_sessions() -> Iterator[Row]:
    """Compare the memory, the restart and the disk space of a million sessions."""
    redis, old, new = _run("redis"), _run("sessions", RELEASE), _run("sessions")
    for name, phase, key, ratio_max in (
        ("memory for a million sessions (MiB)", "fill", "memory_mib", 1.4),
        ("CPU time to restart with them (s)", "restart", "cpu_s", 2),
    ):
        yield Row(f"{name}, {RELEASE}", redis[phase][key], old[phase][key], None, "Redis")
        yield _compare(name, new[phase][key], ratio_max, redis[phase][key], "Redis")
    for phase in "restart", "restart after a crash":
        peak, running = new[phase]["peak_mib"], new["fill"]["memory_mib"]
        yield _compare(f"peak memory of a {phase} (MiB)", peak, 1.2, running, "running")
    after, before = new["clear"]["disk_mib"], old["clear"]["disk_mib"]
    yield _compare("directory after clearing them (MiB)", after, 0.1, before, RELEASE)


def measure_steps() -> Iterator[Row]:
    """Compare the longest step while keys fill the quota, are cleared and expire."""
    old, new = (
        max(row["step_ms"] for name in ("quota", "expiry") for row in _run(name, commit).values())
        for commit in (RELEASE, "")
    )
    yield _compare("longest step of the event loop (ms of CPU)", new, 0.15, old, RELEASE)


def measure_consumers() -> Iterator[Row]:
    """Compare the cost of a job beside many idle consumers with that beside few."""
    name = "CPU time per job with 300 idle consumers (ms)"
    old, new = _run("consumers", RELEASE), _run("consumers")
    yield Row(f"{name}, {RELEASE}", old["few"]["job_ms"], old["many"]["job_ms"], None, "with 3")
    yield _compare(name, new["many"]["job_ms"], 1.2, new["few"]["job_ms"], "with 3")
