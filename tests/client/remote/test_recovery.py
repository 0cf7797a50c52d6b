"""What a client does when its member or the whole cluster is no longer what it was."""

import asyncio
from pathlib import Path

import pytest

import unisono
from tests.client.remote.simulation import Members, locks_in_memory  # noqa: F401  # a fixture
from tests.replicated.aio.workload import Sum
from unisono.replicated import Counter, Dict, Queue
from unisono.replicated._client.remote.cluster_pin import ClusterPin
from unisono.testing import Cluster

pytestmark = pytest.mark.usefixtures("locks_in_memory")


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.long)])
def test_open_objects_survive_an_empty_restart(size: int, caplog: pytest.LogCaptureFixture) -> None:
    """A command that was sent has an unknown outcome. One issued during the outage succeeds."""
    cluster = Cluster(size)
    members = Members(cluster)

    async def main() -> None:
        members.start()
        await members.wait_until_synced()
        async with unisono.client(*members.addresses) as one, unisono.client("node1:7000") as two:
            carts, total = await one.replicated("carts", Dict), await one.replicated("total", Sum)
            other = await two.replicated("total", Sum)
            await asyncio.gather(carts.set("ann", 1), total.add(5))
            async with one.lock("report"):
                pass
            sent = total.add(100)
            members.kill()
            await asyncio.sleep(3)
            waiting = carts.set("bob", 2), total.add(1)
            members.start()
            with pytest.raises(unisono.CommitUnknown):
                await sent
            assert await asyncio.gather(*waiting) == [None, 1]
            assert dict(carts.items()) == {"bob": 2}
            assert await other.add(1) == (await total.latest()).value == 2
            async with one.lock("report"):
                assert not await two.lock("report").acquire(wait=False)

    cluster.run(main(), hours=0.1)
    assert "has been created again" in caplog.text
    assert "lost object 'carts'" in caplog.text


def test_durable_restart_is_transparent(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    cluster = Cluster(1)
    members = Members(cluster, directory=tmp_path)

    async def main() -> None:
        members.start()
        async with unisono.client(*members.addresses) as client:
            visits = await client.replicated("visits", Counter)
            for number in range(1, 5):
                result = visits.add()
                await asyncio.sleep((number - 1) ** 3 * 0.0005)
                members.kill()
                members.start()
                assert await result == number

    cluster.run(main(), hours=0.1)
    assert "lost" not in caplog.text


@pytest.mark.long
def test_client_leaves_a_member_whose_daemon_hangs() -> None:
    """That member answers pings, and never learns that the others have continued without it."""
    cluster = Cluster(3)
    members = Members(cluster)

    async def main() -> None:
        members.start()
        await members.wait_until_synced()
        async with unisono.client(*members.addresses) as client:
            visits = await client.replicated("visits", Counter)
            cluster.pause(1)
            assert await visits.add() == 1
            cluster.resume(1)

    cluster.run(main(), hours=0.1)


def test_early_failures_do_not_slow_down_a_later_failover() -> None:
    cluster = Cluster(2)
    members = Members(cluster)

    async def program(_process: object) -> None:
        async with unisono.client("node1:7000", "nowhere:7000") as client:
            visits = await client.replicated("visits", Counter)
            cluster.partition([1], [2])
            result = visits.add()
            await asyncio.sleep(2)
            assert not client.is_synced
            cluster.heal()
            assert await result == 1

    async def main() -> None:
        process = cluster.spawn(2, program)
        await asyncio.sleep(2)
        members.start()
        await process.wait()

    cluster.run(main(), hours=0.1)


def test_reservation_of_a_killed_client_is_released() -> None:
    cluster = Cluster(1)
    members = Members(cluster)

    async def consume(_process: object) -> None:
        async with unisono.client(*members.addresses) as client:
            await (await client.replicated("jobs", Queue)).reserve()
            await asyncio.Event().wait()

    async def main() -> None:
        members.start()
        await members.wait_until_synced()
        jobs = await members.nodes[1].replicated("jobs", Queue)
        await jobs.put("resize")
        consumer = cluster.spawn(1, consume)
        await jobs.until(lambda: not len(jobs))
        consumer.kill()
        assert await jobs.get() == "resize"

    cluster.run(main(), hours=0.1)


def test_client_stays_with_its_cluster() -> None:
    pin = ClusterPin(None)
    assert not pin.check_names("shop", "default")
    assert "cluster 'bank'" in pin.check_names("bank", "default")
    assert "namespace 'billing'" in pin.check_names("shop", "billing")
    assert not pin.check_id("a", b"1")
    assert not pin.adopt("a", b"1")
    assert "another cluster" in pin.check_id("b", b"2")
    assert not pin.check_id("a", b"2")
    assert pin.adopt("a", b"2")
    assert not pin.check_id("b", b"2")
