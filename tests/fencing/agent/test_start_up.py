"""Measures the agent's run time against that of an empty Python program."""

import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import pytest

from tests.fencing.agent.daemon import running_daemon

AGENT = Path(sys.executable).with_name("unisono-fence-virt")
ROUNDS = 200
RATIO_MAX = 1.5


def seconds(argv: Sequence[str]) -> float:
    """Run a program and return the elapsed time in seconds."""
    start = time.perf_counter()
    subprocess.run(argv, check=True, stdout=subprocess.DEVNULL)
    return time.perf_counter() - start


@pytest.mark.slow
def test_status_request_takes_little_longer_than_python_startup(
    tmp_path: Path, record_property: Callable[[str, object], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
    with running_daemon(tmp_path) as daemon:
        port = str(daemon.ports["sha256", "sha256"])
        request = [str(AGENT), "-k", str(daemon.key), "-I", "lo", "-p", port, "-o", "status"]
        programs = {
            "python": [sys.executable, "-I", "-c", "pass"],
            "agent": [*request, "-n", "vm1"],
        }
        times: dict[str, list[float]] = {name: [] for name in programs}
        for _ in range(ROUNDS):
            for name, argv in programs.items():
                times[name].append(seconds(argv))
    medians = {name: statistics.median(samples) for name, samples in times.items()}
    for name, median in medians.items():
        record_property(f"{name} ms", round(median * 1000, 1))
    ratio = medians["agent"] / medians["python"]
    record_property("ratio", round(ratio, 2))
    assert ratio <= RATIO_MAX, os.getloadavg()
