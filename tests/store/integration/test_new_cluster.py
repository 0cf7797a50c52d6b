"""The lock delay of a new cluster, which may replace one that has lost all of its data."""

import asyncio

import pytest

import unisono
from tests.store.support.simulated_members import Members
from unisono._base.levels import Levels
from unisono.store.server import member
from unisono.testing import Cluster


@pytest.mark.parametrize("size", [2, 3])
def test_new_cluster_outlasts_a_holder_that_cannot_be_told(
    size: int, caplog: pytest.LogCaptureFixture
) -> None:
    """The simulation ends the delay of the first founding, but not that of the second."""
    cluster = Cluster(size + 1)
    members = Members(cluster)
    members.voters, nodes = size, cluster.nodes[:size]
    held: list[unisono.Acquisition | None] = []

    async def hold(_process: object) -> None:
        async with unisono.connect("tls://node1:7000") as old:
            held.append(await old.lock("job").acquire(wait=False))
            await asyncio.Event().wait()

    async def main() -> None:
        members.start(*nodes)
        cluster.spawn(size + 1, hold)
        await asyncio.sleep(3)
        (first,) = held
        assert first
        cluster._clients._is_linked = lambda *_: False
        members.kill(*nodes)
        for disk in cluster._disks.values():
            disk.wipe()
        members.start(*nodes)
        await members.wait_until_synced()
        async with unisono.connect("tls://node1:7000") as new:
            await (await new.open("orders", unisono.Dict)).set("only locks wait", 1)
            assert not await new.lock("job").acquire(wait=False)
            (wait,), began = (await new.admin.store_status()).waits, cluster.now
            assert wait.kind == "lock-delay"
            assert first.is_held
            assert "Lock delay" not in caplog.text
            async with new.lock("job"):
                assert not first.is_held
        assert "Lock delay" in caplog.text
        assert cluster.now < began + (wait.seconds_left or 0) + 1

    cluster.run(main(), hours=0.1)


@pytest.mark.parametrize(("size", "level"), [(1, 6), (2, 5)], ids=["no peers", "level 5"])
def test_new_cluster_without_a_delay(
    size: int, level: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(member, "LEVELS", Levels(level, level))
    members = Members(cluster := Cluster(size))

    async def main() -> None:
        members.start()
        await members.wait_until_synced()
        members.wipe()
        members.start()
        await members.wait_until_synced()
        assert await members.nodes[1].lock("job").acquire(wait=False)

    cluster.run(main(), hours=0.1)
