"""Tests of damaged, copied and misused data directories through the public API."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.replication.storage.model import replace_in
from tests.store.embedded.cluster import unique_addresses
from unisono import Dict, StorageError
from unisono.replication.storage import maintenance
from unisono.testing import Cluster, Process

PEERS = [f"10.0.0.{number}:7000" for number in (1, 2, 3)]


async def read(items: Dict) -> dict[Any, Any]:
    return {key: value async for key, value in items.items()}


class Bank:
    """An application with a durable dict, on embedded members of a simulated cluster."""

    def __init__(self, root: Path) -> None:
        self.cluster = Cluster(3, daemons=False)
        self.root = root
        self.accounts: dict[int, Dict] = {}
        self._processes: dict[int, Process] = {}

    def embed(self, number: int, peers: list[str]) -> unisono.Cluster:
        listen, data_dir = PEERS[number - 1], self.root / str(number)
        return unisono.embedded("bank", listen=listen, peers=peers, key_file="k", data_dir=data_dir)

    async def _serve(self, process: Process) -> None:
        async with self.embed(process.node, PEERS) as node:
            await node.ready()
            self.accounts[process.node] = await node.open("accounts", Dict)
            await asyncio.Event().wait()

    async def start(self, *numbers: int) -> None:
        for number in numbers:
            self._processes[number] = self.cluster.spawn(number, self._serve)
        while not self.accounts.keys() >= {*numbers}:
            await asyncio.sleep(0.1)

    async def stop(self, *numbers: int) -> None:
        for number in numbers:
            task = self._processes[number].task
            assert task is not None
            task.cancel()
            await asyncio.wait([task])
            del self.accounts[number]

    async def read_all(self) -> list[dict[str, str]]:
        return [await read(self.accounts[number]) for number in (1, 2, 3)]


@pytest.mark.long
def test_flipped_bit_is_neither_served_nor_spread(tmp_path: Path) -> None:
    bank = Bank(tmp_path)

    async def main() -> None:
        await bank.start(1, 2, 3)
        await bank.accounts[1].set("ann", "balance=1000")
        await bank.read_all()
        await bank.stop(1, 2, 3)
        replace_in(tmp_path / "3" / "main.db", b"balance=1000", b"balance=9000")
        await bank.start(3, 2, 1)
        for number in (1, 2):
            assert await bank.read_all() == [{"ann": "balance=1000"}] * 3
            await bank.stop(number)
            await bank.start(number)
        assert await bank.read_all() == [{"ann": "balance=1000"}] * 3

    bank.cluster.run(main())
    assert (tmp_path / "3" / "main.damaged-1" / "main.db").exists()


@pytest.mark.long
@pytest.mark.parametrize("others_keep_running", [False, True])
def test_running_a_stale_member_alone_loses_nothing(
    tmp_path: Path, others_keep_running: bool
) -> None:
    bank = Bank(tmp_path)

    async def open_alone(_process: Process) -> None:
        with pytest.raises(StorageError, match="cannot be opened by one member alone"):
            async with bank.embed(1, PEERS[:1]):
                pass

    async def main() -> None:
        await bank.start(1, 2, 3)
        await bank.accounts[1].set("first", "1")
        await bank.stop(1)
        await bank.accounts[2].set("second", "2")
        stopped = () if others_keep_running else (2, 3)
        await bank.stop(*stopped)
        task = bank.cluster.spawn(1, open_alone).task
        assert task is not None
        await task
        await bank.start(1, *stopped)
        assert await bank.read_all() == [{"first": "1", "second": "2"}] * 3

    bank.cluster.run(main())


@asynccontextmanager
async def run_alone(data_dir: Path) -> AsyncIterator[Dict]:
    (address,) = unique_addresses(1)
    async with unisono.embedded("shop", listen=address, data_dir=data_dir) as node:
        yield await node.open("carts", Dict)


@pytest.mark.long
@pytest.mark.anyio
async def test_copy_of_a_running_member_is_complete_or_refused(tmp_path: Path) -> None:
    async with run_alone(tmp_path / "live") as carts:
        await carts.set("ann", 1)
        for name, omitted in (("copy", "*.sock"), ("part", "*-wal")):
            ignore = shutil.ignore_patterns("*.sock", omitted)
            shutil.copytree(tmp_path / "live", tmp_path / name, ignore=ignore)
        await asyncio.to_thread(maintenance.backup, tmp_path / "live", tmp_path / "backup")
    await asyncio.to_thread(maintenance.restore, tmp_path / "backup", tmp_path / "restored")
    for name in ("live", "copy", "restored"):
        async with run_alone(tmp_path / name) as carts:
            assert await read(carts) == {"ann": 1}
    with pytest.raises(StorageError, match="has lost recent writes"):
        async with run_alone(tmp_path / "part"):
            pass


def test_directory_of_another_namespace_is_refused(tmp_path: Path) -> None:
    cluster = Cluster(1)

    async def program(process: Process) -> None:
        async with process.member(data_dir=tmp_path, namespace="shop"):
            with pytest.raises(StorageError, match="in use by a running member"):
                async with process.member(data_dir=tmp_path, namespace="bank"):
                    pass
        with pytest.raises(StorageError, match="group name that created it"):
            async with process.member(data_dir=tmp_path, namespace="bank"):
                pass

    async def main() -> None:
        task = cluster.spawn(1, program).task
        assert task is not None
        await task

    cluster.run(main())
