"""Running clients and locks after a restore, a forced cluster or a drill."""

import asyncio
import shutil
from pathlib import Path

import pytest

import unisono
from tests.store.support.simulated_members import Members, in_listed_order  # noqa: F401  # a fixture
from unisono import ConfigError, Dict, admin
from unisono.testing import Cluster

pytestmark = pytest.mark.usefixtures("in_listed_order")


async def stop(members: Members, *nodes: int) -> None:
    members.kill(*nodes)
    await asyncio.sleep(1)


def restore(data_dir: Path) -> None:
    file = data_dir.with_suffix(".backup")
    admin.backup_store(data_dir, file)
    shutil.rmtree(data_dir)
    admin.restore_backup(file, data_dir, forget_revocations=True)


@pytest.mark.long
def test_running_client_follows_a_recovery(tmp_path: Path) -> None:
    """It has only ever used a member that is lost, and its lock is in the surviving log."""
    cluster = Cluster(2)
    members = Members(cluster, directory=tmp_path)

    async def main() -> None:
        members.start()
        await members.wait_until_synced()
        async with unisono.connect(members.url) as client:
            orders = await client.open("orders", Dict)
            await orders.set("before", 1)
            held = await asyncio.create_task(client.lock("job").acquire())
            token, session = held.token, client.lease.id
            await stop(members)
            admin.force_new_cluster(tmp_path / "2")
            members.voters = 1
            members.start(2)
            assert await orders.get("before") == 1
            assert await held.lost()
            async with client.lock("job") as again:
                assert again.token > token
            assert client.lease.id != session

    cluster.run(main(), hours=0.1)


@pytest.mark.long
@pytest.mark.parametrize("is_forced", [False, True], ids=["restored", "forced"])
def test_drill_does_not_take_over_a_running_client(tmp_path: Path, is_forced: bool) -> None:
    """It runs at the client's address, where the majority cannot reach it."""
    cluster = Cluster(3)
    members = Members(cluster, directory=tmp_path)

    async def main() -> None:
        members.start()
        await members.wait_until_synced()
        async with unisono.connect(members.url, timeout=None) as client:
            orders, session = await client.open("orders", Dict), client._session
            await orders.set("before", 1)
            await stop(members, 1)
            cluster.partition([1], [2, 3])
            (admin.force_new_cluster if is_forced else restore)(tmp_path / "1")
            await asyncio.sleep(5)
            await orders.set("after", 2)
            members.voters = 1
            members.start(1)
            await members.wait_until_synced()
            for _ in range(3):
                session.step(session.core.channel.on_failure, OSError("cut by the test"))
                assert await orders.get("after") == 2
            if not is_forced:
                await stop(members, 2, 3)
                with pytest.raises(ConfigError, match="may be a drill"):
                    await orders.get("after")
                members.voters = 3
                members.start(2, 3)
                await members.wait_until_synced()
                assert await orders.get("after") == 2

    cluster.run(main(), hours=0.1)


@pytest.mark.parametrize("is_in_use", [False, True], ids=["closed", "in-use"])
def test_lock_delay_is_visible_and_can_be_ended(
    tmp_path: Path, is_in_use: bool, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = Cluster(1)
    members = Members(cluster, directory=tmp_path)

    async def main() -> None:
        members.start()
        async with unisono.connect(members.url, lease=290) as slow:
            async with slow.lock("migration"):
                pass
            if not is_in_use:
                await slow.close()
            await stop(members)
        restore(tmp_path / "1")
        members.start()
        await members.wait_until_synced()
        node = members.nodes[1]
        (wait,) = (await node.admin.store_status()).waits
        assert wait.kind == "lock-delay"
        assert wait.seconds_left
        assert wait.seconds_left > 232 if is_in_use else wait.seconds_left < 30
        assert not await node.lock("job").acquire(wait=False)
        assert await node.admin.end_lock_delay()
        assert not (await node.admin.store_status()).waits
        assert not await node.admin.end_lock_delay()
        assert await node.lock("job").acquire(wait=False)

    cluster.run(main(), hours=0.1)
    assert caplog.text.count("Lock delay of") == 1


def test_lock_delay_covers_a_session_that_first_locked_after_the_backup(tmp_path: Path) -> None:
    cluster = Cluster(1)
    members = Members(cluster, directory=tmp_path)

    async def main() -> None:
        members.start()
        async with unisono.connect(members.url, lease=290) as slow:
            await (await slow.open("orders", Dict)).set("before", 1)
            await stop(members)
        restore(tmp_path / "1")
        members.start()
        await members.wait_until_synced()
        (wait,) = (await members.nodes[1].admin.store_status()).waits
        assert (wait.seconds_left or 0) > 232

    cluster.run(main(), hours=0.1)
