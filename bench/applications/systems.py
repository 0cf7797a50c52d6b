"""Starts the clusters under test on loopback, each with a worker that runs the workloads."""

import json
import os
import re
import secrets
import socket
import statistics
import subprocess
import sys
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import cycle
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final, NamedTuple

from bench.applications import postgres, report
from bench.applications.workloads import MEMORY, Row
from bench.baseline import export_baseline
from bench.pairs import alternate
from bench.results import ROOT, first_output_line
from tests.rigs.processes.downloads import find_redis
from tests.rigs.processes.members import PEER_PORT
from tests.rigs.processes.programs import Process, free_ports, running, wait_until
from tests.rigs.processes.usage import cpu_seconds, resident_mb
from unisono.cli.demo.local_cluster import end_lock_delay, free_network
from unisono.store.wire.addresses import OWNER_SOCKET

MEMBER_LOG: Final = ROOT / "build" / "applications.log"
DATA: Final = Path("/var/tmp")  # noqa: S108  # unlike /tmp, it is normally on a disk
ETCD_SERIES: Final = "3.5"
ETCD_PORTS: Final = range(23795, 23798)
DEBIAN_SUITES: Final = ("bookworm", "trixie", "sid")
DEBIAN_KEYS: Final = "/usr/share/keyrings/debian-archive-keyring.gpg"
UNISONO: Final = (sys.executable, "-m", "unisono")
SECONDS_MAX: Final = 30.0
CLIENT_LIBRARIES: Final = (
    *("redis==8.2.1", "aetcd==1.0.0", "grpcio==1.86.1", "protobuf==7.37.1"),
    *("psycopg==3.3.11", "psycopg-binary==3.3.11"),
)


class Plan(NamedTuple):
    """The options of a table."""

    programs: Path
    """The directory for downloads."""
    data: Path
    sessions: int
    seconds: float
    rounds: int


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
    credentials: Path | None = None
    """What Unisono's web workers need for TLS."""


class System(NamedTuple):
    """Three servers, and the workers that take turns using them. An embedded member is both."""

    workers: list[Process]
    servers: list[Process]

    def measure(self, row: Row, seconds: float, turn: int = 0) -> Measurement:
        """Run one row."""
        worker = self.workers[turn % len(self.workers)]
        pids = {each.pid for each in (worker, *self.servers)}
        cpu, memory = sum(map(cpu_seconds, pids)), resident_mb(self.servers[0].pid)
        assert worker.stdin is not None
        worker.stdin.write(json.dumps([row.name, seconds]).encode() + b"\n")
        worker.stdin.flush()
        figure, operations = json.loads(read_line(worker))
        if row is MEMORY:
            figure = (resident_mb(self.servers[0].pid) - memory) * 1e6 / operations
        return Measurement(figure, (sum(map(cpu_seconds, pids)) - cpu) * 1e6 / operations)


def measure_row(row: Row, systems: dict[str, System], plan: Plan) -> dict[str, Any]:
    """Measure the systems in paired rounds, and return a row of `report.Results`."""
    turns = {name: (each, cycle(range(len(each.workers)))) for name, each in systems.items()}
    runs = alternate(
        turns,
        lambda each: each[0].measure(row, plan.seconds, next(each[1])),
        plan.rounds if row.is_repeated else 1,
        warm_up=row.is_repeated,
    )
    for name, samples in runs.items():
        figure = report.format_figure([each.figure for each in samples], row.unit)
        cpu_us = statistics.median(each.cpu_us for each in samples)
        print(f"{row.name:34} {name:21} {figure:>12} {cpu_us:9.1f} µs CPU", file=sys.stderr)
    return report.collect(row.unit, {name: [each.figure for each in runs[name]] for name in runs})


class Launcher:
    """Starts systems that run until `stack` is closed."""

    def __init__(self, stack: ExitStack, directory: Path, source: Path = ROOT / "src") -> None:
        self._stack = stack
        self._directory = directory
        self._source = source
        self._key = directory / "key"
        self._key.touch(0o600)
        self._key.write_bytes(secrets.token_bytes(256))

    def _start(
        self,
        command: list[Any],
        *paths: Path,
        errors: int | None = None,
        credentials: Path | None = None,
    ) -> Process:
        search_path = os.pathsep.join(map(str, (*paths, ROOT)))
        variables, pipe = {"PYTHONPATH": search_path}, subprocess.PIPE
        if credentials:
            variables["UNISONO_CREDENTIALS"] = str(credentials)
        program = running(*command, variables=variables, stdin=pipe, stdout=pipe, stderr=errors)
        return self._stack.enter_context(program)

    def _start_worker(self, module: str, function: str, path: Path, **options: Any) -> Process:
        arguments = [module, function, json.dumps(options, default=str)]
        command = [sys.executable, "-P", "-m", "bench.applications.worker", *arguments]
        return self._start(command, path)

    def _connect(self, module: str, servers: Servers, **options: Any) -> System:
        worker = self._start_worker(module, "client", servers.library, **options)
        read_line(worker)
        return System([worker], servers.processes)

    def web_workers(self, product: str, servers: Servers, count: int) -> list[Process]:
        """Start blocking workers, which prefer the servers' addresses in turn."""
        workers = []
        for number in range(count):
            first = number % len(servers.addresses)
            addresses = servers.addresses[first:] + servers.addresses[:first]
            command = [sys.executable, "-m", "bench.applications.sessions", product, *addresses]
            workers.append(self._start(command, servers.library, credentials=servers.credentials))
        for worker in workers:
            read_line(worker)
        return workers

    # -- Unisono -----------------------------------------------------------------------------------

    def embedded(self) -> System:
        """Start three embedded members."""
        peers, members = _free_addresses(), []
        for peer in peers:
            options: dict[str, Any] = {"listen": peer, "peers": peers, "key_file": self._key}
            options["data_dir"] = self._directory / peer
            members.append(self._start_worker("unisono_store", "member", self._source, **options))
        for member in members:
            read_line(member)
        return System(members, members)

    def members(self, *, tls: bool) -> Servers:
        """Start three standalone members."""
        peers, members = _free_addresses(), []
        served = _free_addresses() if tls else [f"unix:{self._directory}/{n}.sock" for n in "abc"]
        MEMBER_LOG.parent.mkdir(exist_ok=True)
        log = self._stack.enter_context(MEMBER_LOG.open("a"))
        cluster = ["--name", "applications", "--key-file", self._key]
        for peer, address in zip(peers, served, strict=True):
            command = [*UNISONO, "member", *cluster, "--listen", peer, "--peers", *peers]
            command += ["--serve", address]
            command += ["--data-dir", self._directory / peer]
            members.append(self._start(command, self._source, errors=log.fileno()))
        end_lock_delay(self._directory / peers[0] / OWNER_SOCKET)
        credentials = self.issue_credentials(served[0]) if tls else None
        return Servers(members, served, self._source, credentials)

    def issue_credentials(self, name: str) -> Path:
        """Create a file with which a client can reach the members over TLS."""
        file = self._directory / f"{name}.pem"
        command = [*UNISONO, "auth", "credentials", "bench"]
        command += ["--key-file", self._key, "--output", file]
        subprocess.run([*map(str, command)], check=True, stdout=subprocess.DEVNULL)
        return file

    def client(self, *, tls: bool, tied: bool = False) -> System:
        """Start three members and a client that knows them all, or one that is `tied` to each."""
        members = self.members(tls=tls)
        served = members.addresses
        options: dict[str, Any] = {"timeout": SECONDS_MAX}
        if tls:
            options["credentials"] = members.credentials
        workers = []
        for addresses in served if tied else [",".join(served)]:
            url = "tls://" * tls + addresses
            workers += self._connect("unisono_store", members, url=url, **options).workers
        return System(workers, members.processes)

    # -- other products ----------------------------------------------------------------------------

    def etcd(self, programs: Path) -> System:
        """Start three etcd members and a client of the leader."""
        servers = self.etcd_servers(programs)
        return self._connect("etcd_store", servers, port=servers.addresses[0])

    def etcd_servers(self, programs: Path) -> Servers:
        """Start three etcd members."""
        binary = find_etcd(programs)
        peers = {port: f"http://127.0.0.1:{port + 10}" for port in ETCD_PORTS}
        cluster, members = ",".join(f"m{port}={peer}" for port, peer in peers.items()), {}
        for port, peer in peers.items():
            options = {
                "name": f"m{port}",
                "data-dir": self._directory / f"etcd-{port}",
                "listen-peer-urls": peer,
                "initial-advertise-peer-urls": peer,
                "listen-client-urls": f"http://127.0.0.1:{port}",
                "advertise-client-urls": f"http://127.0.0.1:{port}",
                "initial-cluster": cluster,
                "logger": "zap",
                "log-outputs": "/dev/null",
            }
            command = [binary, *(f"--{key}={value}" for key, value in options.items())]
            members[port] = self._start(command, errors=subprocess.DEVNULL)
        leader = wait_until(lambda: next(filter(_is_etcd_leader, members), None), SECONDS_MAX)
        ports = sorted(members, key=lambda port: port != leader)
        return Servers([members[port] for port in ports], ports, client_libraries(programs))

    def redis(self, programs: Path) -> System:
        """Start a Redis primary with two replicas, and a client of the primary."""
        servers = self.redis_servers(programs)
        return self._connect("redis_store", servers, port=servers.addresses[0])

    def redis_servers(self, programs: Path, *, durable: bool = True) -> Servers:
        """Start a Redis primary with two replicas, which sync every write if `durable`."""
        ports, servers = free_ports(3), []
        for port in ports:
            directory = self._directory / f"redis-{port}"
            directory.mkdir()
            command = [*find_redis(programs), "--bind", "127.0.0.1", "--port", port]
            command += ["--dir", directory, "--logfile", "log", "--repl-diskless-sync-delay", 0]
            command += ["--save", "", "--appendonly", "yes", "--appendfsync", "always"] * durable
            command += ["--replicaof", "127.0.0.1", ports[0]] * (port != ports[0])
            servers.append(self._start(command))
            wait_until(partial(is_listening, port), SECONDS_MAX, process=servers[-1])
        return Servers(servers, ports[:1], client_libraries(programs))

    def postgres_servers(self, programs: Path, *, tls: bool = False) -> Servers:
        """Start a PostgreSQL primary with two standbys."""
        servers, address = postgres.start(self._stack, self._directory.parent, tls=tls)
        return Servers(servers, [address], client_libraries(programs))


@contextmanager
def open_launcher(plan: Plan, commit: str | None = None) -> Iterator[Launcher]:
    """Provide a launcher on a disk, with the Unisono of the working tree or of `commit`."""
    with TemporaryDirectory(dir=plan.data) as directory, ExitStack() as stack:
        if subprocess.check_output(["stat", "-f", "-c", "%T", directory]).strip() == b"tmpfs":
            raise SystemExit(f"bench: {plan.data} is in memory: pass --data with a path on a disk")
        if commit:
            export_baseline(Path(directory), commit)
        yield Launcher(stack, Path(directory), Path(directory if commit else ROOT, "src"))


def find_etcd(programs: Path) -> Path:
    """Return Debian's latest build of `ETCD_SERIES`, downloaded on first use.

    apt gets package lists of its own for this, so the host's sources do not change.
    """
    directory = programs / f"etcd-{ETCD_SERIES}"
    if not directory.exists():
        print(f"fetching etcd into {directory}", file=sys.stderr)
        programs.mkdir(parents=True, exist_ok=True)
        mirror = os.environ.get("MIRROR", "http://deb.debian.org/debian")
        lines = [f"deb [signed-by={DEBIAN_KEYS}] {mirror} {each} main\n" for each in DEBIAN_SUITES]
        with TemporaryDirectory() as state:
            Path(state, "lists/partial").mkdir(parents=True)
            Path(state, "sources.list").write_text("".join(lines))
            apt = ["apt-get", "-qq", f"-oDir::Cache={state}", f"-oDir::State::Lists={state}/lists"]
            apt += [f"-oDir::Etc::SourceList={state}/sources.list", "-oDir::Etc::SourceParts=-"]
            subprocess.run([*apt, "update"], check=True)
            package = f"etcd-server={ETCD_SERIES}.*"
            subprocess.run([*apt, "download", package], cwd=state, check=True)
            subprocess.run(["dpkg", "-x", *Path(state).glob("*.deb"), directory], check=True)
    return directory / "usr/bin/etcd"


def find_versions(programs: Path, *names: str) -> list[str]:
    """Return the name and the version of some of the other products, or of all."""
    commands = {
        "PostgreSQL": [str(postgres.find_programs() / "postgres"), "--version"],
        "etcd": [str(find_etcd(programs)), "--version"] if not names or "etcd" in names else [],
        "Redis": [*find_redis(programs), "-v"],
        "Corosync": ["corosync", "-v"],
    }
    return [
        f"{name} {match[0]}"
        for name, command in commands.items()
        if name in (names or commands)
        and (match := re.search(r"\d+(\.\d+)+", first_output_line(*command)))
    ]


def client_libraries(programs: Path, requirements: Sequence[str] = CLIENT_LIBRARIES) -> Path:
    """Return the directory with the other products' clients, which are downloaded on first use."""
    directory = programs / "-".join(requirements)
    if not directory.exists():
        install = [sys.executable, "-m", "pip", "install", "-q", "--target", str(directory)]
        subprocess.run([*install, *requirements], check=True)
    return directory


def read_line(worker: Process) -> bytes:
    """Return a worker's next line of output, or end the benchmark if the worker has exited."""
    assert worker.stdout is not None
    line = worker.stdout.readline()
    if not line:
        raise SystemExit("bench: a worker exited without a result; see its output above")
    return line


def _free_addresses() -> list[str]:
    """Avoid ephemeral ports, which a connection can take before a member has bound them."""
    network = free_network(3)
    return [f"{network}{number}:{PEER_PORT}" for number in (1, 2, 3)]


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def _is_etcd_leader(port: int) -> bool:
    url = f"http://127.0.0.1:{port}/v3/maintenance/status"
    with suppress(OSError), urllib.request.urlopen(url, b"{}", timeout=1) as response:
        status = json.load(response)
        return bool(status.get("leader") == status["header"]["member_id"])
    return False
