"""Tests of asyncio groups against a fake daemon: ordering, views, back-pressure and reconnects."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from pathlib import Path

import pytest

import unisono
from tests.engine.client.fake_daemon import FakeDaemon
from tests.engine.client.waiting import record_retries, run_until_idle, until
from unisono import ClusterTimeout, Gap, GroupMember, Message, Reason, Ring, View
from unisono._base.errors import ClusterError, ConnectionLost, CsError, UsageError
from unisono._base.limits import CLIENT_UNSENT_BYTES_MAX, MESSAGE_BYTES_MAX
from unisono.engine.client.core import CLIENT_INBOX_BYTES_MAX
from unisono.engine.client.stream import StreamCore
from unisono.engine.values import Batch
from unisono.engine.wire import stream_protocol
from unisono.engine.wire.stream_protocol import encode_batch


@pytest.fixture
async def daemon(tmp_path: Path) -> AsyncIterator[FakeDaemon]:
    async with FakeDaemon(tmp_path, distinct_pids=True) as daemon:
        yield daemon


def connect(daemon: FakeDaemon, *, reconnect: bool = False, timeout: float = 60) -> unisono.Cluster:
    return unisono.connect(daemon.path.parent, reconnect=reconnect, timeout=timeout)


async def messages(group: unisono.Group, count: int) -> list[bytes]:
    """Return the payloads of the next `count` messages, skipping other events."""
    received: list[bytes] = []
    while len(received) < count:
        event = await group.next(timeout=60)
        if isinstance(event, Message):
            received.append(event.data)
    return received


async def cancel_when_stalled(work: Awaitable[None], progress: Callable[[], int]) -> None:
    """Run `work` until `progress()` stops changing, then cancel it."""
    task, previous = asyncio.ensure_future(work), -1
    while previous != progress():
        previous = progress()
        await run_until_idle()
    assert task.cancel(), "the work finished instead of stalling"
    await asyncio.wait([task])


async def test_first_event_is_the_join_view(daemon: FakeDaemon) -> None:
    async with connect(daemon) as node, node.group("orders") as group:
        assert group.name == b"orders"
        assert group.members == (group.me,)
        event = await group.next(timeout=60)
        assert event == View((group.me,), {group.me: Reason.JOIN}, {})
        assert group.me.node_id == node.admin.node_id == 1


async def test_sender_receives_its_own_message(daemon: FakeDaemon) -> None:
    async with connect(daemon) as node, node.group("g") as one, node.group("g") as two:
        await one.send(b"hello")
        for group in (one, two):
            async for event in group:
                if isinstance(event, Message):
                    assert event == Message(one.me, b"hello")
                    break


async def test_concurrent_senders_see_the_same_order(
    daemon: FakeDaemon,
) -> None:
    async with connect(daemon) as node:
        async with node.group("g") as one, node.group("g") as two, node.group("g") as three:
            groups = [one, two, three]

            async def work(number: int, group: unisono.Group) -> list[bytes]:
                for step in range(200):
                    await group.send(b"%d:%d" % (number, step))
                    if step % 50 == 0:
                        await asyncio.sleep(0)
                return await messages(group, 600)

            async with asyncio.TaskGroup() as tasks:
                seen = [tasks.create_task(work(*pair)) for pair in enumerate(groups)]
            orders = [task.result() for task in seen]
            assert orders[0] == orders[1] == orders[2]
            for number in range(3):
                prefix = b"%d:" % number
                own = [int(m[2:]) for m in orders[0] if m.startswith(prefix)]
                assert own == list(range(200))


async def test_messages_in_one_loop_iteration_share_a_batch(
    daemon: FakeDaemon,
) -> None:
    async with connect(daemon) as node, node.group("g") as group:
        for number in range(100):
            await group.send(b"%d" % number)
        assert await messages(group, 100) == [b"%d" % number for number in range(100)]
        assert len(daemon.batches) == 2


async def test_single_message_is_sent_without_delay(daemon: FakeDaemon) -> None:
    async with connect(daemon) as node, node.group("g") as group:
        for number in range(3):
            await group.send(b"%d" % number)
            assert await messages(group, 1) == [b"%d" % number]
        assert len(daemon.batches) == 3


async def test_views_report_join_and_leave_reasons(daemon: FakeDaemon) -> None:
    async with connect(daemon) as node, node.group("g") as group:
        await group.next(timeout=60)
        async with node.group("g") as other:
            member = other.me
            assert await group.next(timeout=60) == View(
                (group.me, member), {member: Reason.JOIN}, {}
            )
            assert group.members == (group.me, member)
        assert await group.next(timeout=60) == View((group.me,), {}, {member: Reason.LEAVE})
        other = node.group("g")
        await other.join()
        member = other.me
        other.close()
        await group.next(timeout=60)
        assert await group.next(timeout=60) == View((group.me,), {}, {member: Reason.PROCDOWN})


async def test_members_ignores_unread_views(daemon: FakeDaemon) -> None:
    async with connect(daemon) as node, node.group("g") as group, node.group("g") as other:
        assert other.members == (group.me, other.me)
        assert group.members == (group.me,)
        await group.next(timeout=60)
        await group.next(timeout=60)
        assert group.members == (group.me, other.me)


async def test_iteration_resumes_after_break(daemon: FakeDaemon) -> None:
    async with connect(daemon) as node, node.group("g") as group:
        await group.send_many([b"%d" % number for number in range(10)])
        seen: list[bytes] = []
        while len(seen) < 6:
            async for event in group:
                if isinstance(event, Message):
                    seen.append(event.data)
                    break
        async for batch in group.batches():
            assert isinstance(batch, Batch)
            assert batch.sender == group.me
            seen += batch.payloads
            break
        assert seen == [b"%d" % number for number in range(10)]


async def test_leave_ends_iteration(daemon: FakeDaemon) -> None:
    async with connect(daemon) as node, node.group("g") as group:
        started = asyncio.Event()

        async def read() -> int:
            count = 0
            async for _ in group:
                count += 1
                started.set()
            return count

        async with asyncio.TaskGroup() as tasks:
            reader = tasks.create_task(read())
            await started.wait()
            await group.leave()
        assert reader.result() == 1
        with pytest.raises(UsageError):
            await group.next()
        with pytest.raises(UsageError):
            await group.send(b"late")
        with pytest.raises(UsageError):
            await group.send_many([b"late"])


async def test_group_can_be_rejoined(daemon: FakeDaemon) -> None:
    async with connect(daemon) as node:
        group = node.group("g")
        for _ in range(3):
            async with group:
                await group.send(b"hello")
                assert await messages(group, 1) == [b"hello"]


async def test_safe_flag_reaches_daemon(daemon: FakeDaemon) -> None:
    sent: list[bool] = []
    daemon._on_frame = lambda client, frame, pass_on=daemon._on_frame: (  # type: ignore[misc]  # spy on the frames
        sent.append(frame.safe) if isinstance(frame, stream_protocol.Send) else None,
        pass_on(client, frame),
    )[1]
    async with connect(daemon) as node, node.group("g") as group:
        await group.send(b"ledger", safe=True)
        await group.send(b"hello")
        await group.send_many([b"a", b"b"], safe=True)
        assert await messages(group, 4) == [b"ledger", b"hello", b"a", b"b"]
    assert sent == [True, False, True]


@pytest.mark.parametrize("size", [0, 1, 40_000, MESSAGE_BYTES_MAX])
async def test_message_of_any_size_arrives_intact(daemon: FakeDaemon, size: int) -> None:
    data = bytes(range(256)) * (size // 256 + 1)
    async with connect(daemon) as node, node.group("g") as group:
        await group.send(data[:size])
        await group.send(b"end")
        assert await messages(group, 2) == [data[:size], b"end"]


async def test_oversized_message_raises_too_big(daemon: FakeDaemon) -> None:
    async with connect(daemon) as node, node.group("g") as group:
        with pytest.raises(ClusterError, match="maximum 1048576") as caught:
            await group.send(bytes(MESSAGE_BYTES_MAX + 1))
        assert caught.value.code is CsError.TOO_BIG
        await group.send(b"still fine")
        assert await messages(group, 1) == [b"still fine"]


async def test_ring_events_are_delivered_on_request(daemon: FakeDaemon) -> None:
    async with connect(daemon) as node, node.group("g", rings=True) as group:
        await group.next(timeout=60)
        assert await group.next(timeout=60) == Ring(daemon.ring, (1,))
        daemon.change_ring([1, 2])
        assert await group.next(timeout=60) == Ring(daemon.ring, (1, 2))


async def test_send_waits_until_daemon_resumes_reading(
    daemon: FakeDaemon,
) -> None:
    async with connect(daemon) as node, node.group("g") as group:
        daemon.reading.clear()
        payload = bytes(20_000)
        sent = 0

        async def flood() -> None:
            nonlocal sent
            for _ in range(200):
                await group.send(payload)
                sent += 1

        async with asyncio.TaskGroup() as tasks:
            flooding = tasks.create_task(flood())
            await run_until_idle()
            assert not flooding.done()
            assert 0 < sent < 150
            daemon.reading.set()
            assert await messages(group, 200) == [payload] * 200


@pytest.mark.parametrize("many", [True, False], ids=["send_many", "send"])
async def test_back_pressure_applies_to_one_send_per_iteration(
    daemon: FakeDaemon, many: bool
) -> None:
    async with connect(daemon) as node, node.group("g") as group:
        daemon.reading.clear()
        payload = bytes(20_000)
        sent = 0

        async def flood() -> None:
            nonlocal sent
            while sent < 2_000:
                await (group.send_many([payload]) if many else group.send(payload))
                sent += 1
                await asyncio.sleep(0)

        await cancel_when_stalled(flood(), lambda: sent)
        assert 0 < sent < 150
        daemon.reading.set()
        assert await messages(group, sent) == [payload] * sent


async def test_cancelled_send_keeps_stream_intact(
    daemon: FakeDaemon,
) -> None:
    async with connect(daemon) as node, node.group("g") as group:
        daemon.reading.clear()
        count = 0

        async def flood() -> None:
            nonlocal count
            while True:
                await group.send(b"%8d" % count + bytes(10_000))
                count += 1

        await cancel_when_stalled(flood(), lambda: count)
        daemon.reading.set()
        await group.send(b"end")
        seen = []
        while not seen or seen[-1] != b"end":
            seen += await messages(group, 1)
        numbers = [int(message[:8]) for message in seen[:-1]]
        # The cancelled send had already queued its message.
        assert numbers == list(range(count + 1))


async def test_repeated_cancellation_keeps_send_buffer_bounded(
    daemon: FakeDaemon,
) -> None:
    async with connect(daemon) as node, node.group("g") as group:
        daemon.reading.clear()
        for number in range(200):
            sending = asyncio.ensure_future(group.send(b"%8d" % number + bytes(20_000)))
            await asyncio.sleep(0)
            sending.cancel()
            await asyncio.wait([sending])
        assert group._connection is not None
        core = group._connection.core
        assert isinstance(core, StreamCore)
        assert core.unsent_bytes < CLIENT_UNSENT_BYTES_MAX + 50_000
        daemon.reading.set()
        await group.send(b"end")
        while (await messages(group, 1))[0] != b"end":
            pass


async def test_slow_reader_keeps_inbox_bounded(daemon: FakeDaemon) -> None:
    async with connect(daemon) as node, node.group("g") as slow, node.group("g") as sender:
        payload = bytes(500_000)
        for _ in range(14):
            await sender.send(payload)
            await messages(sender, 1)
        assert slow._connection is not None
        assert 0 < slow._connection.core.inbox_bytes < CLIENT_INBOX_BYTES_MAX + 1_500_000
        assert await messages(slow, 14) == [payload] * 14


async def test_daemon_crash_fails_every_waiter(
    daemon: FakeDaemon,
) -> None:
    async with connect(daemon) as node, node.group("g") as group:
        await group.send(b"before")
        await messages(group, 1)
        waiting = [asyncio.ensure_future(group.next()) for _ in range(3)]
        await asyncio.sleep(0)
        await daemon.die()
        results = await asyncio.gather(*waiting, return_exceptions=True)
        assert [type(result) for result in results] == [ConnectionLost] * 3
        assert len({id(result) for result in results}) == 3
        with pytest.raises(ConnectionLost):
            await group.send(b"after")
        with pytest.raises(ConnectionLost):
            await group.send_many([b"after"])
        with pytest.raises(ConnectionLost):
            async for _ in group:
                pass
        with pytest.raises(ConnectionLost):
            await node.admin.status()


async def test_earlier_events_precede_connection_lost(
    daemon: FakeDaemon,
) -> None:
    async with connect(daemon) as node, node.group("g") as group, node.group("g") as other:
        await other.send(b"before")
        await messages(other, 1)
        await daemon.die()
        seen = []
        with suppress(ConnectionLost):
            async for event in group:
                seen.append(type(event))
        assert seen == [View, View, Message]


async def test_unread_socket_data_precedes_gap(
    daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("unisono.engine.client.aio.stream.CLIENT_INBOX_BYTES_MAX", 50)
    async with connect(daemon, reconnect=True) as node, node.group("g") as group:
        await group.next(timeout=60)
        for number in range(20):
            daemon.send_raw(
                stream_protocol.encode_batch_frame(2, 9, encode_batch([b"%d" % number]))
            )
            await asyncio.sleep(0)
        await daemon.die()
        await daemon.start()
        # Reading is paused, so this write is the first to detect the disconnect.
        await group.send(b"late")
        seen = [await group.next(timeout=60) for _ in range(22)]
        assert [event.data for event in seen[:20] if isinstance(event, Message)] == [
            b"%d" % number for number in range(20)
        ]
        assert seen[20] == Gap()
        assert isinstance(seen[21], View)


async def test_reconnect_delivers_gap_then_view(
    daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    retries = record_retries(monkeypatch)
    async with connect(daemon, reconnect=True) as node, node.group("g") as group:
        await group.next(timeout=60)
        before = group.me
        await daemon.die()

        async def restart() -> None:
            await until(lambda: len(retries) > 1)
            await daemon.start()

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(restart())
            event = await group.next(timeout=60)
        assert event == Gap()
        assert group.me != before
        view = await group.next(timeout=60)
        assert view == View((group.me,), {group.me: Reason.JOIN}, {})
        await group.send(b"again")
        assert await messages(group, 1) == [b"again"]
        assert (await node.admin.status())["node_id"] == 1


async def test_send_waits_for_daemon_restart(
    daemon: FakeDaemon,
) -> None:
    async with connect(daemon, reconnect=True) as node, node.group("g") as group:
        await daemon.die()
        count = 0

        async def flood() -> None:
            nonlocal count
            while True:
                await group.send(b"lost")
                count += 1
                await asyncio.sleep(0)

        await cancel_when_stalled(flood(), lambda: count)
        await daemon.start()
        await group.send(b"found")
        seen = []
        async for event in group:
            seen.append(event)
            if isinstance(event, Message):
                break
        assert [type(event) for event in seen] == [View, Gap, View, Message]
        assert seen[-1] == Message(group.me, b"found")


async def test_each_restart_delivers_a_gap(daemon: FakeDaemon) -> None:
    async with connect(daemon, reconnect=True) as node, node.group("g") as group:
        assert isinstance(await group.next(timeout=60), View)
        for _ in range(3):
            await daemon.die()
            await daemon.start()
            assert isinstance(await group.next(timeout=60), Gap)
            assert isinstance(await group.next(timeout=60), View)


async def test_join_and_leave_retry_while_daemon_is_busy(daemon: FakeDaemon) -> None:
    async with connect(daemon) as node:
        daemon.busy = 3
        async with node.group("g") as group:
            daemon.busy = 2
        assert daemon.frames.count(stream_protocol.Join(b"g", False)) == 4
        assert daemon.frames.count(stream_protocol.Leave()) == 3
        assert group.members == ()


async def test_join_gives_up_on_persistently_busy_daemon(
    daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    retries, loop = record_retries(monkeypatch), asyncio.get_running_loop()
    monkeypatch.setattr(
        "unisono.engine.client.aio.retry.now", lambda: loop.time() + 400 * len(retries)
    )
    async with connect(daemon, timeout=1000) as node:
        daemon.busy = 1000
        with pytest.raises(ClusterError) as caught:
            await node.group("g").join()
        assert (caught.value.code, len(retries)) == (CsError.TRY_AGAIN, 3)


async def test_join_times_out_on_silent_daemon(daemon: FakeDaemon) -> None:
    daemon._announce_join = lambda client: None  # type: ignore[method-assign]  # suppress the view
    async with connect(daemon) as node:
        node._node._timeout = 0.01
        with pytest.raises(ClusterTimeout) as caught:
            await node.group("g").join()
        assert caught.value.code is CsError.TIMEOUT and not caught.value.definite


async def test_cancelled_join_leaves_no_member(daemon: FakeDaemon) -> None:
    announce = daemon._announce_join
    daemon._announce_join = lambda client: None  # type: ignore[method-assign]  # suppress the view
    async with connect(daemon) as node:
        await cancel_when_stalled(node.group("g").join(), lambda: len(daemon.frames))
        assert stream_protocol.Join(b"g", False) in daemon.frames
        daemon._announce_join = announce  # type: ignore[method-assign]  # restore the method
        async with node.group("g") as group:
            while await node.admin.group_members("g") != (group.me,):
                await asyncio.sleep(0)


async def test_duplicate_join_raises_exist(tmp_path: Path) -> None:
    async with FakeDaemon(tmp_path) as daemon, connect(daemon) as node, node.group("g"):
        with pytest.raises(ClusterError) as caught:
            await node.group("g").join()
        assert caught.value.code is CsError.EXIST


async def test_long_group_name_is_rejected(daemon: FakeDaemon) -> None:
    async with connect(daemon) as node:
        with pytest.raises(ClusterError) as caught:
            await node.group("n" * 129).join()
        assert caught.value.code is CsError.NAME_TOO_LONG


@pytest.mark.parametrize(
    "data",
    [
        stream_protocol.frame_header(stream_protocol.Kind.VIEW, 3) + b"abc",
        b"\xff\xff\xff\xff" + bytes(8),
        stream_protocol.encode_leave(),
    ],
    ids=["broken-view", "broken-length", "foreign-kind"],
)
async def test_malformed_frame_raises_connection_lost(daemon: FakeDaemon, data: bytes) -> None:
    async with connect(daemon) as node, node.group("g") as group:
        await group.next(timeout=60)
        daemon.send_raw(data)
        with pytest.raises(ConnectionLost, match="protocol"):
            await group.next(timeout=60)


async def test_crash_within_frame_raises_connection_lost(
    daemon: FakeDaemon,
) -> None:
    whole = stream_protocol.encode_batch_frame(1, 1, bytes(100))
    async with connect(daemon) as node, node.group("g") as group:
        await group.next(timeout=60)
        daemon.send_raw(whole[:50])
        with pytest.raises(ClusterTimeout):
            await group.next(timeout=0.01)
        await daemon.die()
        with pytest.raises(ConnectionLost):
            await group.next(timeout=60)


async def test_next_times_out_without_events(daemon: FakeDaemon) -> None:
    async with connect(daemon) as node, node.group("g") as group:
        await group.next(timeout=60)
        with pytest.raises(ClusterTimeout):
            await group.next(timeout=0.01)
        with pytest.raises(ClusterTimeout):
            await group.next(timeout=0)


async def test_exception_in_block_still_leaves_group(
    daemon: FakeDaemon,
) -> None:
    async with connect(daemon) as node:
        with pytest.raises(ZeroDivisionError):
            async with node.group("g"):
                raise ZeroDivisionError
        assert await node.admin.group_members("g") == ()
        assert stream_protocol.Leave() in daemon.frames


async def test_closing_node_closes_its_groups(daemon: FakeDaemon) -> None:
    async with connect(daemon) as node:
        group = node.group("g")
        await group.join()
        assert isinstance(group.me, GroupMember)
    with pytest.raises(UsageError):
        await group.send(b"late")


async def test_send_times_out_if_events_are_never_read(
    daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in ("engine.client.core", "engine.client.aio.stream"):
        monkeypatch.setattr(f"unisono.{module}.CLIENT_UNREAD_SECONDS_MAX", 0.01)
    async with connect(daemon) as node, node.group("g") as group:
        daemon.echo_limit = 1_000_000
        with pytest.raises(ClusterError, match="receive buffer is full") as caught:
            await group.send_many([bytes(100_000)] * 300)
        assert caught.value.code is CsError.TIMEOUT
