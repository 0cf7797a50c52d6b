"""Tests of several nodes from `connect` in one process, which share its replica."""

import asyncio
from pathlib import Path

import pytest

import unisono
from unisono._client.sharing.pipe import UNREAD_WRITES_MAX, open_pipe
from unisono.replicated import Dict, Set
from unisono.testing import Cluster


async def opened(node: unisono.Node) -> unisono.Node:
    await node.open()
    return node


async def close(node: unisono.Node) -> None:
    await node.__aexit__(None, None, None)


def test_connections_have_their_own_objects_and_locks() -> None:
    cluster = Cluster(1)

    async def main() -> None:
        process = cluster.process(1)
        async with unisono.connect(process) as first, unisono.connect(process) as second:
            ours, theirs = await asyncio.gather(
                first.replicated("config", Dict), second.replicated("config", Dict)
            )
            await theirs.set("large", "x" * 500_000)
            await ours.latest()
            assert len(ours["large"]) == 500_000
            async with first.lock("refresh"), second.lock("report"):
                assert not await second.lock("refresh").acquire(wait=False)
                assert not await first.lock("report").acquire(wait=False)

    cluster.run(main())


def test_data_and_locks_outlive_the_first_connection() -> None:
    """The only replica is in memory, so nothing would be left if it stopped."""
    cluster = Cluster(1)

    async def main() -> None:
        process = cluster.process(1)
        first = await opened(unisono.connect(process))
        await (await first.replicated("config", Dict)).set("a", 1)
        assert await first.lock("first").acquire()
        async with unisono.connect(process) as second, second.lock("second") as lock:
            await close(first)
            await asyncio.sleep(120)
            await lock.check()
            async with unisono.connect(process) as third:
                assert (await third.replicated("config", Dict))["a"] == 1
                assert await third.lock("first").acquire(wait=False)
                assert not await third.lock("second").acquire(wait=False)
        async with unisono.connect(process) as later:
            assert await later.members("unisono/default") == ()
            assert "a" not in await later.replicated("config", Dict)

    cluster.run(main())


def test_connection_starts_another_replica_if_the_first_is_aborted(tmp_path: Path) -> None:
    cluster = Cluster(1)

    async def main() -> None:
        process = cluster.process(1)
        first, second = (unisono.connect(process, data_dir=tmp_path) for _ in range(2))
        async with first, second:
            config = await second.replicated("config", Dict)
            first.close()
            await asyncio.sleep(5)
            await config.set("a", 1)
            assert config["a"] == 1

    cluster.run(main())


def test_later_connection_can_use_mergeable_objects_and_the_store() -> None:
    cluster = Cluster(1)

    async def main() -> None:
        process = cluster.process(1)
        async with unisono.connect(process, voters=1), unisono.connect(process) as second:
            assert await (await second.replicated("seen", Set, writes="always")).add("a")
            assert (await second.store.status()).is_available

    cluster.run(main())


def test_different_data_directory_is_refused(tmp_path: Path) -> None:
    cluster = Cluster(1)

    async def main() -> None:
        process = cluster.process(1)
        async with unisono.connect(process, data_dir=tmp_path / "a"):
            async with unisono.connect(process, data_dir=tmp_path / "a") as same:
                await same.replicated("config", Dict)
            with pytest.raises(unisono.UsageError, match="pass the same `data_dir` to both"):
                await unisono.connect(process, data_dir=tmp_path / "b").open()

    cluster.run(main())


async def test_pipe_applies_back_pressure_and_delivers_everything_before_the_end() -> None:
    ours, theirs = open_pipe(asyncio.get_running_loop())
    for _ in range(UNREAD_WRITES_MAX):
        ours.sendmsg([b"ab", b"c"], (), 0)
    with pytest.raises(BlockingIOError):
        ours.sendmsg([b"d"], (), 0)
    writable, buffer, received = asyncio.Event(), memoryview(bytearray(2)), b""
    ours.watch_writable(writable.set)
    await asyncio.sleep(0)
    assert not writable.is_set()
    assert [theirs.recv_into(buffer), theirs.recv_into(buffer)] == [2, 1]
    await writable.wait()
    ours.close()
    while count := theirs.recv_into(buffer):
        received += buffer[:count]
    assert received == b"abc" * (UNREAD_WRITES_MAX - 1)
    with pytest.raises(BrokenPipeError):
        theirs.sendmsg([b"d"], (), 0)
