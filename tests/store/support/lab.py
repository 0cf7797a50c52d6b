"""Simulated members for the tests of keys, and a log of one session's requests."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import unisono
from unisono import Dict
from unisono.replication.levels import LEVELS
from unisono.replication.protocol.configuration import Configuration
from unisono.replication.protocol.log import LogEntry, ViewRecord
from unisono.store.state.catalog import Catalog
from unisono.store.state.leases import derive_verifier
from unisono.store.state.operations import ClientWrite, Connect, Tick, encode_operation
from unisono.store.state.store_clock import STORE_CLOCK
from unisono.store.wire.payloads import Failure, decode_error, decode_results, join_runs
from unisono.store.wire.plain_values import encode, pack
from unisono.testing import Cluster, Process

NAME = b"items"
MEMBER = b"member"
CLIENT = derive_verifier(b"secret")


class Members:
    """One member per node, whose internals a test can read."""

    def __init__(self, cluster: Cluster, directory: Path | None) -> None:
        self.cluster = cluster
        self.running: dict[int, Any] = {}
        self._processes: dict[int, Process] = {}
        self._directory = directory

    def start(self, *nodes: int) -> None:
        for node in nodes or self.cluster.nodes:
            self._processes[node] = self.cluster.spawn(node, self._run)

    def kill(self, *nodes: int) -> None:
        for node in nodes or [*self._processes]:
            self._processes.pop(node).kill()
            self.running.pop(node, None)

    def connect(self, **options: Any) -> unisono.Cluster:
        return unisono.connect(self.cluster.url, **options)

    def wipe(self) -> None:
        """Kill all members and delete their data."""
        self.kill()
        for disk in self.cluster._disks.values():
            disk.wipe()

    async def wait_until_synced(self) -> None:
        running = self.running.values()
        while sum(each._route.member.is_synced for each in running) < len(self._processes):
            await asyncio.sleep(0.05)

    async def _run(self, process: Process) -> None:
        data_dir = self._directory and self._directory / str(process.node)
        async with process.member(
            reconnect=True,
            voters=len(self.cluster.nodes),
            data_dir=data_dir,
            serve=["0.0.0.0:7000"],
        ) as member:
            self.running[process.node] = member
            await asyncio.Event().wait()


def simulate(
    work: Callable[[Members], Awaitable[None]],
    size: int = 3,
    directory: Path | None = None,
    seed: int = 0,
) -> None:
    cluster = Cluster(size, seed=seed)
    members = Members(cluster, directory)

    async def main() -> None:
        members.start()
        await members.wait_until_synced()
        await work(members)
        members.kill()

    cluster.run(main(), hours=0.2)


def run_alone(work: Callable[[Dict, unisono.Cluster], Awaitable[None]]) -> None:
    async def main(members: Members) -> None:
        cluster = members.running[1]
        await work(await cluster.open("items", Dict), cluster)

    simulate(main, size=1)


@asynccontextmanager
async def open_items(members: Members, **options: Any) -> AsyncIterator[Dict]:
    async with members.connect(**options) as cluster:
        yield await cluster.open("items", Dict)


async def read_all(items: Dict, prefix: str = "") -> dict[Any, Any]:
    return {key: value async for key, value in items.items(prefix)}


def restore(recipient: Catalog, donor: Catalog) -> None:
    receiver = recipient.begin_restore()
    for record in donor.snapshot():
        receiver.add(record)
    receiver.finish()


class Requests:
    """Feeds the same entries to several catalogs."""

    def __init__(self, count: int = 1, *, level: int = LEVELS.high) -> None:
        self.catalogs = [Catalog() for _ in range(count)]
        self.index = self._number = 0
        self.has_yielded = False
        self.view(level=level)
        self.append(Connect(CLIENT, 0, 1, 8.0))

    @property
    def items(self) -> Any:
        return self.catalogs[0].read_builtin("Dict", NAME)

    def view(self, *, level: int = LEVELS.high, token_base: int = 0) -> None:
        self.index += 1
        configuration = Configuration(b"cluster", (), 3, 3, False, token_base, level=level)
        for catalog in self.catalogs:
            catalog.start_view(self.index, ViewRecord(self.index, configuration, (), (), False))

    def append(self, operation: object, sender: bytes = MEMBER) -> None:
        self.index += 1
        entry = LogEntry(self.index, b"", sender, 0, (1, 1), encode_operation(operation))
        for catalog in self.catalogs:
            self.has_yielded = catalog.apply(entry).is_expensive

    def tick(self, clock_ms: int, serial: int = 2**62) -> None:
        """Tick the store's clock or, below its level, that of `NAME`."""
        clock = self.catalogs[0].objects.clock
        name, clock = (STORE_CLOCK, clock) if clock.is_active else (NAME, self.items.timers)
        self.append(Tick(name, clock.tick_id, clock_ms, serial, 0))

    def call(self, *calls: tuple[Any, ...], kind: str = "Dict", name: bytes = NAME) -> list[Any]:
        """Execute one batch. Return its results, with the names of errors in their place."""
        session, number = self.catalogs[0].leases.sessions[CLIENT], self._number + 1
        runs, self._number = encode_calls(*calls), number
        self.append(ClientWrite(session.id, 1, number, number - 1, (), kind, name, runs=runs))
        is_executed, self.outcome = session.outcomes[number]
        if not is_executed:
            return [type(decode_error(self.outcome)).__name__] * len(calls)
        results = decode_results(self.outcome)
        return [type(each.error).__name__ if type(each) is Failure else each for each in results]


def list_events(state: Any) -> list[Any]:
    """Return the whole watch history of a `Dict`."""
    events, after = [], state.history._compacted
    while after < state.history.revision:
        group = state.history.read_group(after)
        events += group.select("", 0)
        after = group.last
    return events


def encode_calls(*calls: tuple[Any, ...]) -> bytes:
    """Encode a batch of any size."""
    return encode(join_runs((each[0], tuple(map(pack, each[1:]))) for each in calls))
