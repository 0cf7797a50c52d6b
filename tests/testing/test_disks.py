"""Tests of data directories and disk faults in `unisono.testing.Cluster`."""

import asyncio
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest

import unisono
from unisono import Dict, Unavailable
from unisono._base.ids import NodeId
from unisono.testing import Cluster, Process


class Members:
    """One program per node, each of which opens the same dict."""

    def __init__(self, nodes: int, directory: Path | None) -> None:
        self.cluster = Cluster(nodes)
        self.nodes: dict[int, unisono.Cluster] = {}
        self.dicts: dict[int, Dict] = {}
        self._directory = directory

    async def _serve(self, process: Process) -> None:
        data_dir = self._directory and self._directory / str(process.node)
        async with process.member(data_dir=data_dir) as node:
            await node.ready()
            self.nodes[process.node] = node
            self.dicts[process.node] = await node.open("d", Dict)
            await asyncio.Event().wait()

    async def start(self, *nodes: int) -> None:
        for node in nodes:
            self.dicts.pop(node, None)
            self.cluster.start(node)
            self.cluster.spawn(node, self._serve)
        while not self.dicts.keys() >= {*nodes}:
            await asyncio.sleep(0.1)

    def run(self, test: Callable[[], Coroutine[Any, Any, None]]) -> None:
        async def main() -> None:
            await self.start(*self.cluster.nodes)
            await self.dicts[1].set("key", "old")
            await test()

        self.cluster.run(main(), hours=0.1)


def test_power_off_loses_only_the_unsynced_write(tmp_path: Path) -> None:
    members = Members(1, tmp_path)

    async def test() -> None:
        members.cluster._disks[NodeId(1)].delay_seconds = 1
        pending = asyncio.ensure_future(members.dicts[1].set("key", "new"))
        await asyncio.sleep(0.5)
        assert not pending.done()
        pending.cancel()
        members.cluster.power_off(1)
        await members.start(1)
        assert await members.dicts[1].get("key") == "old"

    members.run(test)


@pytest.mark.long
def test_run_with_data_directories_is_deterministic(tmp_path: Path) -> None:
    def run(directory: Path) -> str:
        members = Members(2, directory)

        async def test() -> None:
            members.cluster.power_off(2)
            await members.start(2)

        members.run(test)
        return members.cluster.digest

    assert run(tmp_path / "a") == run(tmp_path / "b")


def test_wipe_disk_deletes_only_the_store(tmp_path: Path) -> None:
    members = Members(1, tmp_path)

    async def test() -> None:
        (tmp_path / "1" / "notes").touch()
        members.cluster.wipe_disk(1)
        await members.start(1)
        assert not await members.dicts[1].contains("key")

    members.run(test)
    assert (tmp_path / "1" / "notes").exists()


def test_member_without_a_directory_uses_the_disk_of_its_node() -> None:
    cluster = Cluster(1)

    async def add() -> int:
        cluster.start(1)
        cluster.start_members()
        async with unisono.connect(cluster.url) as client:
            return await (await client.open("visits", unisono.Counter)).add()

    async def main() -> None:
        assert await add() == 1
        cluster.power_off(1)
        assert await add() == 2
        await cluster.stop_member(1)  # this replaces the entries with a snapshot
        assert await add() == 3
        async with cluster.member(1) as second:
            await second.ready()
            status = await second.admin.store_status()
            assert [each.role for each in status.members].count("spare") == 1
        cluster.wipe_disk(1)
        assert await add() == 1

    cluster.run(main(), hours=0.1)


@pytest.mark.long
@pytest.mark.parametrize("has_files", [False, True])
def test_damaged_disk_is_repaired(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, has_files: bool
) -> None:
    members = Members(3, tmp_path if has_files else None)

    async def test() -> None:
        members.cluster.damage_disk(3)
        await members.start(3)
        assert await members.dicts[3].get("key") == "old"

    members.run(test)
    assert "is damaged" in caplog.text


@pytest.mark.long
@pytest.mark.parametrize("has_files", [False, True])
def test_member_that_took_a_lock_recovers_from_a_full_disk(tmp_path: Path, has_files: bool) -> None:
    members = Members(3, tmp_path if has_files else None)

    async def test() -> None:
        async with members.nodes[3].lock("job"):
            pass
        members.cluster.fill_disk(3)
        await members.dicts[1].set("key", "new")
        await asyncio.sleep(1)
        with pytest.raises(Unavailable, match="No space"):
            await members.dicts[3].get("key")
        members.cluster.fill_disk(3, full=False)
        await asyncio.sleep(5)
        async with members.nodes[3].lock("job"):
            assert await members.dicts[3].get("key") == "new"

    members.run(test)
