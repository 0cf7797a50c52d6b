"""Tests of restarts, lost memory and failing disks on a simulated cluster."""

import asyncio
import shutil
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.store.support.lab import read_all
from unisono import (
    ConnectionLost,
    Counter,
    Dict,
    StorageError,
)
from unisono.replication.host import create_host
from unisono.replication.replica import create_driver
from unisono.replication.storage import maintenance
from unisono.replication.store import ThreadedStore, open_store
from unisono.store.state.catalog import Catalog
from unisono.testing import Cluster, Process


class Members:
    """One member on each node of a simulated cluster."""

    def __init__(self, size: int, directory: Path | None) -> None:
        self.cluster = Cluster(size)
        self.directory = directory
        self.nodes: dict[int, unisono.Cluster] = {}
        self.processes: dict[int, Process] = {}

    def run(self, scenario: Callable[[], Awaitable[None]]) -> None:
        async def main() -> None:
            await self.start(*self.cluster.nodes)
            try:
                await scenario()
            finally:
                await self.stop(*self.nodes)

        self.cluster.run(main(), hours=0.3)

    async def start(self, *numbers: int) -> None:
        for number in numbers:
            self.processes[number] = self.cluster.process(number)
            self.nodes[number] = self.processes[number].member(
                data_dir=self.directory and self.directory / str(number),
                voters=len(self.cluster.nodes),
                timeout=60,
                reconnect=False,
            )
            await self.nodes[number].__aenter__()

    async def stop(self, *numbers: int) -> None:
        nodes = [self.nodes.pop(number) for number in numbers]
        await asyncio.gather(*(node.__aexit__(None, None, None) for node in nodes))

    async def open(self, count: int = 3) -> list[Dict]:
        """Open one `Dict` on the first running members, once they are ready."""
        nodes = [self.nodes[number] for number in sorted(self.nodes)[:count]]
        await asyncio.gather(*(each.ready() for each in nodes))
        return [await each.open("object", Dict) for each in nodes]


@pytest.fixture
def members() -> Members:
    return Members(3, None)


@pytest.fixture
def durable(tmp_path: Path) -> Members:
    return Members(3, tmp_path)


def test_namespaces_are_separate() -> None:
    cluster = Cluster(1)

    async def main() -> None:
        one, two = (cluster.member(1, namespace=name) for name in "ab")
        async with one, two:
            assert await (await one.open("object", Counter)).add() == 1
            assert not await (await two.open("object", Dict)).count()

    cluster.run(main())


def test_write_survives_restart_of_the_only_process_that_opened_it(members: Members) -> None:
    async def scenario() -> None:
        (items,) = await members.open(1)
        await items.set("balance", 5)
        members.processes[1].kill()
        await members.stop(1)
        await members.start(1)
        assert await (await members.open(1))[0].get("balance") == 5

    members.run(scenario)


@pytest.mark.long
def test_member_that_lost_its_data_does_not_vote(durable: Members, tmp_path: Path) -> None:
    async def scenario() -> None:
        one, _, _ = await durable.open()
        durable.cluster.partition([1, 2], [3])
        await asyncio.sleep(10)
        await one.set("confirmed", True)
        durable.cluster.partition([1], [2], [3])
        await durable.stop(2)
        shutil.rmtree(tmp_path / "2")
        await durable.start(2)
        durable.cluster.partition([1], [2, 3])
        two = await durable.nodes[2].open("object", Dict)
        reading = asyncio.ensure_future(two.get("confirmed"))
        await asyncio.sleep(30)
        assert not reading.done()
        durable.cluster.heal()
        assert await reading
        assert await one.get("confirmed")

    durable.run(scenario)


@asynccontextmanager
async def full_disk(directory: Path) -> AsyncGenerator[None, None]:
    """Make all writes to the store in `directory` fail."""
    write = ThreadedStore.write

    async def refuse(store: ThreadedStore, transaction: Any) -> None:
        if store.location == str(directory):
            raise StorageError("no space left on device")
        await write(store, transaction)

    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(ThreadedStore, "write", refuse)
        yield


@pytest.mark.long
def test_calls_raise_while_the_disk_is_full_and_recover(durable: Members, tmp_path: Path) -> None:
    async def scenario() -> None:
        one, _, three = await durable.open()
        await one.set("token", "ann")
        async with full_disk(tmp_path / "3"):
            await one.set("filler", 1)
            await one.pop("token")
            await asyncio.sleep(5)
            for use in (lambda: three.get("token"), three.count, lambda: three.set("a", 1)):
                with pytest.raises(unisono.Unavailable, match="no space"), unisono.timeout(1):
                    await use()
        await asyncio.sleep(10)
        assert await read_all(three) == {"filler": 1}
        assert await three.increment("balance", 1) == 1

    durable.run(scenario)


@pytest.mark.long
def test_clock_that_is_ahead_does_not_make_an_old_log_win(durable: Members) -> None:
    """Only member 1 keeps the view that it started under the wrong clock as its latest."""

    async def scenario() -> None:
        await durable.open()
        await durable.stop(1, 2, 3)
        durable.cluster.set_clock(1, 300)
        await durable.start(1, 2)
        await (await durable.open(1))[0].set("old", 1)
        await durable.stop(1, 2)
        durable.cluster.set_clock(1, 0)
        await durable.start(2, 3)
        await (await durable.open(1))[0].set("new", 2)
        await durable.start(1)
        for each in await durable.open():
            assert await read_all(each) == {"old": 1, "new": 2}

    durable.run(scenario)


@pytest.mark.long
def test_no_read_shows_a_write_before_a_majority_has_stored_it(
    durable: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write = ThreadedStore.write
    may_write = asyncio.Event()

    async def delay(store: ThreadedStore, transaction: Any) -> None:
        if store.location != str(tmp_path / "1"):
            await may_write.wait()
        await write(store, transaction)

    async def scenario() -> None:
        replicas = await durable.open()
        await replicas[0].set("key", "stored")
        mirrors = [await each.mirror(max_staleness=60) for each in replicas]
        monkeypatch.setattr(ThreadedStore, "write", delay)
        pending = asyncio.ensure_future(replicas[0].set("key", "pending"))
        await asyncio.sleep(0.1)
        reads = [asyncio.ensure_future(each.get("key")) for each in replicas]
        await asyncio.sleep(3)
        seen = [each["key"] for each in mirrors] + [each.result() for each in reads if each.done()]
        may_write.set()
        assert ({*seen}, pending.done()) == ({"stored"}, False)
        await asyncio.gather(pending, *reads)
        assert [(await each.latest())["key"] for each in mirrors] == ["pending"] * 3

    durable.run(scenario)


def test_voter_restarted_without_its_data_dir_is_warned(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Members of the store cannot do that, but the replicas of AIS and applications can."""
    cluster = Cluster(3)

    async def run_replica(process: Process, has_store: bool) -> None:
        store = open_store(tmp_path / str(process.node), b"log") if has_store else None
        async with process.connect() as connection:
            host = create_host(connection._node)
            driver = await create_driver(host, Catalog(), store=store)
            async with driver.run(host, host.group(b"log")):
                await asyncio.Event().wait()

    async def main() -> None:
        *_, voter = (cluster.spawn(node, run_replica, True) for node in cluster.nodes)
        await asyncio.sleep(5)
        cluster.spawn(3, run_replica, False)
        await asyncio.sleep(5)
        assert not caplog.text
        voter.kill()
        await asyncio.sleep(5)
        assert caplog.text.count("node3 is absent, and this process cannot take its place") == 1

    cluster.run(main())


def test_wait_for_a_lost_daemon_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    cluster = Cluster(1)

    async def main() -> None:
        async with cluster.member(1, reconnect=True) as node:
            await node.ready()
            cluster.crash(1)
            await asyncio.sleep(10)

    cluster.run(main())
    assert "this member has lost its daemon" in caplog.text


def test_reads_raise_after_the_daemon_is_lost(members: Members) -> None:
    async def scenario() -> None:
        (items,) = await members.open(1)
        members.cluster.crash(1)
        await asyncio.sleep(1)
        with pytest.raises(ConnectionLost):
            await items.count()

    members.run(scenario)


def test_unusable_data_dir_is_reported_on_opening(tmp_path: Path) -> None:
    cluster = Cluster(3)

    async def main() -> None:
        async with cluster.member(1, data_dir=tmp_path / "data"):
            with pytest.raises(StorageError):
                await cluster.member(2, data_dir=tmp_path / "data").__aenter__()

    cluster.run(main())


@pytest.mark.long
def test_tokens_increase_whenever_a_backup_is_restored(tmp_path: Path) -> None:
    members = Members(1, tmp_path)

    async def take_tokens() -> list[int]:
        tokens = []
        for _ in range(3):
            async with members.nodes[1].lock("lock") as lock:
                tokens.append(lock.token)
        await members.stop(1)
        return tokens

    async def scenario() -> None:
        tokens = await take_tokens()
        maintenance.backup(tmp_path / "1", tmp_path / "backup")
        for is_restored in (False, False, True, True, False):
            if is_restored:
                shutil.rmtree(tmp_path / "1")
                maintenance.restore(tmp_path / "backup", tmp_path / "1")
            else:
                maintenance.force_new_cluster(tmp_path / "1")
            await members.start(1)
            tokens += await take_tokens()
        assert tokens == sorted(set(tokens))

    members.run(scenario)
