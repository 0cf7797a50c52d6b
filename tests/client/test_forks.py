"""fork() in a program that holds connections, and connections that a program has forgotten."""

import asyncio
import gc
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import unisono
from tests.client.fake_daemon import FakeDaemon, ThreadedDaemon, daemon_in_thread
from unisono import Gap, Message, blocking
from unisono._linux import forks

PARENT_AND_CHILD = """
import asyncio, os, sys, threading
import unisono, unisono.blocking

def in_child(act):
    child = os.fork()
    if child == 0:
        act()
        sys.exit(7)  # the usual end of a child: `with` blocks are left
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
            refused(lambda: node.members("g"))
            with unisono.blocking.connect(sys.argv[1]) as own, own.group("own") as other:
                other.send(b"own")

        in_child(act)
        group.send(b"parent")
        waiting.join(10)
        group.send(b"parent again")
        assert group.next(60).data == b"parent again"

async def in_loop():
    async with unisono.connect(sys.argv[1]) as node, node.group("g") as group:
        await group.next()
        in_child(lambda: None)
        await group.send(b"parent")
        assert (await group.next(60)).data == b"parent"

in_threads() if sys.argv[2] == "threads" else asyncio.run(in_loop())
"""


@pytest.fixture
def daemon(tmp_path: Path) -> Iterator[ThreadedDaemon]:
    with daemon_in_thread(tmp_path, distinct_pids=True) as daemon:
        yield daemon


@pytest.mark.parametrize("how", ["threads", "loop"])
def test_child_when_forked_then_refused_and_the_parent_goes_on(
    daemon: ThreadedDaemon, tmp_path: Path, how: str
) -> None:
    command = [sys.executable, "-c", PARENT_AND_CHILD, str(tmp_path), how]
    done = subprocess.run(command, capture_output=True, text=True, timeout=50, check=False)
    assert done.returncode == 0, done.stderr
    assert b"child" not in daemon.run(lambda fake: fake.messages)


class Forked:
    """A connection that a child gives up, or fails to."""

    def __init__(self, fails: bool) -> None:
        self.fails = fails
        self.is_disowned = False

    def disown(self) -> None:
        self.is_disowned = True
        if self.fails:
            raise RuntimeError("the loop is closed")


def test_connections_when_some_fail_to_be_given_up_then_the_others_are_all_the_same() -> None:
    connections = [Forked(fails=number % 2 == 0) for number in range(10)]
    for connection in connections:
        forks.watch(connection)
    child = os.fork()
    if not child:
        os._exit(sum(connection.is_disowned for connection in connections))
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 10
    assert not any(connection.is_disowned for connection in connections)


async def test_group_when_forgotten_then_warned_and_no_longer_a_member(tmp_path: Path) -> None:
    async def forget(node: unisono.Node) -> None:
        group = node.group("g")
        await group.join()
        assert daemon.members(b"g")

    async with FakeDaemon(tmp_path, distinct_pids=True) as daemon:
        async with unisono.connect(tmp_path) as node:
            with pytest.warns(ResourceWarning, match="'g' was never left"):
                await forget(node)
            while daemon.members(b"g"):
                await asyncio.sleep(0)


async def test_group_when_only_a_task_reads_it_then_it_is_kept(tmp_path: Path) -> None:
    """A task that nobody keeps either: the loop would forget it, and its group with it."""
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


def test_blocking_group_when_the_daemon_returns_then_no_thread_reads_an_event_twice(
    daemon: ThreadedDaemon, tmp_path: Path
) -> None:
    with blocking.connect(tmp_path, reconnect=True) as node, node.group("g") as group:
        group.next(60)
        group.send_many([b"%d" % number for number in range(100)])
        first = group.next(60)
        assert isinstance(first, Message)
        daemon.wait(FakeDaemon.die)
        daemon.wait(FakeDaemon.start)
        found = [first.data]
        for event in group:
            if isinstance(event, Gap):
                break
            assert isinstance(event, Message)
            found.append(event.data)
        assert found == [b"%d" % number for number in range(100)]
