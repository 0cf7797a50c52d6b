"""Tests of a daemon whose disk is too slow for it to report during a view change."""

import asyncio

import pytest

from tests.ais.daemon.test_full_stop import health
from unisono import ais
from unisono._base.errors import ClusterTimeout
from unisono.testing import Cluster

pytestmark = pytest.mark.long


async def miss_view_change(cluster: Cluster, write_seconds: float) -> None:
    """Slow down the disk of node 5, and let the others start a view without that node."""
    await asyncio.sleep(0.5)
    cluster._disks[5].delay_seconds = write_seconds
    cluster.crash_ais(4)
    await asyncio.sleep(1.3)
    assert "node5" in health(cluster, 1)["voters"]["missing"]


@pytest.mark.parametrize("write_seconds", [1.5, 3])
def test_daemon_with_a_slow_disk_rejoins_and_keeps_its_locks(write_seconds: float) -> None:
    cluster = Cluster(5, ais=True)

    async def main() -> None:
        async with ais.connect(cluster.process(5)) as session, session.lock("lock") as lock:
            await miss_view_change(cluster, write_seconds)
            await lock.check()
            assert "node5" in health(cluster, 1)["voters"]["present"]

    cluster.run(main())


def test_two_slow_daemons_do_not_evict_each_other() -> None:
    cluster = Cluster(5, ais=True)

    async def main() -> None:
        cluster.crash_ais(1)
        await asyncio.sleep(1)
        cluster._disks[4].delay_seconds, cluster._disks[5].delay_seconds = 1.5, 3
        cluster.start_ais(1)
        await asyncio.sleep(20)
        assert health(cluster, 2)["voters"]["missing"] == []

    cluster.run(main())


def test_daemon_with_a_hung_disk_stops_serving() -> None:
    cluster = Cluster(5, ais=True)

    async def main() -> None:
        async with ais.connect(cluster.process(5)) as old, ais.connect(cluster.process(1)) as new:
            await old.lock("lock").acquire()
            await miss_view_change(cluster, 40)
            await asyncio.wait_for(old.wait_lost(), 30)
            assert not health(cluster, 5)["serves"]
            assert "lagging" in health(cluster, 5)["reason"]
            cluster._disks[5].delay_seconds = 0
            await new.lock("lock").acquire(timeout=40)
            assert health(cluster, 5)["serves"]

    cluster.run(main())


def test_stopping_a_lagging_daemon_frees_its_locks() -> None:
    cluster = Cluster(5, ais=True)

    async def main() -> None:
        async with ais.connect(cluster.process(5)) as old, ais.connect(cluster.process(1)) as new:
            await old.lock("lock").acquire()
            await miss_view_change(cluster, 40)
            assert not await new.lock("lock").acquire(wait=False)
            cluster.stop_ais(5)
            await new.lock("lock").acquire(timeout=2)

    cluster.run(main())


def test_request_that_must_not_wait_has_the_timeout_of_the_session() -> None:
    cluster = Cluster(5, ais=True)

    async def main() -> None:
        async with (
            ais.connect(cluster.process(5), timeout=2) as session,
            session.resource("lock") as resource,
        ):
            await miss_view_change(cluster, 40)
            with pytest.raises(ClusterTimeout):
                await resource.lock().acquire(wait=False)
            cluster._disks[5].delay_seconds = 0
            await asyncio.sleep(3)
            assert await resource.lock().acquire(wait=False)

    cluster.run(main())
