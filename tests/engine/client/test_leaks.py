"""Tests of connections that are leaked by the application, or lost with unread events."""

import asyncio
import gc
from collections.abc import Iterator
from pathlib import Path

import pytest

import unisono
from tests.engine.client.fake_daemon import FakeDaemon, ThreadedDaemon, daemon_in_thread
from unisono import Gap, Message, blocking


@pytest.fixture
def daemon(tmp_path: Path) -> Iterator[ThreadedDaemon]:
    with daemon_in_thread(tmp_path, distinct_pids=True) as daemon:
        yield daemon


async def test_leaked_group_warns_and_leaves(tmp_path: Path) -> None:
    async def leak_group(node: unisono.Cluster) -> None:
        group = node.group("g")
        await group.join()
        assert daemon.members(b"g")

    async with FakeDaemon(tmp_path, distinct_pids=True) as daemon:
        async with unisono.connect(tmp_path) as node:
            with pytest.warns(ResourceWarning, match="'g' was never left"):
                await leak_group(node)
            while daemon.members(b"g"):
                await asyncio.sleep(0)


async def test_waiting_task_keeps_group_alive(tmp_path: Path) -> None:
    """The task is unreferenced too, so both would otherwise be garbage-collected."""
    seen: list[bytes] = []

    async def read(group: unisono.Group) -> None:
        async for event in group:
            if isinstance(event, Message):
                seen.append(event.data)
                await group.leave()

    async with FakeDaemon(tmp_path, distinct_pids=True), unisono.connect(tmp_path) as node:
        group = node.group("g")
        await group.join()
        asyncio.get_running_loop().create_task(read(group))
        del group
        for _ in range(10):
            await asyncio.sleep(0)
        gc.collect()
        async with node.group("g") as other:
            await other.send(b"are you there?")
            while not seen:
                await asyncio.sleep(0)


def test_reconnect_does_not_repeat_events(daemon: ThreadedDaemon, tmp_path: Path) -> None:
    with blocking.connect(tmp_path, reconnect=True) as node, node.group("g") as group:
        group.next(60)
        group.send_many([b"%d" % number for number in range(100)])
        first = group.next(60)
        assert isinstance(first, Message)
        daemon.wait(FakeDaemon.die)
        daemon.wait(FakeDaemon.start)
        received = [first.data]
        for event in group:
            if isinstance(event, Gap):
                break
            assert isinstance(event, Message)
            received.append(event.data)
        assert received == [b"%d" % number for number in range(100)]
