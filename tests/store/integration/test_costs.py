"""What a request costs in datagrams, round trips and disk syncs, on any machine.

Three durable members run over the secure transport, with clients on their hosts. Simulated code
takes no time, so a latency divided by the only delay that a test adds is a count. A request is a
linearizable read followed by a write. Trying every member covers the primary and both backups.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeAlias

import pytest

import unisono
from unisono._base.ids import NodeId
from unisono.engine.net.ust.wire import is_group
from unisono.replication.link_protocol import ACK_DELAY_US_MAX
from unisono.replication.protocol.settings import BATCH_SECONDS
from unisono.replication.protocol.storage import AppendEntries, Transaction
from unisono.replication.storage.log_store import LogStore
from unisono.testing import Cluster, Process
from unisono.testing.ipc_server import Direction
from unisono.testing.simulated_host import SimulatedDisk

pytestmark = pytest.mark.long

NODES: Final = (1, 2, 3)
PEERS: Final = [f"10.0.0.{node}:7001" for node in NODES]
VALUE: Final = "x" * 500
REPEATS: Final = 8
RTT: Final = 0.02
ISOLATED: Final = 0.17
"""A pause after which the token is held, and the disks and the network are idle."""
both_paces = pytest.mark.parametrize("pause", [0, ISOLATED], ids=["back to back", "isolated"])

Items: TypeAlias = unisono.Dict[str, str]
Operation: TypeAlias = Callable[[Items], Awaitable[object]]


@dataclass
class Cost:
    """Totals over all members. The transport's heartbeats are left out."""

    datagrams: int = 0
    bytes_to: Counter[int] = field(default_factory=Counter)
    syncs: int = 0
    entries: int = 0


class MeteredCluster:
    """A simulated cluster with constant network and disk latencies."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.cluster = Cluster(len(NODES), daemons=False, failover_timeout=0.4)
        self.sync_seconds = 0.000_5
        self.stalled_disk: SimulatedDisk | None = None
        self.stall_seconds = 0.4
        self._directory = directory
        self._stack = AsyncExitStack()
        self._cost = Cost()
        fabric: Any = self.cluster._world.network
        fabric.listeners.append(self._count_datagram)
        original = LogStore.write

        def count_sync(store: LogStore, transaction: Transaction) -> None:
            self._cost.syncs += 1
            for change in transaction.changes:
                if isinstance(change, AppendEntries):
                    self._cost.entries += len(change.entries)
            original(store, transaction)

        def draw_latency(disk: SimulatedDisk) -> float:
            return (self.stall_seconds if disk is self.stalled_disk else self.sync_seconds) / 2

        monkeypatch.setattr(LogStore, "write", count_sync)
        monkeypatch.setattr(SimulatedDisk, "draw_latency", draw_latency)

    def _count_datagram(self, _source: int, target: int, _link: int, packet: bytes) -> None:
        if is_group(packet):
            self._cost.datagrams += 1
            self._cost.bytes_to[target] += len(packet)

    def run(self, main: Callable[[], Awaitable[None]], rtt: float = 0.000_2) -> None:
        async def start_and_run() -> None:
            self.cluster.network_faults(delay_min_ns=round(rtt / 2 * 1e9), delay_mean_ns=1)
            for node in NODES:
                self.cluster.spawn(node, self.serve)
            async with self._stack:
                await main()

        self.cluster.run(start_and_run(), hours=0.1)

    async def serve(self, process: Process) -> None:
        async with unisono.embedded(
            "costs",
            listen=PEERS[process.node - 1],
            peers=PEERS,
            key=bytes(range(256)),
            data_dir=self._directory / str(process.node),
            serve=["0.0.0.0:7000"],
        ):
            await asyncio.Event().wait()

    async def connect(self, *nodes: int) -> list[Items]:
        """Return a new client of each of these members, once the cluster is idle again."""
        clients = []
        for node in nodes:
            connection = unisono.connect(f"tls://node{node}:7000", timeout=60)
            await self._stack.enter_async_context(connection)
            clients.append(await connection.open("items", Items))
            await write(clients[-1])
        await asyncio.sleep(1)
        return clients

    @contextmanager
    def count(self) -> Iterator[Cost]:
        self._cost = Cost()
        yield self._cost
        self._cost = Cost()

    async def repeat(self, operation: Operation, items: Items, pause: float = 0) -> float:
        """Run an operation `REPEATS` times, and return its longest duration."""
        longest = 0.0
        for _ in range(REPEATS):
            start = self.cluster.now
            await operation(items)
            longest = max(longest, self.cluster.now - start)
            await asyncio.sleep(pause)
        return longest

    async def repeat_on_all(self, operation: Operation, clients: list[Items]) -> float:
        return max(await asyncio.gather(*map(partial(self.repeat, operation), clients)))


async def read(items: Items) -> None:
    assert await items.get("key") == VALUE


async def write(items: Items) -> None:
    await items.set("key", VALUE)


async def request(items: Items) -> None:
    await read(items)
    await write(items)


@asynccontextmanager
async def busy(operation: Operation, clients: list[Items]) -> AsyncIterator[None]:
    """Let each client repeat an operation for the duration of the block."""
    is_running = True

    async def loop(items: Items) -> None:
        while is_running:
            await operation(items)

    tasks = asyncio.gather(*map(loop, clients))
    try:
        yield
    finally:
        is_running = False
        await tasks


@pytest.fixture
def lab(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> MeteredCluster:
    return MeteredCluster(tmp_path, monkeypatch)


async def count_datagrams(lab: MeteredCluster, items: Items, pause: float) -> float:
    """Return the mean per request. An idle ring's token is a heartbeat too, and is deducted."""
    with lab.count() as idle:
        await asyncio.sleep(2)
    idle_rate, start = idle.datagrams / 2, lab.cluster.now
    with lab.count() as cost:
        for _ in range(2):
            await lab.repeat(request, items, pause)
        await asyncio.sleep(ACK_DELAY_US_MAX / 1e6)
    return (cost.datagrams - idle_rate * (lab.cluster.now - start)) / (2 * REPEATS)


@pytest.mark.parametrize("pause", [0, 0.6], ids=["back to back", "isolated"])
def test_request_takes_at_most_ten_datagrams(lab: MeteredCluster, pause: float) -> None:
    async def main() -> None:
        for items in await lab.connect(*NODES):
            assert 4 <= await count_datagrams(lab, items, pause) <= 10

    lab.run(main)


@both_paces
def test_write_takes_one_round_trip(lab: MeteredCluster, pause: float) -> None:
    async def main() -> None:
        for items in await lab.connect(*NODES):
            assert 1 <= await lab.repeat(write, items, pause) / RTT <= 1.1

    lab.run(main, RTT)


@pytest.mark.parametrize("pause", [0, 0.047], ids=["back to back", "out of step"])
def test_request_takes_two_round_trips_beside_busy_clients(
    lab: MeteredCluster, pause: float
) -> None:
    async def main() -> None:
        clients = await lab.connect(*NODES)
        async with busy(request, await lab.connect(*NODES)):
            for items in clients:
                assert 2 <= await lab.repeat(request, items, pause) / RTT <= 2.2

    lab.run(main, RTT)


@both_paces
def test_write_waits_for_one_sync(lab: MeteredCluster, pause: float) -> None:
    async def main() -> None:
        clients = await lab.connect(*NODES)
        lab.sync_seconds = 0.02
        for items in clients:
            assert 1 <= await lab.repeat(write, items, pause) / lab.sync_seconds <= 1.1

    lab.run(main)


@pytest.mark.parametrize("rtt", [0.001, 0.1])
def test_read_takes_one_round_trip_and_no_sync(lab: MeteredCluster, rtt: float) -> None:
    async def main() -> None:
        clients = await lab.connect(*NODES)
        with lab.count() as cost:
            assert 1 <= await lab.repeat_on_all(read, clients) / rtt <= 1.2
        assert (cost.entries, cost.syncs) == (0, 0)

    lab.run(main, rtt)


@pytest.mark.parametrize("rtt", [0.001, 0.1])
def test_reads_beside_writes_add_no_entry_and_no_sync(lab: MeteredCluster, rtt: float) -> None:
    async def main() -> None:
        clients = await lab.connect(*NODES)
        async with busy(read, await lab.connect(*NODES)):
            with lab.count() as cost:
                for items in clients:
                    await lab.repeat(write, items)
                await asyncio.sleep(2 * rtt)
        assert cost.syncs <= cost.entries == REPEATS * len(clients) * len(NODES)

    lab.run(main, rtt)


def test_read_does_not_wait_for_the_write_of_another_client(lab: MeteredCluster) -> None:
    async def main() -> None:
        writers, readers = await lab.connect(*NODES), await lab.connect(*NODES)
        lab.sync_seconds = 0.05
        async with busy(write, writers):
            assert 0 <= await lab.repeat_on_all(read, readers) / lab.sync_seconds <= 0.1

    lab.run(main)


def test_concurrent_reads_share_a_confirmation(
    lab: MeteredCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The reads arrive in one loop iteration, as they do at a member that was busy."""

    async def main() -> None:
        loop = asyncio.get_running_loop()

        def at(time_ns: int, *call: Any) -> None:
            loop.call_at(time_ns / 1e9, *call)

        direction = partial(Direction, at, lambda: lab.cluster._world.now + 20_000)
        monkeypatch.setattr(lab.cluster._clients, "_create_direction", direction)
        for node in NODES:
            clients = await lab.connect(*[node] * 6)
            with lab.count() as cost:
                await lab.repeat_on_all(read, clients)
            assert 2 <= cost.datagrams / REPEATS <= 3

    lab.run(main)


def test_clients_share_datagrams_and_syncs(lab: MeteredCluster) -> None:
    """A lone write takes six or seven datagrams, and a sync on each member."""

    async def main() -> None:
        clients = await lab.connect(*NODES * 4)
        with lab.count() as cost:
            await lab.repeat_on_all(lambda items: items.set("key", "short"), clients)
        writes = REPEATS * len(clients)
        assert 0 <= cost.syncs / writes <= 1
        assert 0 <= cost.datagrams / writes <= 3

    lab.run(main)


def test_idle_backup_is_served_in_batches(lab: MeteredCluster) -> None:
    async def main() -> None:
        clients = await lab.connect(1)
        async with busy(write, clients):
            await asyncio.sleep(0.05)
            with lab.count() as cost:
                await asyncio.sleep(0.2)
        writes = cost.entries / len(NODES)
        assert 2 <= cost.syncs / writes <= 2.2
        assert 2 <= cost.datagrams / writes <= 3.2

    lab.run(main, 0.000_5)


@pytest.mark.parametrize("node", NODES)
def test_stalled_disk_delays_one_write_by_one_batch(lab: MeteredCluster, node: int) -> None:
    async def main() -> None:
        (items,) = await lab.connect(1)
        await lab.repeat(write, items)
        lab.stalled_disk = lab.cluster._disks[NodeId(node)]
        assert await lab.repeat(write, items) < 1.2 * BATCH_SECONDS
        assert await lab.repeat(write, items) < 0.2 * BATCH_SECONDS

    lab.run(main)


@pytest.mark.parametrize("node", NODES)
def test_slow_disk_does_not_set_the_pace(lab: MeteredCluster, node: int) -> None:
    """It is quick enough to commit several writes between two batches."""

    async def main() -> None:
        (items,) = await lab.connect(1)
        async with busy(request, await lab.connect(1, 1, 1)):
            await asyncio.sleep(3 * BATCH_SECONDS)
            lab.stalled_disk, lab.stall_seconds = lab.cluster._disks[NodeId(node)], 0.005
            await asyncio.sleep(3 * BATCH_SECONDS)
            for _ in range(5):
                assert await lab.repeat(request, items) < lab.stall_seconds / 2

    lab.run(main)


def test_writes_that_arrive_during_a_commit_share_the_next_sync(lab: MeteredCluster) -> None:
    """The disks are quicker than the network, so they would not gather the writes by themselves."""

    async def write_later(items: Items) -> None:
        await asyncio.sleep(0.000_1 * clients.index(items))
        await write(items)

    async def main() -> None:
        clients.extend(await lab.connect(*[1] * 6))
        lab.sync_seconds = 0.000_05
        await read(clients[0])
        with lab.count() as cost:
            await asyncio.gather(*map(write_later, clients))
            await asyncio.sleep(2 * BATCH_SECONDS)
        assert (cost.entries, cost.syncs) == (6 * len(NODES), 2 * len(NODES))

    clients: list[Items] = []
    lab.run(main, 0.000_8)


@pytest.mark.parametrize("node", NODES[1:])
def test_clients_of_a_backup_do_not_wait_for_a_batch(lab: MeteredCluster, node: int) -> None:
    async def main() -> None:
        writer, other = await lab.connect(1, node)
        for operation in read, write:
            await lab.repeat(write, writer)
            assert await lab.repeat(operation, other) < 0.2 * BATCH_SECONDS
            await lab.repeat(write, writer, 0.1)
        event = asyncio.ensure_future(anext(other.watch("rare")))
        await lab.repeat(write, writer, 0.1)
        await lab.repeat(write, writer)
        await writer.set("rare", VALUE)
        await asyncio.wait_for(event, 0.1 * BATCH_SECONDS)

    lab.run(main)


@pytest.mark.parametrize("recipient", [1, 3])
def test_snapshot_reaches_only_its_recipient(lab: MeteredCluster, recipient: int) -> None:
    size = 400_000

    async def main() -> None:
        (items,) = await lab.connect(2)
        await items.set("large", "x" * size)
        lab.cluster.wipe_disk(recipient)
        await write(items)
        with lab.count() as cost:
            lab.cluster.spawn(recipient, lab.serve)
            (items,) = await lab.connect(recipient)
            assert await items.get("large") == "x" * size
        assert 1 <= cost.bytes_to.pop(recipient) / size <= 1.2
        assert 0 <= max(cost.bytes_to.values()) / size <= 0.1

    lab.run(main)
