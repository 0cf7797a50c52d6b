"""The table "fleet": blocking web workers with sessions on three servers."""

import json
import statistics
import sys
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import chain
from threading import Timer
from typing import Any, Final

from bench.applications import report
from bench.applications.systems import Launcher, Plan, Servers, open_launcher, read_line
from bench.pairs import alternate
from tests.rigs.processes.programs import Process
from tests.rigs.processes.usage import busy_seconds, cpu_seconds, list_children
from unisono import blocking

WORKERS: Final = 12
STOP_AFTER_SECONDS: Final = 1.0


def call(workers: Sequence[Process], requests: Iterable[Sequence[object]]) -> list[Any]:
    """Let the workers execute one request each, concurrently, and return the results."""
    for worker, request in zip(workers, requests, strict=True):
        assert worker.stdin is not None
        worker.stdin.write(json.dumps(request).encode() + b"\n")
        worker.stdin.flush()
    return [json.loads(read_line(worker)) for worker in workers]


class Fleet:
    """The workers of one product, connected to servers that hold all the sessions."""

    def __init__(self, launcher: Launcher, product: str, servers: Servers, sessions: int) -> None:
        self._shares = WORKERS, sessions
        self._product = product
        self._servers = servers
        (filler,) = launcher.web_workers(product, servers, 1)
        call([filler], [["fill", sessions]])
        filler.communicate()
        self._workers = launcher.web_workers(product, servers, WORKERS)
        call(self._workers, [["open"]] * WORKERS)

    def measure(self, seconds: float, count: int, reads: int = 1) -> dict[str, float]:
        """Let `count` workers serve requests, and return the figure for each row."""
        workers = self._workers[:count]
        roles = workers, self._servers.processes
        before, busy = [*map(_read_cpu, roles)], busy_seconds()
        start = time.perf_counter()
        requests = [["serve", n, *self._shares, seconds, reads] for n in range(count)]
        times = sorted(chain(*call(workers, requests)))
        elapsed = time.perf_counter() - start
        worker_cpu, server_cpu = (
            sum(used - old.get(pid, 0) for pid, used in _read_cpu(role).items())
            for role, old in zip(roles, before, strict=True)
        )
        others = max(0, busy_seconds() - busy - worker_cpu - server_cpu) / elapsed
        progress = f"{self._product:15} {count:2} workers {len(times) / elapsed:7,.0f} requests/s"
        print(f"{progress}, the kernel and others used {others:.2f} cores", file=sys.stderr)
        return {
            report.RATE: len(times) / elapsed,
            report.P99: times[len(times) * 99 // 100] * 1e6,
            report.SERVER_CPU: server_cpu / len(times) * 1e6,
            report.WORKER_CPU: worker_cpu / len(times) * 1e6,
            report.ALONE: statistics.median(times) * 1e6,
        }

    def stop_primary(self) -> None:
        """Stop Unisono's primary while each worker holds a lock that it must not lose."""
        Timer(STOP_AFTER_SECONDS, _find_primary(self._servers).terminate).start()
        seconds = 3 * STOP_AFTER_SECONDS
        requests = [["serve_with_lock", n, *self._shares, seconds] for n in range(WORKERS)]
        longest = max(chain(*call(self._workers, requests)))
        print(f"longest request while the primary stops: {longest * 1e3:.0f} ms", file=sys.stderr)

    def verify(self) -> None:
        """Let each worker read back every session that its neighbour has changed."""
        first, *rest = call(self._workers, [["written"]] * WORKERS)
        call(self._workers, [["verify", versions] for versions in (*rest, first)])


def _read_cpu(processes: Iterable[Process]) -> dict[int, float]:
    """Return the CPU seconds of the processes and of their children, which do PostgreSQL's work."""
    seconds = {}
    for process in processes:
        for pid in process.pid, *list_children(process.pid):
            with suppress(OSError):  # a child may have exited
                seconds[pid] = cpu_seconds(pid)
    return seconds


def _find_primary(members: Servers) -> Process:
    for process, address in zip(members.processes, members.addresses, strict=True):
        with blocking.connect(address) as cluster:
            status = cluster.admin.store_status()
        if (status.member, status.primary) in [(each.id, each.name) for each in status.members]:
            return process
    raise SystemExit("bench: no member is the primary")


def _compare(fleets: dict[str, Fleet], plan: Plan) -> report.Results:
    """Measure all workers and then one alone, in paired rounds."""
    busy = alternate(fleets, lambda each: each.measure(plan.seconds, WORKERS), plan.rounds)
    alone = alternate(fleets, lambda each: each.measure(plan.seconds / 4, 1), plan.rounds)
    return {
        row: report.collect(
            "/s" if row == report.RATE else "µs",
            {name: [run[row] for run in runs[name]] for name in fleets},
        )
        for runs, rows in ((busy, (report.RATE, *report.DETAILS)), (alone, (report.ALONE,)))
        for row in rows
    }


def measure(plan: Plan) -> report.Results:
    """Compare the products, and check their data."""
    with open_launcher(plan) as launcher, open_launcher(plan) as second:
        servers = {
            report.CURRENT: launcher.members(tls=False),
            report.LEASED: second.members(tls=False),
            report.POSTGRES: launcher.postgres_servers(plan.programs),
            report.ETCD: launcher.etcd_servers(plan.programs),
            report.REDIS: launcher.redis_servers(plan.programs),
            report.DEFAULT_REDIS: launcher.redis_servers(plan.programs, durable=False),
        }
        fleets = {name: Fleet(launcher, name, servers[name], plan.sessions) for name in servers}
        results = _compare(fleets, plan)
        fleets[report.CURRENT].stop_primary()
        for fleet in fleets.values():
            fleet.verify()
    return results


def measure_beside(plan: Plan, commit: str) -> report.Results:
    """Compare the working tree with `commit`."""
    with open_launcher(plan) as current, open_launcher(plan, commit) as earlier:
        fleets = {
            name: Fleet(launcher, report.CURRENT, launcher.members(tls=False), plan.sessions)
            for name, launcher in {report.CURRENT: current, commit: earlier}.items()
        }
        return _compare(fleets, plan)
