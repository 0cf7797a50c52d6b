"""Tests of a daemon whose disk is too slow for it to report during a view change."""

import asyncio

import pytest

from tests.ais.client.simulated import until
from tests.ais.daemon.test_full_stop import health
from unisono import ais
from unisono._base.errors import ClusterTimeout
from unisono.replication.driver import ReplicaDriver
from unisono.replication.protocol.settings import Tuning
from unisono.testing import Cluster

pytestmark = pytest.mark.long


def driver(cluster: Cluster, node: int) -> ReplicaDriver:
    service = cluster._ais_daemons._daemons[node].service
    assert service is not None
    return service._state.driver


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


def test_slow_daemon_rejoins_after_a_long_back_off() -> None:
    """By the time it may ask to join, its last write is no longer recent."""
    cluster = Cluster(5, ais=True)

    async def main() -> None:
        await miss_view_change(cluster, 1.5)
        await asyncio.sleep(6)
        for _ in range(300):
            await asyncio.sleep(0.1)
            if not driver(cluster, 5).core.needs_tick:
                break
        driver(cluster, 5).core._catch_up.join_delay = 80
        cluster.start_ais(4)
        await asyncio.sleep(3)
        assert health(cluster, 1)["voters"]["missing"] == ["node5"]
        await asyncio.sleep(12)
        assert health(cluster, 1)["voters"]["missing"] == []

    cluster.run(main())


async def recover_from_slow_disk(cluster: Cluster) -> None:
    """Let node 3 miss a view change and rejoin, so that it has view numbers in reserve."""
    await asyncio.sleep(0.5)
    cluster._disks[3].delay_seconds = 1.5
    driver(cluster, 1).core.propose_view()
    driver(cluster, 1).poll()
    await asyncio.sleep(2)
    cluster._disks[3].delay_seconds = 0
    await asyncio.sleep(5)
    assert health(cluster, 1)["voters"]["missing"] == []


@pytest.mark.parametrize("write_seconds", [2.5, 40])
def test_failing_disk_does_not_displace_a_lagging_voter(write_seconds: float) -> None:
    cluster = Cluster(3, ais=True)

    async def main() -> None:
        await recover_from_slow_disk(cluster)
        cluster.crash_ais(2)
        async with ais.connect(cluster.process(1)) as session, session.lock("held") as held:
            for _ in range(Tuning().join_entries_max // 2):
                async with session.lock("other"):
                    pass
            cluster._disks[3].delay_seconds = write_seconds
            cluster.start_ais(2)
            await asyncio.sleep(1.5)
            assert driver(cluster, 2).is_synced
            await held.check()

    cluster.run(main())


def test_hung_disk_does_not_hide_a_missing_majority() -> None:
    cluster = Cluster(3, ais=True)

    async def main() -> None:
        await recover_from_slow_disk(cluster)
        cluster._disks[3].delay_seconds = 40
        cluster.crash_ais(2)
        await asyncio.sleep(1.5)
        assert "no majority" in health(cluster, 1)["reason"]
        assert health(cluster, 1)["voters"]["present"] == ["node1"]

    cluster.run(main())


def test_daemon_with_a_hung_disk_stops_serving() -> None:
    cluster = Cluster(5, ais=True)

    async def main() -> None:
        async with ais.connect(cluster.process(5)) as old, ais.connect(cluster.process(1)) as new:
            await old.lock("lock").acquire()
            await miss_view_change(cluster, 40)
            await asyncio.wait_for(old.wait_lost(), 30)
            await until(lambda: not health(cluster, 5)["serves"])
            assert "lagging" in health(cluster, 5)["reason"]
            cluster._disks[5].delay_seconds = 0
            await new.lock("lock").acquire(timeout=40)
            await until(lambda: health(cluster, 5)["serves"])

    cluster.run(main())


def test_stopping_a_lagging_daemon_frees_its_locks() -> None:
    cluster = Cluster(5, ais=True)

    async def main() -> None:
        async with ais.connect(cluster.process(5)) as old, ais.connect(cluster.process(1)) as new:
            await old.lock("lock").acquire()
            await miss_view_change(cluster, 40)
            assert not await new.lock("lock").acquire(wait=False)
            cluster.stop_ais(5)
            await new.lock("lock").acquire(timeout=30)  # once the lease has expired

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
