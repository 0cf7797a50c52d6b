"""The tables "fleet" and "sweep": blocking web workers with sessions on three durable servers."""

import json
import statistics
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import chain
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Timer
from typing import Any, Final, NamedTuple

from bench.applications import report
from bench.applications.systems import Lab, Process, Servers
from bench.objects import Programs, read_line
from bench.processes import busy_seconds, cpu_seconds, resident_mb

WORKERS: Final = 12
SWEEP_WORKERS: Final = (1, 2, 4, 8, 16, 32, 64)
SESSIONS: Final = 200_000
DATA: Final = Path("/var/tmp")  # noqa: S108  # unlike /tmp, it is normally on a disk
PAUSE: Final = "longest request while a server stops"
STOP_AFTER_SECONDS: Final = 1.0
RATE: Final = "requests"
MEDIAN: Final = "median latency"
P99: Final = "99th percentile of the latency"
UNITS: Final = {
    RATE: "/s",
    MEDIAN: "µs",
    P99: "µs",
    "CPU time per request, all processes": "µs",
    "memory of a worker": "MB",
    "time until a worker's first read": "ms",
}


class Plan(NamedTuple):
    """The options of a table whose servers are durable."""

    programs: Programs
    data: Path
    sessions: int
    seconds: float
    repeats: int


def call(workers: Sequence[Process], requests: Iterable[Sequence[object]]) -> list[Any]:
    """Let the workers execute one request each, concurrently, and return the results."""
    for worker, request in zip(workers, requests, strict=True):
        assert worker.stdin is not None
        worker.stdin.write(json.dumps(request).encode() + b"\n")
        worker.stdin.flush()
    return [json.loads(read_line(worker)) for worker in workers]


def fill(lab: Lab, servers: dict[str, Servers], sessions: int) -> None:
    """Create the sessions in each product."""
    print(f"storing {sessions:,} sessions in each system", file=sys.stderr)
    workers = [lab.web_worker(name, each, 0) for name, each in servers.items()]
    call(workers, [["fill", sessions]] * len(workers))
    for worker in workers:
        worker.communicate()


class Fleet:
    """The workers of one product, connected to servers that hold all the sessions."""

    def __init__(
        self, lab: Lab, product: str, servers: Servers, workers: int, sessions: int
    ) -> None:
        self._shares = workers, sessions
        self._product = product
        self._servers = servers
        self._workers = [lab.web_worker(product, servers, n) for n in range(workers)]
        self._pids = [each.pid for each in (*self._workers, *servers.processes)]
        self._open_seconds = max(call(self._workers, [["open"]] * workers))

    def measure(self, seconds: float, active: Sequence[int]) -> list[float]:
        """Let the `active` workers serve requests, and return a figure for each row of `UNITS`."""
        cpu, busy = sum(map(cpu_seconds, self._pids)), busy_seconds()
        start = time.perf_counter()
        requests = [["serve", n, *self._shares, seconds] for n in active]
        times = sorted(chain(*call([self._workers[n] for n in active], requests)))
        elapsed = time.perf_counter() - start
        cpu = sum(map(cpu_seconds, self._pids)) - cpu
        rate, others = len(times) / elapsed, max(0, busy_seconds() - busy - cpu) / elapsed
        progress = f"{self._product:8} {len(active):2} workers {rate:7,.0f} requests/s"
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
        requests = [
            ["serve_with_lock", n, *self._shares, seconds] for n in range(len(self._workers))
        ]
        return round(max(chain(*call(self._workers, requests))) * 1e3, 1)

    def verify(self) -> None:
        """Let each worker read back every session that its neighbour has changed."""
        first, *rest = call(self._workers, [["written"]] * len(self._workers))
        call(self._workers, [["verify", versions] for versions in (*rest, first)])

    def close(self) -> None:
        """Stop the workers."""
        for worker in self._workers:
            worker.communicate()


@contextmanager
def durable_lab(plan: Plan) -> Iterator[Lab]:
    """Provide a lab whose servers store their data on a disk."""
    with TemporaryDirectory(dir=plan.data) as directory, ExitStack() as stack:
        if subprocess.check_output(["stat", "-f", "-c", "%T", directory]).strip() == b"tmpfs":
            raise SystemExit(f"bench: {plan.data} is in memory: pass --data with a path on a disk")
        yield Lab(stack, Path(directory), is_durable=True)


def _start_servers(lab: Lab, programs: Programs) -> dict[str, Servers]:
    return {
        report.CURRENT: lab.members(tls=False),
        "etcd": lab.etcd_servers(programs),
        "Redis": lab.redis_servers(programs),
    }


def start_fleets(
    lab: Lab, servers: dict[str, Servers], workers: int, sessions: int
) -> dict[str, Fleet]:
    """Create the sessions in each product, and connect its workers."""
    fill(lab, servers, sessions)
    return {name: Fleet(lab, name, each, workers, sessions) for name, each in servers.items()}


def alternate(
    fleets: dict[str, Fleet], seconds: float, rounds: Iterable[Sequence[int]]
) -> report.Results:
    """Measure each product with the workers that each round lists, and return the medians."""
    names = [*fleets]
    runs: dict[str, list[list[float]]] = {name: [] for name in names}
    for active in rounds:
        for name in names:
            runs[name].append(fleets[name].measure(seconds, active))
        names.reverse()
    results: report.Results = {row: {"unit": unit, "figures": {}} for row, unit in UNITS.items()}
    for name, samples in runs.items():
        for row, *figures in zip(UNITS, *samples, strict=True):
            results[row]["figures"][name] = round(statistics.median(figures), 1)
    return results


def measure(plan: Plan) -> report.Results:
    """Measure the products alternately, check their data, and return the median figures."""
    with durable_lab(plan) as lab:
        fleets = start_fleets(lab, _start_servers(lab, plan.programs), WORKERS, plan.sessions)
        results = alternate(fleets, plan.seconds, [range(WORKERS)] * plan.repeats)
        # All of Redis's workers use the primary, which nothing would replace.
        pauses = {name: fleets[name].measure_pause() for name in (report.CURRENT, "etcd")}
        for fleet in fleets.values():
            fleet.verify()
    return results | {PAUSE: {"unit": "ms", "figures": pauses}}


def sweep(plan: Plan) -> report.Results:
    """Return the rate and the tail latency for each number of workers.

    The products follow one another, since all their workers together would need about 6 GB.
    """
    results: report.Results = {
        str(count): {"unit": UNITS[RATE], "figures": {}, "p99_ms": {}} for count in SWEEP_WORKERS
    }
    most = max(SWEEP_WORKERS)
    with durable_lab(plan) as lab:
        for name, servers in _start_servers(lab, plan.programs).items():
            fleets = start_fleets(lab, {name: servers}, most, plan.sessions)
            for count, result in zip(SWEEP_WORKERS, results.values(), strict=True):
                # Each round starts at the next server, so that a lone worker visits all of them.
                rounds = [[(r + n) % most for n in range(count)] for r in range(plan.repeats)]
                medians = alternate(fleets, plan.seconds, rounds)
                result["figures"] |= medians[RATE]["figures"]
                result["p99_ms"][name] = round(medians[P99]["figures"][name] / 1e3, 2)
            fleets[name].close()
    return results
