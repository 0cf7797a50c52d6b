"""Backups of running members, and restoring them."""

import asyncio
import os
import shutil
from pathlib import Path

import pytest

import unisono
from tests.store.server.admin.fleet import Fleet, simulate
from tests.support.loopback import LOOP
from unisono import Counter, Dict, StorageError, Unavailable, admin, blocking
from unisono.testing import Cluster

LISTEN = f"{LOOP}.72.1:17472"


@pytest.mark.long
def test_live_backup_restores_every_acknowledged_write(tmp_path: Path) -> None:
    file, is_restored = tmp_path / "backup", False

    def data_dir(number: int) -> Path:
        return tmp_path / f"{'new' if is_restored else 'old'}{number}"

    async def scenario(cluster: Cluster, fleet: Fleet) -> None:
        nonlocal is_restored
        await fleet.start(1, 2, 3)
        account = await fleet.nodes[1].open("account", Counter)
        cluster.partition([1, 2], [3])
        await account.add(30)  # member 3 misses this
        cluster.heal()
        acknowledged = [*fleet.acknowledged]
        await fleet[3].backup(file)
        old = await fleet[1].store_status()
        await fleet.stop(1, 2, 3)

        admin.restore_backup(file, tmp_path / "new2", forget_revocations=True)
        is_restored, fleet.acknowledged = True, acknowledged
        await fleet.start(1, 2, 3)
        await fleet.check()
        assert await (await fleet.nodes[1].open("account", Counter)).get() == 30
        assert (await fleet[1].store_status()).cluster != old.cluster

    simulate(3, scenario, data_dir=data_dir)


def test_only_a_stale_backup_works_without_a_majority(tmp_path: Path) -> None:
    async def scenario(_: Cluster, fleet: Fleet) -> None:
        await fleet.start(1, 2, 3)
        await fleet.stop(2, 3)
        with pytest.raises(Unavailable, match="no majority"):
            await fleet[1].backup(tmp_path / "backup", timeout=1)
        assert not os.listdir(tmp_path)
        await fleet[1].backup(tmp_path / "backup", stale=True)
        assert {*fleet.acknowledged} <= {*admin.read_object(tmp_path / "backup", "orders")}

    simulate(3, scenario)


@pytest.mark.long
async def test_writes_during_a_backup_are_excluded(tmp_path: Path) -> None:
    file = tmp_path / "backup"
    async with unisono.embedded("shop", data_dir=tmp_path / "data") as node:
        items = await node.open("items", Dict)
        expected = {key: bytes(200_000) for key in range(20)}
        await asyncio.gather(*(items.set(*item) for item in expected.items()))
        writes = []
        await node.admin.backup(
            file, progress=lambda *_: writes.append(items.set(19 - len(writes) % 20, b"late"))
        )
        await asyncio.gather(*writes)
        assert await items.get(19) == b"late"
    assert admin.read_object(file, "items") == expected
    assert file.stat().st_mode & 0o777 == 0o600


@pytest.mark.long
async def test_cancelled_backup_leaves_no_file(tmp_path: Path) -> None:
    async with unisono.embedded("shop", data_dir=tmp_path / "data") as node:
        items = await node.open("items", Dict)
        await asyncio.gather(*(items.set(key, bytes(200_000)) for key in range(20)))
        backup = asyncio.create_task(
            node.admin.backup(tmp_path / "backup", progress=lambda *_: backup.cancel())
        )
        with pytest.raises(asyncio.CancelledError):
            await backup
        while os.listdir(tmp_path) != ["data"]:
            assert not (tmp_path / "backup").exists()
            await asyncio.sleep(0.001)


def test_blocking_backup_includes_every_object(tmp_path: Path) -> None:
    data_dir, file = tmp_path / "data", tmp_path / "backup"
    with blocking.embedded("shop", listen=LISTEN, data_dir=data_dir) as node:
        node.open("visits", Counter).add(3)
        node.open("sessions", Dict).set("ann", 1)
        assert {"sessions", "visits"} <= {each.name for each in node.admin.objects()}
        node.admin.backup(file)
        assert node.admin.add_member(LISTEN).members == node.admin.store_status().members
        shutil.copy(data_dir / "main.db", tmp_path / "copy.db")
    assert admin.read_object(file, "sessions") == {"ann": 1}
    assert admin.read_object(file, "visits") == 3
    with pytest.raises(StorageError, match="not a backup"):
        admin.restore_backup(tmp_path / "copy.db", tmp_path / "new")


@pytest.mark.long
@pytest.mark.parametrize("origin", ["restore", "force"])
def test_new_cluster_raises_tokens_and_rejects_old_data(tmp_path: Path, origin: str) -> None:
    directories = {number: tmp_path / str(number) for number in (1, 2, 3)}
    size = 3

    async def scenario(cluster: Cluster, fleet: Fleet) -> None:
        nonlocal size
        await fleet.start(1, 2, 3)
        acknowledged = [*fleet.acknowledged]
        async with fleet.nodes[3].lock("job"):
            await fleet[1].backup(tmp_path / "backup")
            await fleet.stop(1)
        await fleet.wait_for_writes()
        async with fleet.nodes[2].lock("job") as lock:
            lost_token = lock.token
        await fleet.stop(2, 3)

        size, fleet.acknowledged, directories[2] = 2, acknowledged, tmp_path / "new2"
        if origin == "force":
            admin.force_new_cluster(directories[1])
        else:
            directories[1] = tmp_path / "new1"
            for number in (1, 2):
                admin.restore_backup(
                    tmp_path / "backup", directories[number], forget_revocations=True
                )
        await fleet.start(1, 2)
        async with fleet.nodes[2].lock("job") as lock:
            assert lock.token > lost_token

        old = admin.read_object(directories[3], "orders")
        with pytest.raises(StorageError, match="belongs to cluster"):
            async with cluster.member(3, data_dir=directories[3]) as node:
                await node.ready()
        assert admin.read_object(directories[3], "orders") == old
        await fleet.check()

    simulate(3, scenario, data_dir=directories.get, voters=lambda _: size)
