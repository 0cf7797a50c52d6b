"""Measure a daemon's idle CPU and memory usage and its start-up time.

A daemon counts as ready when it notifies its service manager (see sd_notify(3)). All rings are
sampled over the same idle period, and restarts alternate between them.
"""

import os
import socket
import statistics
import subprocess
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from tempfile import TemporaryDirectory
from typing import Final

from tests.rigs.namespaces.ring import DAEMONS, RingLab
from tests.rigs.processes.usage import cpu_seconds, resident_mb

SETTLE_SECONDS: Final = 5.0
IDLE_SECONDS: Final = 20.0
READY_SECONDS_MAX: Final = 60.0
NOTIFY_SOCKET: Final = "/run/notify"
RESTARTED: Final = 3
Metrics = dict[str, dict[str, float]]


@contextmanager
def cached_bytecode() -> Iterator[None]:
    """Let daemons started within the block use cached bytecode, as an installed package does."""
    with (
        TemporaryDirectory() as directory,
        _environment(PYTHONPYCACHEPREFIX=directory, PYTHONDONTWRITEBYTECODE=""),
    ):
        subprocess.run([DAEMONS["u"][0], "-v"], check=True, stdout=subprocess.DEVNULL)
        yield


@contextmanager
def _environment(**variables: str) -> Iterator[None]:
    before = dict(os.environ)
    os.environ.update(variables)
    try:
        yield
    finally:
        os.environ.clear()
        os.environ.update(before)


def idle(labs: Mapping[str, RingLab], starts: int) -> Metrics:
    """Print and return each engine's mean idle usage and its median over `starts` restarts."""
    time.sleep(SETTLE_SECONDS)
    before = {name: _mean_cpu_seconds(lab) for name, lab in labs.items()}
    begin = time.monotonic()
    time.sleep(IDLE_SECONDS)
    seconds = time.monotonic() - begin
    results: Metrics = {
        "processor time idle, % of a core": {
            name: (_mean_cpu_seconds(lab) - before[name]) / seconds * 100
            for name, lab in labs.items()
        },
        "resident memory idle, MB": {
            name: statistics.mean(resident_mb(daemon.pid) for daemon in lab.daemons.values())
            for name, lab in labs.items()
        },
    }
    runs: dict[str, list[tuple[float, float]]] = {name: [] for name in labs}
    for _ in range(starts):
        for name, lab in labs.items():
            runs[name].append(_restart(lab))
    for index, row in enumerate(("ready after, ms", "processor time until ready, ms")):
        results[row] = {
            name: statistics.median(run[index] for run in samples) * 1000
            for name, samples in runs.items()
        }
    for row, cells in results.items():
        print(_format_row(row, cells), flush=True)
    return {row: {k: round(v, 3) for k, v in cells.items()} for row, cells in results.items()}


def _mean_cpu_seconds(lab: RingLab) -> float:
    return statistics.mean(cpu_seconds(daemon.pid) for daemon in lab.daemons.values())


def _restart(lab: RingLab) -> tuple[float, float]:
    """Restart one daemon and return the wall-clock and CPU seconds until it is ready."""
    lab.stop(RESTARTED)
    time.sleep(1)  # Let the other nodes form a ring without it.
    path = lab.network.host(RESTARTED).path(NOTIFY_SOCKET)
    path.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(path))
        manager.settimeout(READY_SECONDS_MAX)
        begin = time.monotonic()
        with _environment(NOTIFY_SOCKET=NOTIFY_SOCKET):
            lab.start(RESTARTED, client=False)
        while b"READY=1" not in manager.recv(4096):
            pass
        return time.monotonic() - begin, cpu_seconds(lab.daemons[RESTARTED].pid)


def _format_row(row: str, cells: Mapping[str, float]) -> str:
    base = next(iter(cells.values()))
    parts = [f"{name} {value:,.2f} ({value / base:.2f}x)" for name, value in cells.items()]
    return f"{row:34}" + "  ".join(f"{part:>28}" for part in parts)
