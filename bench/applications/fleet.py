"""The tables "fleet", "zones" and "sweep": blocking web workers with sessions on three servers."""

import json
import statistics
import sys
import time
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from itertools import chain
from pathlib import Path
from threading import Timer
from typing import Any, Final

from bench.applications import report
from bench.applications.systems import (
    Launcher,
    Plan,
    Servers,
    client_libraries,
    find_etcd,
    open_launcher,
    read_line,
)
from bench.store import clusters
from tests.rigs.processes.programs import Process
from tests.rigs.processes.usage import busy_seconds, cpu_seconds, resident_mb
from unisono import blocking

WORKERS: Final = 12
SWEEP_WORKERS: Final = (1, 4, 16, 64)
ZONE_RTT_SECONDS: Final = 0.02
PAUSE: Final = "longest request while a server stops"
STOP_AFTER_SECONDS: Final = 1.0
MEDIAN: Final = "median latency"
P99: Final = "99th percentile of the latency"
UNITS: Final = {
    report.RATE: "/s",
    MEDIAN: "µs",
    P99: "µs",
    "servers' CPU time per request": "µs",
    report.WORKER_CPU: "µs",
    "workers' share of the CPU time": "%",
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


def fill(launcher: Launcher, servers: dict[str, Servers], sessions: int) -> None:
    """Create the sessions in each product."""
    print(f"storing {sessions:,} sessions in each system", file=sys.stderr)
    workers = [launcher.web_workers(name, each, 1)[0] for name, each in servers.items()]
    call(workers, [["fill", sessions]] * len(workers))
    for worker in workers:
        worker.communicate()


class Fleet:
    """The workers of one product, connected to servers that hold all the sessions."""

    def __init__(
        self, launcher: Launcher, product: str, servers: Servers, workers: int, sessions: int
    ) -> None:
        self._shares = workers, sessions
        self._product = product
        self._servers = servers
        self._workers = launcher.web_workers(product, servers, workers)
        self._open_seconds = max(call(self._workers, [["open"]] * workers))

    def measure(self, seconds: float, active: Sequence[int]) -> list[float]:
        """Let the `active` workers serve requests, and return a figure for each row of `UNITS`."""
        workers, servers = [self._workers[n] for n in active], self._servers.processes
        worker_cpu, server_cpu, busy = _sum_cpu(workers), _sum_cpu(servers), busy_seconds()
        start = time.perf_counter()
        times = sorted(
            chain(*call(workers, [["serve", n, *self._shares, seconds] for n in active]))
        )
        elapsed = time.perf_counter() - start
        worker_cpu, server_cpu = _sum_cpu(workers) - worker_cpu, _sum_cpu(servers) - server_cpu
        cpu = worker_cpu + server_cpu
        rate, others = len(times) / elapsed, max(0, busy_seconds() - busy - cpu) / elapsed
        progress = f"{self._product:13} {len(active):2} workers {rate:7,.0f} requests/s"
        print(f"{progress}, the kernel and others used {others:.2f} cores", file=sys.stderr)
        return [
            rate,
            statistics.median(times) * 1e6,
            times[len(times) * 99 // 100] * 1e6,
            server_cpu / len(times) * 1e6,
            worker_cpu / len(times) * 1e6,
            worker_cpu / cpu * 100,
            max(resident_mb(worker.pid) for worker in self._workers),
            self._open_seconds * 1e3,
        ]

    def measure_pause(self, server: Process) -> float:
        """Stop a server, and return the longest request in ms."""
        Timer(STOP_AFTER_SECONDS, server.terminate).start()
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


def _sum_cpu(processes: Iterable[Process]) -> float:
    return sum(cpu_seconds(each.pid) for each in processes)


def _find_primary(members: Servers) -> Process:
    for process, address in zip(members.processes, members.addresses, strict=True):
        with blocking.connect(address) as cluster:
            status = cluster.admin.store_status()
        if (status.member, status.primary) in [(each.id, each.name) for each in status.members]:
            return process
    raise SystemExit("bench: no member is the primary")


def _start_servers(launcher: Launcher, programs: Path, name: str) -> Servers:
    if name in report.ETCDS:
        return launcher.etcd_servers(programs, name)
    return launcher.redis_servers(programs) if name == report.REDIS else launcher.members(tls=False)


def start_fleets(
    launcher: Launcher, servers: dict[str, Servers], workers: int, sessions: int
) -> dict[str, Fleet]:
    """Create the sessions in each product, and connect its workers."""
    fill(launcher, servers, sessions)
    return {name: Fleet(launcher, name, each, workers, sessions) for name, each in servers.items()}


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
    with open_launcher(plan) as launcher:
        servers = dict.fromkeys((report.CURRENT, report.TIED), launcher.members(tls=False))
        for name in (*report.ETCDS, report.REDIS):
            servers[name] = _start_servers(launcher, plan.programs, name)
        fleets = start_fleets(launcher, servers, WORKERS, plan.sessions)
        alternate(fleets, plan.seconds / 2, [range(WORKERS)])  # warms up
        results = alternate(fleets, plan.seconds, [range(WORKERS)] * plan.repeats)
        results[report.ALONE] = _measure_alone(fleets, plan)
        # These workers know only one server, so they could not continue without it.
        for name in (report.TIED, report.REDIS):
            fleets[name].verify()
            fleets.pop(name).close()
        victims = {report.CURRENT: _find_primary(servers[report.CURRENT])}
        victims |= {name: servers[name].processes[-1] for name in report.ETCDS}
        pauses = {name: fleet.measure_pause(victims[name]) for name, fleet in fleets.items()}
        for fleet in fleets.values():
            fleet.verify()
    return results | {PAUSE: {"unit": "ms", "figures": pauses}}


def _measure_alone(fleets: dict[str, Fleet], plan: Plan) -> dict[str, Any]:
    """Return one worker's latency at each product's leader. A tied one visits every member."""
    others, seconds = dict(fleets), plan.seconds / 4
    tied = {report.TIED: others.pop(report.TIED)}
    result = alternate(others, seconds, [[0]] * plan.repeats)[MEDIAN]
    at_each_server = [[n % WORKERS] for n in range(plan.repeats)]
    result["figures"] |= alternate(tied, seconds, at_each_server)[MEDIAN]["figures"]
    return result


def measure_zones(plan: Plan) -> report.Results:
    """Give each server and its worker a network namespace, and delay the traffic between them."""
    with ExitStack() as stack, open_launcher(plan) as launcher:
        servers = {}
        for name in report.ETCDS:
            zones = stack.enter_context(clusters.Etcd(3, plan.data))
            for n in zones.nodes:
                zones.network.add_delay_line(n)(ZONE_RTT_SECONDS / 2)
            zones.start(find_etcd(plan.programs, name))
            ports, library = [clusters.ETCD_CLIENT_PORT] * 3, client_libraries(plan.programs)
            servers[name] = Servers([*zones.servers.values()], ports, library, zones.network)
        # Unless they are tied, workers would reach the primary's Unix socket without any delay.
        servers = {report.TIED: launcher.members(tls=False, network=zones.network)} | servers
        fleets = start_fleets(launcher, servers, 3, plan.sessions // 10)
        results = alternate(fleets, plan.seconds, [range(3)] * plan.repeats)
    return {row: results[row] for row in (report.RATE, MEDIAN)}


def sweep(plan: Plan) -> report.Results:
    """Return the rate and the tail latency for each number of workers.

    The products follow one another, since all their workers together would need about 6 GB.
    """
    results: report.Results = {
        str(count): {"unit": UNITS[report.RATE], "figures": {}, "p99_ms": {}}
        for count in SWEEP_WORKERS
    }
    most = max(SWEEP_WORKERS)
    for name in (report.CURRENT, report.ETCD, report.REDIS):
        with open_launcher(plan) as launcher:
            servers = {name: _start_servers(launcher, plan.programs, name)}
            fleets = start_fleets(launcher, servers, most, plan.sessions)
            fleets[name].measure(2 * plan.seconds, range(most))  # warms up
            for count, result in zip(SWEEP_WORKERS, results.values(), strict=True):
                # Each round starts at the next server, so that a lone worker visits all of them.
                rounds = [[(r + n) % most for n in range(count)] for r in range(plan.repeats)]
                medians = alternate(fleets, plan.seconds, rounds)
                result["figures"] |= medians[report.RATE]["figures"]
                result["p99_ms"][name] = round(medians[P99]["figures"][name] / 1e3, 2)
    return results
