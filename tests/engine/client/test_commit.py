"""Tests of `Group.commit`, and of the messages that are resent or in doubt after a reconnect."""

import asyncio
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import unisono
from tests.engine.client.fake_daemon import FakeDaemon, daemon_in_thread
from tests.engine.client.waiting import block_until, run_until_idle, until
from unisono import CommitUnknown, ConnectionLost, Gap, Message, UsageError, View, blocking
from unisono.engine.client.core import CLIENT_INBOX_BYTES_MAX
from unisono.engine.wire import stream_protocol

SECONDS_MAX = 60


@pytest.fixture
async def daemon(tmp_path: Path) -> AsyncIterator[FakeDaemon]:
    async with FakeDaemon(tmp_path, distinct_pids=True) as daemon:
        yield daemon


def connect(daemon: FakeDaemon, *, reconnect: bool = False) -> unisono.Cluster:
    return unisono.connect(daemon.path.parent, reconnect=reconnect)


async def stop_reading(daemon: FakeDaemon, group: unisono.Group) -> None:
    """Make the daemon stop reading, which takes effect after one more message."""
    daemon.reading.clear()
    await group.send(b"last")
    await until(lambda: b"last" in daemon.messages)


async def test_commit_returns_without_a_reader(
    daemon: FakeDaemon,
) -> None:
    async with connect(daemon) as node, node.group("g") as group:
        await group.send(b"before")
        await group.commit(b"write")
        assert daemon.messages == [b"before", b"write"]
        seen = [await group.next(timeout=60) for _ in range(3)]
        assert seen[1:] == [Message(group.me, b"before"), Message(group.me, b"write")]


async def test_concurrent_commits_share_batches(
    daemon: FakeDaemon,
) -> None:
    async with connect(daemon) as node, node.group("g") as group, node.group("g") as other:

        async def read() -> int:
            return sum([isinstance(await other.next(timeout=60), Message) for _ in range(301)])

        async with asyncio.TaskGroup() as tasks:
            reader = tasks.create_task(read())
            for number in range(300):
                tasks.create_task(group.commit(b"%d" % number))
        assert reader.result() == 300
        assert daemon.messages == [b"%d" % number for number in range(300)]
        assert len(daemon.batches) < 30


async def test_commit_waits_for_self_delivery(daemon: FakeDaemon) -> None:
    async with connect(daemon) as node, node.group("g") as group:
        await stop_reading(daemon, group)
        commit = asyncio.create_task(group.commit(b"write"))
        await run_until_idle()
        assert not commit.done()
        daemon.reading.set()
        await commit


async def test_transitional_delivery_raises_commit_unknown(
    daemon: FakeDaemon,
) -> None:
    async with connect(daemon) as node, node.group("g") as group:
        daemon.transitional = True
        with pytest.raises(CommitUnknown, match="the ring changed"):
            await group.commit(b"write")
        daemon.transitional = False
        await group.commit(b"again")
        seen = [await group.next(timeout=60) for _ in range(3)]
        deliveries = [
            (event.data, event.transitional) for event in seen if isinstance(event, Message)
        ]
        assert deliveries == [(b"write", True), (b"again", False)]


async def test_commit_is_unknown_until_quorum_returns(
    daemon: FakeDaemon,
) -> None:
    daemon.quorate = False
    async with connect(daemon) as node, node.group("g") as group:
        with pytest.raises(CommitUnknown, match="without quorum"):
            await group.commit(b"write")
        mine = stream_protocol.Member(group.me.node_id, group.me.pid)
        daemon.send_raw(stream_protocol.encode_view([mine], [], [], quorate=True))
        while not (isinstance(event := await group.next(timeout=60), View) and event.quorate):
            pass
        await group.commit(b"again")


async def test_daemon_crash_fails_pending_commits_only(
    daemon: FakeDaemon,
) -> None:
    async with connect(daemon, reconnect=True) as node, node.group("g") as group:
        await stop_reading(daemon, group)
        commits = [asyncio.create_task(group.commit(b"%d" % number)) for number in range(3)]
        await run_until_idle()
        await daemon.die()
        for commit in commits:
            with pytest.raises(CommitUnknown, match="connection"):
                await commit
        await daemon.start()
        await group.commit(b"again")


async def test_unsent_commit_raises_the_errors_of_send(daemon: FakeDaemon) -> None:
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


async def test_daemon_without_a_quorum_provider_is_refused_unless_it_is_alone(
    daemon: FakeDaemon,
) -> None:
    async with connect(daemon, reconnect=True) as node, node.group("g") as group:
        await group.commit(b"alone")
        await daemon.die()
        daemon.other_nodes = (2, 3)
        await daemon.start()
        while not isinstance(await group.next(timeout=60), Gap):
            pass
        with pytest.raises(UsageError, match="no quorum provider"):
            await group.commit(b"refused")
        await group.send(b"sent")
        await until(lambda: b"sent" in daemon.messages)
        assert b"refused" not in daemon.messages


async def test_close_fails_pending_commit(daemon: FakeDaemon) -> None:
    async with connect(daemon) as node:
        group = node.group("g")
        await group.join()
        await stop_reading(daemon, group)
        commit = asyncio.create_task(group.commit(b"write"))
        await run_until_idle()
        group.close()
        with pytest.raises(CommitUnknown):
            await commit


async def test_gap_counts_messages_in_doubt_and_the_rest_is_resent(
    daemon: FakeDaemon,
) -> None:
    """Messages written to the old socket are in doubt; the others go to the new daemon."""
    async with connect(daemon, reconnect=True) as node, node.group("g") as group:
        daemon.reading.clear()
        sent = [b"%3d" % number + bytes(100_000) for number in range(40)]
        sending = asyncio.create_task(group.send_many(sent))
        await run_until_idle()
        assert not sending.done()
        await daemon.die()
        daemon.reading.set()
        known = len(daemon.messages)
        await daemon.start()
        await sending
        echoed: list[bytes] = []
        in_doubt = 0
        while len(echoed) + in_doubt < len(sent):
            match await group.next(timeout=60):
                case Gap(in_doubt):
                    assert len(echoed) <= known
                    first = len(echoed) + in_doubt
                case Message(data=data):
                    echoed.append(data)
        assert 0 < in_doubt < len(sent)
        assert echoed == sent[: len(echoed) - len(sent[first:])] + sent[first:]
        assert daemon.messages[known:] == sent[first:]


def test_commits_from_several_threads_all_complete(tmp_path: Path) -> None:
    """Each thread learns of its own commit, regardless of which thread reads the socket."""
    count, threads = 30, 4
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


def test_blocking_commit_is_unknown_after_daemon_crash(tmp_path: Path) -> None:
    with daemon_in_thread(tmp_path) as daemon, blocking.connect(tmp_path) as node:
        with node.group("g") as group:
            group.commit(b"known")
            daemon.run(lambda fake: fake.reading.clear())
            group.send(b"last")
            block_until(lambda: daemon.run(lambda fake: b"last" in fake.messages))
            assert group._connection is not None
            commits = group._connection.core.commits
            with ThreadPoolExecutor(1) as pool:
                commit = pool.submit(group.commit, b"write")
                block_until(lambda: commits.sent == 3)
                daemon.wait(FakeDaemon.die)
                with pytest.raises(CommitUnknown):
                    commit.result(SECONDS_MAX)


async def test_commit_behind_full_inbox_completes_once_events_are_read(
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
        await run_until_idle()
        assert not commit.done()
        await read(1)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(read(CLIENT_INBOX_BYTES_MAX // len(big) + 2))
            await commit
        drain.cancel()


async def _drain(group: unisono.Group) -> None:
    async for _ in group:
        pass
