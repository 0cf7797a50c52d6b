"""What programs keep and lose when the AIS daemon of their node starts again."""

import asyncio
import threading
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from tests.ais.client.cluster import Cluster, in_thread
from unisono import ais
from unisono._base.errors import ClusterError, ConnectionLost, CsError
from unisono.ais._client.inbox import Inbox
from unisono.ais._limits import AIS_DELIVERY_QUEUE_EVENTS_MAX, AIS_RETAINED_EVENTS_PER_USER_MAX
from unisono.ais._wire.evt import Event, EventDelivered
from unisono.ais._wire.identity import Principal
from unisono.ais._wire.msg import Get, OpenQueue, QueueFlag
from unisono.ais._wire.objects import Kind

KEPT = ais.QUEUE._replace(is_persistent=True)


def test_events_when_many_are_kept_and_come_again_then_told_once() -> None:
    inbox = Inbox(AIS_DELIVERY_QUEUE_EVENTS_MAX)
    numbers = range(4 * AIS_RETAINED_EVENTS_PER_USER_MAX)  # root may have so many
    for is_new in (True, False):
        for number in numbers:
            event = Event(2_000 + number, Principal(1, 0, 0), 0, (b"p",), 3, 1, b"", b"")
            inbox.put(EventDelivered(1, 1, event))
            assert bool(inbox) == is_new
            inbox.take()


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(30):
        while not condition():
            await asyncio.sleep(0)


def sections(cluster: Cluster) -> list[bytes]:
    (found,) = cluster.state.collections[Kind.CHECKPOINT].objects.values()
    return [each.data for each in found.sections.values()]


async def test_session_when_its_daemon_starts_again_then_all_that_is_open_goes_on(
    tmp_path: Path, cluster: Cluster
) -> None:
    async with (
        ais.connect(tmp_path / "alice") as here,
        ais.connect(tmp_path / "alice-2") as there,
        here.checkpoint("sessions") as table,
        table.changes() as changes,
        here.channel("news") as news,
        news.subscribe("a") as events,
        here.queue("jobs", create=KEPT) as jobs,
        here.views() as views,
    ):
        group = here.group("all")
        await group.create()
        async with group.changes() as members:
            await table.set("anna", b"1")
            number = await news.publish(b"kept", "a", keep=60)
            assert (await anext(events)).ident == number
            waiting = asyncio.create_task(jobs.get())
            await asyncio.sleep(0.01)
            cluster.restart(1)
            assert (await views.next(timeout=30)).members == 2
            assert (await events.next(timeout=30)).is_lost
            assert (await members.next(timeout=30)).size == 0
            assert (await changes.next(timeout=30)).sections == ()
            assert await table["anna"] == b"1"
            async with there.channel("news") as same:
                await same.publish(b"new", "a")
            assert (await events.next(timeout=30)).data == b"new"
            await there.send("jobs", b"work")
            assert (await waiting).data == b"work"
            await group.insert("jobs")
            assert (await members.next(timeout=30)).size == 1
    await until(lambda: not cluster.state.connections)


@pytest.mark.parametrize("fault", ["is_mute", "is_deaf"])
async def test_request_when_its_daemon_is_lost_then_done_once(
    tmp_path: Path, cluster: Cluster, fault: str
) -> None:
    async with ais.connect(tmp_path / "alice") as alice, alice.checkpoint("numbers") as table:
        setattr(cluster, fault, True)
        creating = asyncio.create_task(table.create(b"once"))
        if fault == "is_mute":
            await until(lambda: sections(cluster))
        await asyncio.sleep(0.01)
        cluster.restart(1)
        key = await creating
        assert await table[key] == b"once"
        assert sections(cluster) == [b"once"]


async def test_message_when_its_daemon_is_lost_then_received_once(
    tmp_path: Path, cluster: Cluster
) -> None:
    async with (
        ais.connect(tmp_path / "alice") as alice,
        ais.connect(tmp_path / "alice-2") as sender,
        alice.queue("jobs", create=KEPT) as jobs,
    ):

        async def is_taken() -> None:
            queue = cluster.state.collections[Kind.QUEUE].names[b"jobs"]
            await until(lambda: not any(area.messages for area in queue.areas))

        for data in (b"1", b"2"):
            await sender.send("jobs", data)
            cluster.is_mute = True
            getting = asyncio.create_task(jobs.get())
            await is_taken()
            if data == b"2":  # nobody waits for it any more
                getting.cancel()
                await asyncio.wait([getting])
                getting = asyncio.create_task(jobs.get())
            cluster.restart(1)
            assert (await getting).data == data


async def test_message_when_refused_by_a_daemon_that_is_lost_then_nobody_says_that_it_was_sent(
    tmp_path: Path, cluster: Cluster
) -> None:
    async with (
        ais.connect(tmp_path / "alice") as alice,
        alice.queue("jobs", create=KEPT._replace(sizes=(9,) * 4)),
        alice.checkpoint("numbers") as table,
    ):
        await alice.send("jobs", bytes(9))
        cluster.is_mute = True
        sending = asyncio.create_task(alice.send("jobs", b"more"))
        creating = asyncio.create_task(table.create(b"later"))
        await until(lambda: sections(cluster))
        cluster.restart(1)
        with pytest.raises(ais.Refusal) as caught:
            await sending
        assert caught.value.code is CsError.QUEUE_FULL
        await creating


async def test_queue_when_opened_empty_then_not_emptied_again_after_a_loss(
    tmp_path: Path, cluster: Cluster
) -> None:
    empty = OpenQueue(b"jobs", QueueFlag.CREATE | QueueFlag.EMPTY, KEPT)
    async with (
        ais.connect(tmp_path / "alice") as alice,
        ais.connect(tmp_path / "alice-2") as sender,
    ):
        opened = await alice.ask(empty)
        await sender.send("jobs", b"new")
        cluster.restart(1)
        assert (await alice.ask(Get(opened.handle, timeout=0))).data == b"new"


async def test_call_when_the_callers_daemon_is_lost_then_told_that_no_reply_comes(
    tmp_path: Path, cluster: Cluster
) -> None:
    async with (
        ais.connect(tmp_path / "alice") as alice,
        ais.connect(tmp_path / "alice-2") as server,
        server.queue("jobs") as jobs,
    ):
        calling = asyncio.create_task(alice.call("jobs", b"?", timeout=30))
        message = await jobs.get(timeout=30)
        cluster.restart(1)
        with pytest.raises(ClusterError, match="before the reply came") as caught:
            await calling
        assert caught.value.code is CsError.TIMEOUT
        with pytest.raises(ais.Refusal):
            await message.reply(b"!")


async def test_lock_when_its_daemon_is_lost_then_nothing_is_done_that_it_protected(
    tmp_path: Path, cluster: Cluster
) -> None:
    async with (
        ais.connect(tmp_path / "alice") as here,
        ais.connect(tmp_path / "alice-2") as there,
        here.checkpoint("sessions") as table,
    ):
        async with here.lock("master") as lock:
            waiting = asyncio.create_task(there.lock("master").acquire())
            await lock.wanted()
            cluster.restart(1)
            await waiting
            assert isinstance(await here.wait_lost(timeout=30), ConnectionLost)
            for _ in range(2):
                with pytest.raises(ConnectionLost, match="a lock of this program has ended"):
                    await table.set("a", b"1")
            assert not lock.is_held
        await table.set("a", b"1")
        assert here.lost is None
        with pytest.raises(ClusterError):
            await here.lock("master", timeout=0.01).acquire()


async def test_request_when_the_cluster_has_forgotten_all_then_told_that_nobody_knows(
    tmp_path: Path, cluster: Cluster
) -> None:
    async with ais.connect(tmp_path / "alice") as alice, alice.checkpoint("numbers") as table:

        async def lose(asking: Awaitable[object]) -> None:
            cluster.is_mute = True
            task = asyncio.ensure_future(asking)
            await asyncio.sleep(0.01)
            cluster.restart(1, 2)
            await task

        with pytest.raises(ConnectionLost, match="nobody knows whether"):
            await lose(table.create(b"?"))
        await lose(table.keys())
        await table.set("a", b"1")
        assert sections(cluster) == [b"1"]


async def test_opening_when_somebody_else_has_it_meanwhile_then_ended_with_the_reason(
    tmp_path: Path, cluster: Cluster
) -> None:
    async with (
        ais.connect(tmp_path / "alice") as alice,
        alice.queue("jobs", create=KEPT) as jobs,
        ais.connect(tmp_path / "alice-2") as other,
    ):
        cluster.restart(1)
        async with other.queue("jobs", create=KEPT):
            with pytest.raises(ClusterError, match="another program reads it"):
                await jobs.get(timeout=30)
            with pytest.raises(ClusterError) as caught:
                await alice.ask(Get(jobs.handle, timeout=0))
            assert caught.value.code is CsError.BAD_HANDLE


async def test_session_when_its_daemon_stays_away_then_requests_end_in_time(
    tmp_path: Path, cluster: Cluster
) -> None:
    async with ais.connect(tmp_path / "alice", timeout=0.05) as alice:
        socket = tmp_path / "alice" / "ais.sock"
        socket.rename(tmp_path / "away")
        cluster.restart(1)
        with pytest.raises(ConnectionLost, match="unisono-aisd"):
            await alice.view()
        (tmp_path / "away").rename(socket)
        alice.timeout = 20
        assert (await alice.view()).members == 2


def test_threads_when_their_daemon_starts_again_and_again_then_each_request_is_done_once(
    tmp_path: Path,
) -> None:
    users = {tmp_path / "alice": (1, 1001), tmp_path / "bob": (2, 1001)}
    with in_thread(users) as threaded, ais.blocking.connect(tmp_path / "alice") as alice:
        with alice.checkpoint("numbers") as table:

            def write() -> None:
                for _ in range(40):
                    table.create(b"x")

            threads = [threading.Thread(target=write) for _ in range(4)]
            for thread in threads:
                thread.start()
            for _ in range(3):
                threads[0].join(0.02)
                threaded.call(lambda cluster: cluster.restart(1))
            for thread in threads:
                thread.join()
            assert len(table.keys()) == 160


async def test_opening_when_it_cannot_be_had_again_then_it_is_never_another_object(
    tmp_path: Path, cluster: Cluster
) -> None:
    async with ais.connect(tmp_path / "alice-2") as other, other.checkpoint("first"):
        pass
    async with (
        ais.connect(tmp_path / "alice") as alice,
        alice.checkpoint("first", create=None) as gone,
    ):
        cluster.restart(1, 2)  # all is forgotten, and numbers are given anew
        async with alice.checkpoint("second"), alice.checkpoint("second") as new:
            with pytest.raises(ClusterError, match="there is no checkpoint 'first'"):
                await gone.set("a", b"1")
            assert await new.keys() == ()
