"""The table "fleet": blocking web workers that keep their sessions on three durable servers."""

import json
import statistics
import subprocess
import sys
import time
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from itertools import chain
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Timer
from typing import Any, Final

from bench.applications import report
from bench.applications.systems import Lab, Process, Servers
from bench.objects import Programs, read_line
from bench.processes import busy_seconds, cpu_seconds, resident_mb

WORKERS: Final = 12
SESSIONS: Final = 200_000
DATA: Final = Path("/var/tmp")  # noqa: S108  # unlike /tmp, it is normally on a disk
PAUSE: Final = "longest request while a server stops"
STOP_AFTER_SECONDS: Final = 1.0
UNITS: Final = {
    "requests": "/s",
    "median latency": "µs",
    "99th percentile of the latency": "µs",
    "CPU time per request, all processes": "µs",
    "memory of a worker": "MB",
    "time until a worker's first read": "ms",
}


def call(workers: Sequence[Process], requests: Iterable[Sequence[object]]) -> list[Any]:
    """Let the workers execute one request each, concurrently, and return the results."""
    for worker, request in zip(workers, requests, strict=True):
        assert worker.stdin is not None
        worker.stdin.write(json.dumps(request).encode() + b"\n")
        worker.stdin.flush()
    return [json.loads(read_line(worker)) for worker in workers]


def fill(lab: Lab, servers: dict[str, Servers]) -> None:
    """Create the sessions in each product."""
    print(f"storing {SESSIONS:,} sessions in each system", file=sys.stderr)
    workers = [lab.web_worker(name, each, 0) for name, each in servers.items()]
    call(workers, [["fill", SESSIONS]] * len(workers))
    for worker in workers:
        worker.communicate()


class Fleet:
    """The workers of one product, connected to servers that hold all the sessions."""

    def __init__(self, lab: Lab, product: str, servers: Servers) -> None:
        self._product = product
        self._servers = servers
        self._workers = [lab.web_worker(product, servers, n) for n in range(WORKERS)]
        self._pids = [each.pid for each in (*self._workers, *servers.processes)]
        self._open_seconds = max(call(self._workers, [["open"]] * WORKERS))

    def measure(self, seconds: float) -> list[float]:
        """Serve requests, and return a figure for each row of `UNITS`."""
        cpu, busy = sum(map(cpu_seconds, self._pids)), busy_seconds()
        start = time.perf_counter()
        requests = [["serve", n, WORKERS, SESSIONS, seconds] for n in range(WORKERS)]
        times = sorted(chain(*call(self._workers, requests)))
        elapsed = time.perf_counter() - start
        cpu = sum(map(cpu_seconds, self._pids)) - cpu
        rate, others = len(times) / elapsed, max(0, busy_seconds() - busy - cpu) / elapsed
        progress = f"{self._product:8} {rate:7,.0f} requests/s"
        print(f"{progress}, the kernel and others used {others:.2f} cores", file=sys.stderr)
        return [
            rate,
            statistics.median(times) * 1e6,
            times[len(times) * 99 // 100] * 1e6,
            cpu / len(times) * 1e6,
            max(resident_mb(worker.pid) for worker in self._workers),
            self._open_seconds * 1e3,
        ]

    def measure_pause(self) -> float:
        """Stop a server other than etcd's leader, and return the longest request in ms."""
        Timer(STOP_AFTER_SECONDS, self._servers.processes[-1].terminate).start()
        seconds = 3 * STOP_AFTER_SECONDS
        requests = [["serve_with_lock", n, WORKERS, SESSIONS, seconds] for n in range(WORKERS)]
        return round(max(chain(*call(self._workers, requests))) * 1e3, 1)

    def verify(self) -> None:
        """Let each worker read back every session that its neighbour has changed."""
        first, *rest = call(self._workers, [["written"]] * WORKERS)
        call(self._workers, [["verify", versions] for versions in (*rest, first)])


def measure(programs: Programs, data: Path, seconds: float, repeats: int) -> report.Results:
    """Measure the products alternately, check their data, and return the median figures."""
    with TemporaryDirectory(dir=data) as directory, ExitStack() as stack:
        if subprocess.check_output(["stat", "-f", "-c", "%T", directory]).strip() == b"tmpfs":
            raise SystemExit(f"bench: {data} is in memory: pass --data with a directory on a disk")
        lab = Lab(stack, Path(directory), is_durable=True)
        servers = {
            report.CURRENT: lab.members(tls=False),
            "etcd": lab.etcd_servers(programs),
            "Redis": lab.redis_servers(programs),
        }
        fill(lab, servers)
        fleets = {name: Fleet(lab, name, each) for name, each in servers.items()}
        names = [*fleets]
        runs: dict[str, list[list[float]]] = {name: [] for name in names}
        for _ in range(repeats):
            for name in names:
                runs[name].append(fleets[name].measure(seconds))
            names.reverse()
        # All of Redis's workers use the primary, which nothing would replace.
        pauses = {name: fleets[name].measure_pause() for name in (report.CURRENT, "etcd")}
        for fleet in fleets.values():
            fleet.verify()
    results: report.Results = {row: {"unit": unit, "figures": {}} for row, unit in UNITS.items()}
    for name, samples in runs.items():
        for row, *figures in zip(UNITS, *samples, strict=True):
            results[row]["figures"][name] = round(statistics.median(figures), 1)
    return results | {PAUSE: {"unit": "ms", "figures": pauses}}
