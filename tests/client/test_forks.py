"""Tests of connections that are inherited through fork() or leaked by the application."""

import asyncio
import gc
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

import unisono
from tests.client.fake_daemon import FakeDaemon, ThreadedDaemon, daemon_in_thread
from tests.support import forked
from unisono import Gap, Message, blocking
from unisono._os import forks

PARENT_AND_CHILD = """
import asyncio, os, sys, threading
import unisono, unisono.blocking
from tests.support.forked import exit_in_child

def in_child(act):
    child = os.fork()
    if child == 0:
        act()
        sys.exit(7)  # a normal exit, which unwinds the `with` blocks
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7

def refused(use):
    try:
        use()
    except unisono.UsageError as reason:
        assert "connect again after fork()" in str(reason), reason
    else:
        raise AssertionError("the child used its parent's connection")

def in_threads():
    with unisono.blocking.connect(sys.argv[1], reconnect=True) as node, node.group("g") as group:
        group.next()
        waiting = threading.Thread(target=group.next, daemon=True)  # holds a lock when we fork
        waiting.start()

        def act():
            refused(lambda: group.send(b"child"))
            refused(group.next)
            refused(lambda: node.admin.group_members("g"))
            with unisono.blocking.connect(sys.argv[1]) as own, own.group("own") as other:
                other.send(b"own")

        in_child(act)
        group.send(b"parent")
        waiting.join(60)
        group.send(b"parent again")
        assert group.next(60).data == b"parent again"

async def in_loop():
    async with unisono.connect(sys.argv[1]) as node, node.group("g") as group:
        await group.next()
        in_child(lambda: None)
        await group.send(b"parent")
        assert (await group.next(60)).data == b"parent"

in_threads() if sys.argv[2] == "threads" else asyncio.run(exit_in_child(in_loop()))
"""


@pytest.fixture
def daemon(tmp_path: Path) -> Iterator[ThreadedDaemon]:
    with daemon_in_thread(tmp_path, distinct_pids=True) as daemon:
        yield daemon


@pytest.mark.parametrize("mode", ["threads", "loop"])
def test_forked_child_cannot_use_or_disturb_parent_connection(
    daemon: ThreadedDaemon, tmp_path: Path, mode: str
) -> None:
    program = tmp_path / "program.py"
    program.write_text(PARENT_AND_CHILD)
    done = forked.run(program, tmp_path, mode, timeout=60)
    assert done.returncode == 0, done.stderr
    assert b"child" not in daemon.run(lambda fake: fake.messages)


class FakeConnection:
    """A fake connection whose `disown` records the call and optionally raises."""

    def __init__(self, fails: bool) -> None:
        self.fails = fails
        self.is_disowned = False

    def disown(self) -> None:
        self.is_disowned = True
        if self.fails:
            raise RuntimeError("the loop is closed")


def test_failing_disown_does_not_skip_other_connections() -> None:
    connections = [FakeConnection(fails=number % 2 == 0) for number in range(10)]
    for connection in connections:
        forks.watch(connection)
    child = os.fork()
    if not child:
        os._exit(sum(connection.is_disowned for connection in connections))
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 10
    assert not any(connection.is_disowned for connection in connections)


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
