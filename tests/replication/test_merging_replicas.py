"""Logs that accept writes in every partition, on the simulated ring."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from tests.simulation.replication.ledger import Ledger
from unisono.replication.driver import ReplicaDriver
from unisono.replication.host import Host
from unisono.replication.protocol import executor
from unisono.replication.replica import create_driver
from unisono.replication.store import open_store
from unisono.testing import Cluster

pytestmark = pytest.mark.long
NAME = b"ledger"


class Writer:
    def __init__(self, driver: ReplicaDriver, ledger: Ledger) -> None:
        self._driver, self._ledger = driver, ledger

    async def write(self, number: int) -> None:
        await self._driver.commit(b"%d" % number)

    async def read(self) -> list[int]:
        await self._driver.commit()
        return sorted(self._ledger.writes)


@asynccontextmanager
async def replicas(
    cluster: Cluster, *nodes: int, directory: Path | None = None
) -> AsyncIterator[list[Writer]]:
    async with AsyncExitStack() as stack:
        writers = []
        for number in nodes:
            connection = await stack.enter_async_context(cluster.connect(number))
            host, ledger = Host(connection._node), Ledger()
            store = None if directory is None else open_store(directory / str(number), NAME)
            driver = await create_driver(host, ledger, voters=1, store=store, is_mergeable=True)
            await stack.enter_async_context(driver.run(host, host.group(NAME)))
            writers.append(Writer(driver, ledger))
        yield writers


def test_writes_of_both_sides_survive_partitions_and_restarts(tmp_path: Path) -> None:
    cluster = Cluster(3)

    async def main() -> None:
        async with replicas(cluster, 1, 2, 3, directory=tmp_path) as writers:
            cluster.partition([1], [2, 3])
            await asyncio.gather(*(each.write(number) for number, each in enumerate(writers)))
            cluster.heal()
            await asyncio.sleep(5)
            assert [await each.read() for each in writers] == [[0, 1, 2]] * 3
            cluster.partition([1], [2, 3])
            await asyncio.gather(writers[0].write(3), writers[1].write(4))
        cluster.heal()
        await asyncio.sleep(5)
        async with replicas(cluster, 1, 2, 3, directory=tmp_path) as writers:
            await asyncio.sleep(1)
            assert [await each.read() for each in writers] == [[*range(5)]] * 3

    cluster.run(main(), hours=0.1)


@pytest.mark.parametrize("lonely", [1, 3])
def test_partition_merges_when_the_client_table_is_full(
    lonely: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(executor, "SESSIONS_MAX", 4)
    cluster = Cluster(3)

    async def main() -> None:
        async with replicas(cluster, 2) as (other,):
            for number in range(5):
                async with replicas(cluster, lonely) as (writer,):
                    await writer.write(number)
            cluster.partition([lonely], [2, 4 - lonely])
            await asyncio.sleep(10)
            async with replicas(cluster, lonely) as (writer,):
                await writer.write(5)
                for number in range(6, 26):
                    await other.write(number)
                cluster.heal()
                await asyncio.sleep(10)
                assert await writer.read() == await other.read() == [*range(26)]

    cluster.run(main(), hours=0.1)
