"""Locks over TCP depend on the cluster that grants them, whichever member answered first."""

import asyncio
from pathlib import Path

import pytest

import unisono
from tests.client.remote.simulation import Members
from unisono.testing import Cluster


def test_request_is_refused_after_failover_to_members_in_memory(tmp_path: Path) -> None:
    """A member with a data directory answers clients before it knows whether it may join."""
    cluster = Cluster(3)
    durable, in_memory = Members(cluster, directory=tmp_path), Members(cluster)

    async def main() -> None:
        durable.start(1)
        async with unisono.connect(durable.url) as client:
            acquiring = asyncio.create_task(client.lock("job").acquire())
            await asyncio.sleep(0.5)
            assert not acquiring.done()
            durable.kill(1)
            in_memory.start()
            with pytest.raises(unisono.UsageError, match="require members with a data directory"):
                await acquiring
            assert await in_memory.nodes[2].lock("job").acquire()

    cluster.run(main(), hours=0.1)


def test_spare_in_memory_serves_the_locks_of_a_durable_cluster(tmp_path: Path) -> None:
    cluster = Cluster(3)
    durable, in_memory = Members(cluster, directory=tmp_path), Members(cluster)

    async def main() -> None:
        durable.start()
        await durable.wait_until_synced()
        durable.kill(3)
        in_memory.start(3)
        await in_memory.wait_until_synced()
        async with unisono.connect("tls://node3:7000") as client, client.lock("job") as lock:
            await lock.check()

    cluster.run(main(), hours=0.1)
