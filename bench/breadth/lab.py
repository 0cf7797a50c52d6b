"""What a row works with: servers that start when they are first used, and a stopwatch."""

import asyncio
import json
import os
import resource
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, AsyncExitStack, ExitStack, contextmanager
from functools import cached_property
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final, TypeVar

import unisono
from bench.applications import postgres
from bench.applications.systems import CLIENT_LIBRARIES, Launcher, client_libraries, is_listening
from bench.breadth.data import VALUE, batches, key
from bench.breadth.peers import Etcd, Postgres, Redis
from bench.breadth.probe import SECONDS_MIN, TRACE_VARIABLE
from bench.breadth.report import Results
from tests.rigs.processes.downloads import find_redis, unpack
from tests.rigs.processes.members import MemberCluster
from tests.rigs.processes.programs import Process, free_ports, running, wait_until
from tests.rigs.processes.usage import cpu_seconds, list_children, resident_mb
from unisono import blocking
from unisono.replication.protocol.settings import Tuning
from unisono.replication.protocol.storage import Contents, SnapshotHeader, cut_into_chunks
from unisono.replication.storage.maintenance import NamedLog, find_last_view, read_log, restore

F = TypeVar("F", bound=Callable[..., Any])

BIN: Final = Path(sys.executable).parent
SECONDS_MAX: Final = 600
CALLERS: Final = 100
IDLE_SHARE: Final = 0.1
"""The share of a core below which three members count as idle."""
PATIENT: Final = {"timeout": 120, "lease": 120}
"""The options of a client that must survive a busy machine."""
ROWS: Final[dict[str, tuple[Callable[..., Any], Sequence[int]]]] = {}


def row(*sizes: int) -> Callable[[F], F]:
    """Declare a function of a `Lab` and a size as a row, with its default sizes."""

    def register(function: F) -> F:
        ROWS[function.__name__.replace("_", "-")] = function, sizes
        return function

    return register


async def each_of(function: Callable[[Any], Awaitable[object]], items: Iterable[Any]) -> None:
    """Call `function` with each item, with as many calls in flight at every size."""
    waiting = iter(items)

    async def work() -> None:
        for item in waiting:
            await function(item)

    await asyncio.gather(*(work() for _ in range(CALLERS)))


def tree_cpu_seconds(pid: int) -> float:
    """Return the CPU time of a process and of its descendants, or 0 if it has gone."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        ended = sum(map(int, fields[13:15])) / os.sysconf("SC_CLK_TCK")  # cutime and cstime
        return cpu_seconds(pid) + ended + sum(map(tree_cpu_seconds, list_children(pid)))
    except OSError:
        return 0.0


class ProbedCluster(MemberCluster):
    """Members that record their pauses, and log to a file."""

    def _run(self, *arguments: object) -> AbstractContextManager[Process]:
        program = sys.executable, "-m", "bench.breadth.probe", self.directory / "pauses"
        log = self.directory / "members.log"
        return running(*program, *arguments, log=log, stdout=subprocess.PIPE, text=True)


class Lab(ExitStack):
    """The servers and the results of one row at one size.

    Args:
        peers: The other products that the row may start.
        programs: The directory for downloads.
    """

    def __init__(self, peers: Sequence[str], programs: str) -> None:
        super().__init__()
        self.dir = Path(self.enter_context(TemporaryDirectory(prefix="breadth")))
        self.peers, self.programs = peers, Path(programs)
        self.pids: dict[str, list[int]] = {}
        """The processes whose CPU time counts for each system, besides this one."""
        self.results: Results = {}

    # -- measuring ---------------------------------------------------------------------------------

    @contextmanager
    def timed(self, step: str, units: float = 1, system: str = "unisono") -> Iterator[None]:
        """Note the block's CPU time and elapsed time per unit, and the members' longest pause."""
        file = self.dir / "pauses"
        file.write_text("")
        (own, before), start = self._read_cpu(system), time.perf_counter()
        yield
        wall, (client, after) = time.perf_counter() - start, self._read_cpu(system)
        servers = sum(max(0, used - before.get(pid, 0)) for pid, used in after.items())
        totals = {"cpu": client - own + servers, "client": client - own, "wall": wall}
        figures = {name: total / units for name, total in totals.items()}
        if pauses := [*map(json.loads, file.read_text().splitlines())]:
            longest = max(pauses, key=lambda each: each["cpu"])
            figures |= {"pause": longest["cpu"], "stall": max(each["wall"] for each in pauses)}
            if os.environ.get(TRACE_VARIABLE) and longest["cpu"] > SECONDS_MIN:
                print(f"{step}: {json.dumps(longest, indent=1)}", file=sys.stderr)
        self.note(step, system, **figures)

    def discount(self, step: str, upkeep: str, count: float) -> None:
        """Subtract from a step what `count` of the step `upkeep` cost in each of its seconds."""
        figures, rates = (self.results[each]["unisono"] for each in (step, upkeep))
        net = {x: figures[x] - count * rates[x] * figures["wall"] for x in ("cpu", "client")}
        self.note(step, **figures | net | {"gross": figures["cpu"]})

    def note(self, step: str, system: str = "unisono", **figures: float) -> None:
        """Note a step's `cpu` or `wall` in seconds, or its `bytes` or `count`."""
        self.results.setdefault(step, {})[system] = {
            name: float(f"{value:.6g}") for name, value in figures.items()
        }

    def resident_bytes(self, system: str = "unisono") -> float:
        """Return the memory of a backup, or of a peer's first server."""
        if system == "unisono":
            return resident_mb(self.cluster.members[self.backup].process.pid) * 1e6
        return resident_mb(self.pids[system][0]) * 1e6

    def _read_cpu(self, system: str) -> tuple[float, dict[int, float]]:
        ended = resource.getrusage(resource.RUSAGE_CHILDREN)
        servers = {pid: tree_cpu_seconds(pid) for pid in self.pids.get(system, ())}
        return time.process_time() + ended.ru_utime + ended.ru_stime, servers

    # -- programs ----------------------------------------------------------------------------------

    def spawn(self, system: str, *command: object, **options: Any) -> Process:
        """Start a program that counts for `system`, and runs until the row ends."""
        options = {"stdin": subprocess.DEVNULL, "log": self.dir / f"{system}.log", **options}
        program = running(*command, cwd=self.dir, start_new_session=True, **options)
        process = self.enter_context(program)
        self.pids.setdefault(system, []).append(process.pid)
        return process

    def run(self, *command: object) -> bytes:
        """Run a program that must succeed, and return its output."""
        words = [*map(str, command)]
        done = subprocess.run(
            words, check=False, capture_output=True, timeout=SECONDS_MAX, cwd=self.dir
        )
        assert done.returncode == 0, (words, done.stdout[-500:], done.stderr[-1500:])
        return done.stdout

    def run_part(self, system: str, prefix: Sequence[str], function: Any, size: int) -> None:
        """Call `function(lab, system, size)` in a process whose command starts with `prefix`."""
        command = part_command(function, [system, size], (), self.programs, self.pids)
        for step, figures in json.loads(self.run(*prefix, *command).splitlines()[-1]).items():
            self.results.setdefault(step, {}).update(figures)

    def import_from(self, requirements: Sequence[str]) -> None:
        """Let this process import pinned libraries, which are downloaded on first use."""
        sys.path.append(str(client_libraries(self.programs, requirements)))

    # -- the store ---------------------------------------------------------------------------------

    @cached_property
    def cluster(self) -> MemberCluster:
        """Three durable members, which tolerate a busy machine."""
        cluster = ProbedCluster(self.dir, 3, "--failover-timeout", "3")
        self.cluster = self.enter_context(cluster)
        self.start_members(*cluster.numbers)
        self._raise_quota()
        return cluster

    def _raise_quota(self) -> None:
        with blocking.connect(self.cluster.sockets[0], **PATIENT) as client:
            client.admin.set_quota(8 * 2**30)

    def restore(self, snapshot: Iterable[bytes]) -> None:
        """Start all members from the records of a catalog, as they would from a backup."""
        cluster = self.cluster
        directories = [self.dir / str(number) for number in cluster.numbers]
        cluster.members[0].stop()
        name, contents = read_log(directories[0])
        header = SnapshotHeader(contents.metadata.head, *find_last_view(contents), {})
        chunks = [*cut_into_chunks(snapshot, Tuning().chunk_bytes)]
        for number, directory in enumerate(directories):
            cluster.wipe(number)
            restore(NamedLog(name, Contents(None, header, chunks)), directory)
        cluster.start(*cluster.numbers)
        self.pids["unisono"] = [each.process.pid for each in cluster.members.values()]
        self._raise_quota()
        self.settle()

    @cached_property
    def primary(self) -> int:
        """The number of the member that was the primary at the start."""
        with blocking.connect(self.cluster.sockets[0], **PATIENT) as client:
            return self.cluster.peers.index(client.admin.store_status().primary)

    @property
    def backup(self) -> int:
        return (self.primary + 1) % 3

    @property
    def url(self) -> str:
        return self.cluster.sockets[self.primary]

    @cached_property
    def store(self) -> Any:
        """A blocking client of the primary."""
        client = self.enter_context(blocking.connect(self.url, **PATIENT))
        client.open("ready", blocking.Counter).add()
        return client

    def start(self) -> None:
        """Start the store now, so that the next step does not pay for it."""
        self.open("ready", "Counter")

    def start_members(self, *numbers: int) -> None:
        """Start members, and wait until they have caught up."""
        self.cluster.start(*numbers)
        started = [self.cluster.members[number].process.pid for number in numbers]
        self.pids.setdefault("unisono", []).extend(started)
        self.settle()

    def settle(self) -> None:
        """Wait until the backups have applied everything."""
        for number in self.cluster.members:
            with blocking.connect(self.cluster.sockets[number], timeout=SECONDS_MAX) as client:
                client.open("ready", blocking.Counter).add()

    def wait_until_idle(self, seconds: float = 0.25) -> None:
        """Wait until the members have done their work in the background, such as freeing memory."""

        def is_idle() -> bool:
            before = sum(self._read_cpu("unisono")[1].values())
            time.sleep(seconds)
            return sum(self._read_cpu("unisono")[1].values()) - before < IDLE_SHARE * seconds

        wait_until(is_idle, SECONDS_MAX)

    def open(self, name: str, kind: str = "Dict") -> Any:
        return self.store.open(name, getattr(blocking, kind))

    def fill(self, name: str, count: int, value: object = VALUE, size: int = 1000) -> Any:
        """Return a Dict with `count` keys, which are written `size` at a time."""
        table = self.open(name)
        for batch in batches(count, size):
            table.update({key(n): value for n in batch})
        self.settle()
        return table

    async def connect(
        self, stack: AsyncExitStack, count: int, urls: Sequence[str] = (), **options: Any
    ) -> list[Any]:
        """Return connections to all members in turn, each with a session."""
        urls = urls or self.cluster.sockets
        clients = [unisono.connect(urls[n % len(urls)], **PATIENT | options) for n in range(count)]

        async def start(client: Any) -> None:
            await stack.enter_async_context(client)
            await (await client.open("ready", unisono.Counter)).add()

        await each_of(start, clients)
        return clients

    # -- the peers ---------------------------------------------------------------------------------

    def start_redis(self, system: str, port: int, *options: object) -> Redis:
        (folder := self.dir / f"redis{port}").mkdir(exist_ok=True)
        command = [*find_redis(self.programs), "--bind", "127.0.0.1", "--port", port]
        command += ["--dir", folder, "--save", "", "--repl-diskless-sync-delay", 0, *options]
        client = Redis(port, self.spawn(system, *command))
        wait_until(lambda: is_listening(port) and client.answers(), process=client.process)
        return client

    @cached_property
    def redises(self) -> list[tuple[str, Redis]]:
        """The name and a client of each Redis among the peers."""
        found, ports = {}, free_ports(4)
        if "redis0" in self.peers:
            found["redis0"] = self.start_redis("redis0", ports[3])
        if "redis" in self.peers:
            durable = "--appendonly", "yes", "--appendfsync", "always"
            primary = found["redis"] = self.start_redis("redis", ports[0], *durable)
            for port in ports[1:3]:
                self.start_redis("redis", port, *durable, "--replicaof", "127.0.0.1", primary.port)
            primary.set("ready", 1)
            wait_until(lambda: primary.wait(2, 100) == 2)
        return [*found.items()]

    @cached_property
    def etcd(self) -> Etcd | None:
        """The leader of three etcd members, if etcd is among the peers."""
        if "etcd" not in self.peers:
            return None
        servers = Launcher(self, self.dir).etcd_servers(self.programs)
        sys.path.append(str(servers.library))
        self.pids["etcd"] = [each.pid for each in servers.processes]
        port, tool = servers.addresses[0], unpack("etcdctl", "etcd-client", directory=self.programs)
        return Etcd(port, (str(tool), f"--endpoints=127.0.0.1:{port}", "--command-timeout=120s"))

    @cached_property
    def postgres(self) -> Postgres | None:
        """A primary that waits for one of two standbys, if PostgreSQL is among the peers."""
        if "postgres" not in self.peers:
            return None
        servers, address = postgres.start(self, self.dir.parent, tls=False)
        self.pids["postgres"] = [each.pid for each in servers]
        self.import_from(CLIENT_LIBRARIES)
        connection = import_module("psycopg").connect(address, autocommit=True)
        return Postgres(address, self.enter_context(connection))


def part_command(
    function: Any,
    arguments: Sequence[object],
    peers: Sequence[str],
    programs: Path,
    pids: dict[str, list[int]],
) -> list[str]:
    """Return a command that calls `function` with a new `Lab`, and prints that lab's results."""
    request = json.dumps([arguments, peers, str(programs), pids])
    name = f"{function.__module__}:{function.__name__}"
    return [sys.executable, "-m", "bench.breadth.part", name, request]
