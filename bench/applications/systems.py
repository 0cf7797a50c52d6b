"""Starts the clusters under test on loopback, each with a worker that runs the workloads."""

import json
import os
import secrets
import socket
import statistics
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final, NamedTuple, TypeAlias

from bench.applications.workloads import MEMORY, Row
from bench.baseline import BASELINE, export_baseline
from bench.objects import LIBRARIES, SECONDS_MAX, Etcd, Programs, process, read_line
from bench.processes import cpu_seconds, resident_mb
from tests.interop.netns import Network

ROOT: Final = Path(__file__).parents[2]
MEMBER_LOG: Final = ROOT / "build" / "applications.log"
UNISONO: Final = (sys.executable, "-m", "unisono")
REDIS_PACKAGES: Final = ("redis-server", "redis-tools", "libjemalloc2", "liblzf1", "libatomic1")
CLIENT_LIBRARIES: Final = ("redis==8.2.1", "aetcd==1.0.0", "grpcio==1.86.1", "protobuf==7.37.1")

Process: TypeAlias = "subprocess.Popen[bytes]"


class Measurement(NamedTuple):
    """One run of one row."""

    figure: float
    cpu_us: float
    """The CPU time per operation, summed over all processes of the system."""


class Servers(NamedTuple):
    """Three servers, and what their clients need."""

    processes: list[Process]
    addresses: list[Any]
    """The addresses or ports that accept writes, starting with the leader's if there is one."""
    library: Path
    """The directory that holds the client library."""
    network: Network | None = None
    """The hosts of the servers, unless they share the loopback interface."""


class System(NamedTuple):
    """Three servers, and the worker that uses them. An embedded member is both."""

    worker: Process
    servers: list[Process]

    def measure(self, row: Row, seconds: float) -> Measurement:
        """Run one row."""
        pids = {each.pid for each in (self.worker, *self.servers)}
        cpu, memory = sum(map(cpu_seconds, pids)), resident_mb(self.servers[0].pid)
        assert self.worker.stdin is not None
        self.worker.stdin.write(json.dumps([row.name, seconds]).encode() + b"\n")
        self.worker.stdin.flush()
        figure, operations = json.loads(read_line(self.worker))
        if row is MEMORY:
            figure = (resident_mb(self.servers[0].pid) - memory) * 1e6 / operations
        return Measurement(figure, (sum(map(cpu_seconds, pids)) - cpu) * 1e6 / operations)


def measure_row(row: Row, systems: dict[str, System], seconds: float, repeats: int) -> Any:
    """Measure the systems alternately, and return their median figures and CPU times."""
    names = [name for name in systems if not (row.relative_to and name == BASELINE)]
    runs: dict[str, list[Measurement]] = {name: [] for name in names}
    for _ in range(repeats if row.is_repeated else 1):
        for name in names:
            runs[name].append(systems[name].measure(row, seconds))
        names.reverse()
    figures, cpu_us = {}, {}
    for name, samples in runs.items():
        figures[name] = round(statistics.median(each.figure for each in samples), 1)
        cpu_us[name] = round(statistics.median(each.cpu_us for each in samples), 1)
        figure = f"{figures[name]:,.0f} {row.unit}"
        print(f"{row.name:34} {name:21} {figure:>12} {cpu_us[name]:9} µs CPU", file=sys.stderr)
    return {"unit": row.unit, "figures": figures, "cpu_us": cpu_us}


class Lab:
    """Starts systems that run until `stack` is closed."""

    def __init__(self, stack: ExitStack, directory: Path, *, is_durable: bool) -> None:
        self._stack = stack
        self._directory = directory
        self._is_durable = is_durable
        self._data = directory
        """The parent of the members' data directories."""
        if not is_durable:
            self._data = Path(stack.enter_context(TemporaryDirectory(dir="/dev/shm")))
        self._key = directory / "key"
        self._key.touch(0o600)
        self._key.write_bytes(secrets.token_bytes(256))

    def _start(
        self, command: list[Any], *paths: Path, errors: int | None = None, **variables: str
    ) -> Process:
        search_path = os.pathsep.join(map(str, (*paths, ROOT)))
        environment = {**os.environ, "PYTHONPATH": search_path, **variables}
        return self._stack.enter_context(process(command, environment, errors))

    def _start_worker(self, module: str, function: str, path: Path, **options: Any) -> Process:
        arguments = [module, function, json.dumps(options, default=str)]
        command = [sys.executable, "-P", "-m", "bench.applications.worker", *arguments]
        return self._start(command, path, path.parent)

    def _connect(self, module: str, servers: Servers, **options: Any) -> System:
        worker = self._start_worker(module, "client", servers.library, **options)
        read_line(worker)
        return System(worker, servers.processes)

    def web_worker(self, product: str, servers: Servers, number: int) -> Process:
        """Start a blocking worker. Consecutive numbers prefer the servers' addresses in turn."""
        first = number % len(servers.addresses)
        addresses = servers.addresses[first:] + servers.addresses[:first]
        command = [sys.executable, "-m", "bench.applications.sessions", product, *addresses]
        worker = self._start(_on_host(servers.network, first, command), servers.library)
        read_line(worker)
        return worker

    # -- Unisono -----------------------------------------------------------------------------------

    def baseline(self) -> System:
        """Start three embedded members of the commit `BASELINE`, with that commit's workloads."""
        export_baseline(self._directory)
        return self._embedded(self._directory / "src")

    def embedded(self) -> System:
        """Start three embedded members of the working tree."""
        return self._embedded(ROOT / "src")

    def _embedded(self, source: Path) -> System:
        peers, members = _free_addresses(), []
        for peer in peers:
            options: dict[str, Any] = {"listen": peer, "peers": peers, "key_file": self._key}
            options["data_dir"] = self._data / peer
            members.append(self._start_worker("unisono_store", "member", source, **options))
        for member in members:
            read_line(member)
        return System(members[0], members)

    def members(self, *, tls: bool, network: Network | None = None) -> Servers:
        """Start three standalone members, on the hosts of `network` if one is given."""
        peers, members = _free_addresses(), []
        if network:
            peers = [f"{network.addresses(n)[0]}:7001" for n in network.numbers]
        served = _free_addresses() if tls else [f"unix:{self._directory}/{n}.sock" for n in "abc"]
        MEMBER_LOG.parent.mkdir(exist_ok=True)
        log = self._stack.enter_context(MEMBER_LOG.open("a"))
        cluster = ["--name", "applications", "--key-file", self._key]
        for index, (peer, address) in enumerate(zip(peers, served, strict=True)):
            command = [*UNISONO, "member", *cluster, "--listen", peer, "--peers", *peers]
            command += ["--serve", address]
            command += ["--data-dir", self._data / peer]
            command = _on_host(network, index, command)
            members.append(self._start(command, ROOT / "src", errors=log.fileno()))
        return Servers(members, served, ROOT / "src", network)

    def client(self, *, tls: bool) -> System:
        """Start three standalone members and a client of the first one."""
        members = self.members(tls=tls)
        served = members.addresses
        options: dict[str, Any] = {"url": "tls://" * tls + served[0], "timeout": SECONDS_MAX}
        if tls:
            options["credentials"] = file = self._directory / f"{served[0]}.pem"
            command = [*UNISONO, "auth", "credentials", "bench"]
            command += ["--key-file", self._key, "--output", file]
            subprocess.run([*map(str, command)], check=True, stdout=subprocess.DEVNULL)
        return self._connect("unisono_store", members, **options)

    # -- other products ----------------------------------------------------------------------------

    def etcd(self, programs: Programs) -> System:
        """Start three etcd members and a client of the leader."""
        servers = self.etcd_servers(programs)
        return self._connect("etcd_store", servers, port=servers.addresses[0])

    def etcd_servers(self, programs: Programs) -> Servers:
        """Start three etcd members."""
        etcd = Etcd(programs, self._directory, self._stack, fsync=self._is_durable)
        urls = sorted(etcd.clients, key=lambda url: url != etcd.leader)
        members = [etcd.members[etcd.clients.index(url)] for url in urls]
        return Servers(members, [*map(_port, urls)], client_libraries(programs))

    def redis(self, programs: Programs) -> System:
        """Start a Redis primary with two replicas, and a client of the primary."""
        servers = self.redis_servers(programs)
        return self._connect("redis_store", servers, port=servers.addresses[0])

    def redis_servers(self, programs: Programs) -> Servers:
        """Start a Redis primary with two replicas."""
        ports, servers = [*map(_port, _free_addresses())], []
        for port in ports:
            directory = self._directory / f"redis-{port}"
            directory.mkdir()
            command = [_redis_server(programs), "--bind", "127.0.0.1", "--port", port, "--save", ""]
            command += ["--dir", directory, "--logfile", "log", "--repl-diskless-sync-delay", 0]
            command += ["--appendonly", "yes", "--appendfsync", "always"] * self._is_durable
            command += ["--replicaof", "127.0.0.1", ports[0]] * (port != ports[0])
            libraries = str(programs.directory / LIBRARIES)
            servers.append(self._start(command, LD_LIBRARY_PATH=libraries))
            _wait_for_port(port)
        return Servers(servers, ports[:1], client_libraries(programs))


def _on_host(network: Network | None, index: int, command: list[Any]) -> list[Any]:
    return network.host(index + 1).command(*map(str, command)) if network else command


def _redis_server(programs: Programs) -> Path:
    server = programs.directory / "usr/bin/redis-server"
    if not server.exists():
        programs.unpack(REDIS_PACKAGES)
    return server


def client_libraries(programs: Programs) -> Path:
    """Return the directory with the other products' clients, which are downloaded on first use."""
    directory = programs.directory / "-".join(CLIENT_LIBRARIES)
    if not directory.exists():
        install = [sys.executable, "-m", "pip", "install", "-q", "--target", str(directory)]
        subprocess.run([*install, *CLIENT_LIBRARIES], check=True)
    return directory


def _free_addresses() -> list[str]:
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(3)]
        return [f"127.0.0.1:{each.getsockname()[1]}" for each in sockets]


def _port(address: str) -> int:
    return int(address.rpartition(":")[2])


def _wait_for_port(port: int) -> None:
    end = time.monotonic() + SECONDS_MAX
    while time.monotonic() < end:
        with suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", port)):
            return
        time.sleep(0.05)
    raise SystemExit(f"bench: nothing listens on port {port} after {SECONDS_MAX} s")
