"""Locks and calls that are lost when the servers are short of CPU time, beside etcd."""

import asyncio
import json
import os
import resource
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final, TypeAlias

from bench.applications.systems import client_libraries
from bench.growth.rig import CLIENT_PORT, OTHERS, PROBE_PORT, Etcd, Members, Servers
from bench.growth.rows import Row
from bench.objects import Programs, process, read_line

SECONDS: Final = 30
HOGS_PER_CORE: Final = 15
WORKERS_PER_CORE: Final = 4
CPU_LIMIT: Final = 0.1
"""The share of a core for each server, which Kubernetes calls `100m`."""
PERIOD_US: Final = 100_000
CROWD: Final = 1_000
CGROUPS: Final = Path("/sys/fs/cgroup")
UNPRIVILEGED: Final = ("setpriv", "--bounding-set=-sys_nice") if os.geteuid() == 0 else ()
"""Keeps a server from raising its priority, as a container does."""

Counters: TypeAlias = dict[str, float]


class PlainMembers(Members):
    """Members without the meter for their steps, which costs CPU time."""

    def command(self, n: int) -> list[Any]:
        command = super().command(n)
        return [sys.executable, "-m", "unisono", *command[command.index("member") :]]


class SecureEtcd(Etcd):
    """etcd with a second port, on which clients need a certificate."""

    def prepare(self) -> None:
        command = (
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=etcd "
            "-addext subjectAltName=DNS:etcd -keyout key.pem -out cert.pem"
        )
        subprocess.run(command.split(), cwd=self.directory, check=True, capture_output=True)

    def command(self, n: int) -> list[Any]:
        return [
            *super().command(n),
            f"--listen-client-urls={self.url(n)},https://{self.host(n)}:{PROBE_PORT}",
            *("--cert-file=cert.pem", "--key-file=key.pem"),
            *("--trusted-ca-file=cert.pem", "--client-cert-auth"),
        ]


class Workers:
    """Processes with `clients` TLS clients each, of which `holders` hold a lock."""

    def __init__(
        self, servers: Servers, stack: ExitStack, count: int, *, clients: int, holders: int
    ) -> None:
        product, port, environment = "unisono", CLIENT_PORT, {**os.environ}
        if isinstance(servers, Etcd):
            product, port = "etcd", PROBE_PORT
            libraries = client_libraries(Programs(OTHERS))
            environment |= {"PYTHONPATH": str(libraries), "GRPC_VERBOSITY": "NONE"}
        addresses = ",".join(f"{servers.host(n)}:{port}" for n in servers.numbers)
        program = sys.executable, "-P", Path(__file__).with_name("busy_clients.py")
        command = [*program, product, servers.directory, addresses, clients, holders]
        self._processes = [stack.enter_context(process(command, environment)) for _ in range(count)]
        for each in self._processes:
            read_line(each)

    def run(self, *request: object) -> Counters:
        """Call a method of `busy_clients.Crowd` in all processes, and return the totals so far."""
        for each in self._processes:
            assert each.stdin is not None
            each.stdin.write(json.dumps(request).encode() + b"\n")
            each.stdin.flush()
        results = [json.loads(read_line(each)) for each in self._processes]
        totals = {name: sum(each[name] for each in results) for name in results[0]}
        return totals | {"longest call": max(each["longest call"] for each in results)}


@contextmanager
def _limit_cpu(pid: int) -> Iterator[None]:
    is_v1, quota_us = (CGROUPS / "cpu").exists(), round(CPU_LIMIT * PERIOD_US)
    group = (CGROUPS / "cpu" if is_v1 else CGROUPS) / f"unisono-bench-{pid}"
    group.mkdir()
    try:
        (group / ("cpu.cfs_quota_us" if is_v1 else "cpu.max")).write_text(str(quota_us))
        (group / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        for each in (group / "cgroup.procs").read_text().split():
            (group.parent / "cgroup.procs").write_text(each)
        group.rmdir()


def _run_with_hogs(servers: Servers, stack: ExitStack) -> Counters:
    cores = len(os.sched_getaffinity(0))
    workers = Workers(servers, stack, WORKERS_PER_CORE * cores, clients=3, holders=3)
    hog = f"import signal\nsignal.alarm({2 * SECONDS})\nwhile True: pass"
    for _ in range(HOGS_PER_CORE * cores):
        stack.enter_context(process([sys.executable, "-Sc", hog]))
    return workers.run("serve", SECONDS)


def _run_with_limit(servers: Servers, stack: ExitStack) -> Counters:
    workers = Workers(servers, stack, 2, clients=25, holders=25)
    for each in servers.processes.values():
        stack.enter_context(_limit_cpu(each.pid))
    return workers.run("serve", SECONDS)


def _run_crowd(servers: Servers, stack: ExitStack) -> Counters:
    workers = Workers(servers, stack, 4, clients=CROWD // 4, holders=CROWD // 40)
    workers.run("reconnect")
    servers.processes[3].kill()
    return workers.run("reconnect")


def _compare(name: str, trial: Callable[[Servers, ExitStack], Counters]) -> list[Row]:
    async def run(product: type[Servers]) -> Counters:
        async with product(wrapper=UNPRIVILEGED) as servers:
            with ExitStack() as stack:
                return trial(servers, stack)

    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    ours, etcd = asyncio.run(run(PlainMembers)), asyncio.run(run(SecureEtcd))
    return [
        *(
            Row(f"{name}: {key}", etcd[key], ours[key], etcd[key], "etcd")
            for key in ("lost locks", "failed calls")
        ),
        Row(f"{name}: longest call (s)", etcd["longest call"], ours["longest call"], None, "etcd"),
    ]


def measure_hogs() -> list[Row]:
    """Let servers and clients compete with busy loops for every core."""
    return _compare(f"{HOGS_PER_CORE} CPU hogs per core", _run_with_hogs)


def measure_cpu_limit() -> list[Row]:
    """Saturate servers that each have a container's CPU limit. This needs root."""
    return _compare(f"limit of {CPU_LIMIT} CPUs", _run_with_limit)


def measure_reconnection() -> list[Row]:
    """Break the connections of a crowd, and do so again while a server fails."""
    return _compare(f"{CROWD:,} clients reconnect", _run_crowd)
