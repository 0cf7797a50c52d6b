"""Commits over a real socket: what counts as done, what is in doubt, and what is sent again."""

import asyncio
import threading
import time
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import unisono
from tests.client.fake_daemon import FakeDaemon, daemon_in_thread
from unisono import CommitUnknown, ConnectionLost, Gap, Message, UsageError, View, blocking
from unisono._base.wire import stream_protocol
from unisono._client.limits import CLIENT_INBOX_BYTES_MAX

SECONDS_MAX = 60


@pytest.fixture
async def daemon(tmp_path: Path) -> AsyncIterator[FakeDaemon]:
    async with FakeDaemon(tmp_path, distinct_pids=True) as daemon:
        yield daemon


def connect(daemon: FakeDaemon, *, reconnect: bool = False) -> unisono.Node:
    return unisono.connect(daemon.path.parent, reconnect=reconnect)


async def stop_reading(daemon: FakeDaemon, group: unisono.Group) -> None:
    """One message more, and the daemon reads nothing that comes after it."""
    daemon.reading.clear()
    await group.send(b"last")
    while b"last" not in daemon.messages:
        await asyncio.sleep(0.001)


async def test_commit_when_nobody_reads_then_returns_and_the_message_waits(
    daemon: FakeDaemon,
) -> None:
    async with connect(daemon) as node, node.group("g") as group:
        await group.send(b"before")
        await group.commit(b"write")
        assert daemon.messages == [b"before", b"write"]
        seen = [await group.next(timeout=60) for _ in range(3)]
        assert seen[1:] == [Message(group.me, b"before"), Message(group.me, b"write")]


async def test_commits_when_many_are_under_way_then_they_travel_together(
    daemon: FakeDaemon,
) -> None:
    async with connect(daemon) as node, node.group("g") as group, node.group("g") as other:

        async def read() -> int:
            return sum([isinstance(await other.next(timeout=60), Message) for _ in range(1_001)])

        async with asyncio.TaskGroup() as tasks:
            reader = tasks.create_task(read())
            for number in range(1_000):
                tasks.create_task(group.commit(b"%d" % number))
        assert reader.result() == 1_000
        assert daemon.messages == [b"%d" % number for number in range(1_000)]
        assert len(daemon.batches) < 100


async def test_commit_when_the_daemon_holds_it_back_then_waits(daemon: FakeDaemon) -> None:
    async with connect(daemon) as node, node.group("g") as group:
        await stop_reading(daemon, group)
        commit = asyncio.create_task(group.commit(b"write"))
        await asyncio.sleep(0.05)
        assert not commit.done()
        daemon.reading.set()
        await commit


async def test_commit_when_the_ring_has_broken_then_unknown_and_the_message_says_so(
    daemon: FakeDaemon,
) -> None:
    async with connect(daemon) as node, node.group("g") as group:
        daemon.transitional = True
        with pytest.raises(CommitUnknown, match="the ring changed"):
            await group.commit(b"write")
        daemon.transitional = False
        await group.commit(b"again")
        seen = [await group.next(timeout=60) for _ in range(3)]
        worth = [(event.data, event.transitional) for event in seen if isinstance(event, Message)]
        assert worth == [(b"write", True), (b"again", False)]


async def test_commit_without_quorum_then_unknown_until_a_view_says_otherwise(
    daemon: FakeDaemon,
) -> None:
    daemon.quorate = False
    async with connect(daemon) as node, node.group("g") as group:
        with pytest.raises(CommitUnknown, match="without quorum"):
            await group.commit(b"write")
        mine = stream_protocol.Member(group.me.node_id, group.me.pid)
        daemon.say(stream_protocol.encode_view([mine], [], [], quorate=True))
        while not (isinstance(event := await group.next(timeout=60), View) and event.quorate):
            pass
        await group.commit(b"again")


async def test_commit_when_the_daemon_dies_then_unknown_and_the_next_one_finds_the_new_daemon(
    daemon: FakeDaemon,
) -> None:
    async with connect(daemon, reconnect=True) as node, node.group("g") as group:
        await stop_reading(daemon, group)
        commits = [asyncio.create_task(group.commit(b"%d" % number)) for number in range(3)]
        await asyncio.sleep(0.05)
        await daemon.die()
        for commit in commits:
            with pytest.raises(CommitUnknown, match="connection"):
                await commit
        await daemon.start()
        await group.commit(b"again")


async def test_commit_when_nothing_was_sent_then_errors_as_of_send(daemon: FakeDaemon) -> None:
    async with connect(daemon) as node:
        group = node.group("g")
        with pytest.raises(UsageError):
            await group.commit(b"too early")
        async with group:
            await daemon.die()
            assert isinstance(await group.next(timeout=60), View)
            with pytest.raises(ConnectionLost):
                await group.next(timeout=60)
            with pytest.raises(ConnectionLost):
                await group.commit(b"too late")


async def test_commit_when_the_group_is_left_meanwhile_then_ends(daemon: FakeDaemon) -> None:
    async with connect(daemon) as node:
        group = node.group("g")
        await group.join()
        await stop_reading(daemon, group)
        commit = asyncio.create_task(group.commit(b"write"))
        await asyncio.sleep(0.01)
        group.close()
        with pytest.raises(CommitUnknown):
            await commit


async def test_gap_when_messages_were_out_then_counts_them_and_the_unsent_come_after_it(
    daemon: FakeDaemon,
) -> None:
    """What the socket took is in doubt; what it did not take is sent to the next daemon."""
    async with connect(daemon, reconnect=True) as node, node.group("g") as group:
        daemon.reading.clear()
        sent = [b"%3d" % number + bytes(100_000) for number in range(100)]
        sending = asyncio.create_task(group.send_many(sent))
        await asyncio.sleep(0.1)
        assert not sending.done()
        await daemon.die()
        daemon.reading.set()
        known = len(daemon.messages)
        await daemon.start()
        await sending
        back: list[bytes] = []
        in_doubt = 0
        while len(back) + in_doubt < len(sent):
            match await group.next(timeout=60):
                case Gap(in_doubt):
                    assert len(back) <= known
                    first = len(back) + in_doubt
                case Message(data=data):
                    back.append(data)
        assert 0 < in_doubt < len(sent)
        assert back == sent[: len(back) - len(sent[first:])] + sent[first:]
        assert daemon.messages[known:] == sent[first:]


def test_commits_when_threads_send_and_one_reads_then_all_return(tmp_path: Path) -> None:
    """Whoever reads the socket, each thread hears of its own commit."""
    count, threads = 300, 4
    with daemon_in_thread(tmp_path), blocking.connect(tmp_path) as node, node.group("g") as group:

        def read() -> int:
            messages = 0
            while messages < count * threads:
                messages += isinstance(group.next(SECONDS_MAX), Message)
            return messages

        def commit() -> None:
            for number in range(count):
                group.commit(b"%d" % number)

        with ThreadPoolExecutor(threads + 1) as pool:
            reader = pool.submit(read)
            for writer in [pool.submit(commit) for _ in range(threads)]:
                writer.result(SECONDS_MAX)
            assert reader.result(SECONDS_MAX) == count * threads


def test_blocking_commit_when_the_daemon_dies_then_unknown(tmp_path: Path) -> None:
    with daemon_in_thread(tmp_path) as daemon, blocking.connect(tmp_path) as node:
        with node.group("g") as group:
            group.commit(b"known")
            daemon.run(lambda each: each.reading.clear())
            group.send(b"last")
            while not daemon.run(lambda each: b"last" in each.messages):
                time.sleep(0.001)
            threading.Timer(0.2, daemon.wait, [FakeDaemon.die]).start()
            with pytest.raises(CommitUnknown):
                group.commit(b"write")


async def test_commit_when_the_inbox_is_full_then_goes_on_with_a_reader(
    daemon: FakeDaemon,
) -> None:
    async with connect(daemon) as node, node.group("g") as group, node.group("g") as other:

        async def read(count: int) -> None:
            while count:
                count -= isinstance(await group.next(timeout=60), Message)

        big = bytes(1_000_000)
        drain = asyncio.create_task(_drain(other))
        for _ in range(CLIENT_INBOX_BYTES_MAX // len(big) + 2):
            await other.send(big)
        commit = asyncio.create_task(group.commit(b"write"))
        await asyncio.sleep(0.2)
        assert not commit.done()
        await read(1)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(read(CLIENT_INBOX_BYTES_MAX // len(big) + 2))
            await commit
        drain.cancel()


async def _drain(group: unisono.Group) -> None:
    async for _ in group:
        pass
