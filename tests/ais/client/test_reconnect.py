"""Tests for what a session keeps and loses when its node's AIS daemon restarts."""

import asyncio
import threading
from collections.abc import Awaitable
from pathlib import Path

import pytest

from tests.ais.client.simulated import AisCluster, holding, simulated, until
from tests.ais.client.threaded import in_thread
from unisono import ais
from unisono._base.errors import ClusterError, ConnectionLost, CsError
from unisono.ais.client.handle_table import Inbox
from unisono.ais.limits import AIS_DELIVERY_QUEUE_EVENTS_MAX, AIS_RETAINED_EVENTS_PER_USER_MAX
from unisono.ais.wire.evt import Event, EventDelivered
from unisono.ais.wire.msg import Get, OpenQueue, QueueFlag
from unisono.ais.wire.objects import Kind, Principal

KEPT = ais.QUEUE._replace(is_persistent=True)


def test_redelivered_retained_events_are_deduplicated() -> None:
    inbox = Inbox(AIS_DELIVERY_QUEUE_EVENTS_MAX)
    numbers = range(4 * AIS_RETAINED_EVENTS_PER_USER_MAX)  # root's quota
    for is_new in (True, False):
        for number in numbers:
            event = Event(2_000 + number, Principal(1, 0, 0), 0, (b"p",), 3, 1, b"", b"")
            inbox.put(EventDelivered(1, 1, event))
            assert bool(inbox) == is_new
            inbox.take()


def sections(cluster: AisCluster) -> list[bytes]:
    checkpoints = cluster.state.collections[Kind.CHECKPOINT].objects.values()
    return [section.data for each in checkpoints for section in each.sections.values()]


@pytest.mark.long
@simulated(nodes=2)
async def test_open_handles_survive_daemon_restart(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice")) as here,
        ais.connect(cluster.user("alice-2")) as there,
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
            cluster.restart_ais(1)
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


@pytest.mark.parametrize("fault", ["drop_responses", "drop_requests"])
@simulated(nodes=2)
async def test_request_in_flight_during_restart_is_executed_once(
    cluster: AisCluster, fault: str
) -> None:
    async with ais.connect(cluster.user("alice")) as alice, alice.checkpoint("numbers") as table:
        getattr(cluster, fault)()
        creating = asyncio.create_task(table.create(b"once"))
        if fault == "drop_responses":
            await until(lambda: sections(cluster))
        await asyncio.sleep(0.01)
        cluster.restart_ais(1)
        key = await creating
        assert await table[key] == b"once"
        assert sections(cluster) == [b"once"]


@pytest.mark.long
@simulated(nodes=2)
async def test_message_in_flight_during_restart_is_received_once(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice")) as alice,
        ais.connect(cluster.user("alice-2")) as sender,
        alice.queue("jobs", create=KEPT) as jobs,
    ):

        async def is_taken() -> None:
            queue = cluster.state.collections[Kind.QUEUE].names[b"jobs"]
            await until(lambda: not queue.first())

        for data in (b"1", b"2"):
            await sender.send("jobs", data)
            cluster.drop_responses()
            getting = asyncio.create_task(jobs.get())
            await is_taken()
            if data == b"2":  # the first reader gives up
                getting.cancel()
                await asyncio.wait([getting])
                getting = asyncio.create_task(jobs.get())
            cluster.restart_ais(1)
            assert (await getting).data == data


@simulated(nodes=2)
async def test_refused_send_stays_refused_after_restart(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice")) as alice,
        alice.queue("jobs", create=KEPT._replace(sizes=(9,) * 4)),
        alice.checkpoint("numbers") as table,
    ):
        await alice.send("jobs", bytes(9))
        cluster.drop_responses()
        sending = asyncio.create_task(alice.send("jobs", b"more"))
        creating = asyncio.create_task(table.create(b"later"))
        await until(lambda: sections(cluster))
        cluster.restart_ais(1)
        with pytest.raises(ais.Refusal) as caught:
            await sending
        assert caught.value.code is CsError.QUEUE_FULL
        await creating


@simulated(nodes=2)
async def test_queue_is_not_emptied_again_on_reconnect(cluster: AisCluster) -> None:
    empty = OpenQueue(b"jobs", QueueFlag.CREATE | QueueFlag.EMPTY, KEPT)
    async with (
        ais.connect(cluster.user("alice")) as alice,
        ais.connect(cluster.user("alice-2")) as sender,
    ):
        opened = await alice._link.request(empty)
        await sender.send("jobs", b"new")
        cluster.restart_ais(1)
        assert (await alice._link.request(Get(opened.handle, timeout=0))).data == b"new"


@simulated(nodes=2)
async def test_call_times_out_when_callers_daemon_restarts(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice")) as alice,
        ais.connect(cluster.user("alice-2")) as server,
        server.queue("jobs") as jobs,
    ):
        calling = asyncio.create_task(alice.call("jobs", b"?", timeout=30))
        message = await jobs.get(timeout=30)
        cluster.restart_ais(1)
        with pytest.raises(ClusterError, match="before the reply") as caught:
            await calling
        assert caught.value.code is CsError.TIMEOUT
        with pytest.raises(ais.Refusal):
            await message.reply(b"!")


@pytest.mark.long
@simulated(nodes=2)
async def test_requests_fail_after_lock_is_lost(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice")) as here,
        ais.connect(cluster.user("alice-2")) as there,
        here.checkpoint("sessions") as table,
    ):
        async with holding(here.lock("master")) as lock:
            waiting = asyncio.create_task(there.lock("master").acquire())
            await lock.wanted()
            cluster.restart_ais(1)
            await waiting
            assert isinstance(await here.wait_lost(timeout=30), ConnectionLost)
            for _ in range(2):
                with pytest.raises(ConnectionLost, match="a lock was lost"):
                    await table.set("a", b"1")
            assert not lock.is_held
        await table.set("a", b"1")
        assert here.lost is None
        with pytest.raises(ClusterError):
            await here.lock("master", timeout=0.01).acquire()


@simulated(nodes=2)
async def test_outcome_is_unknown_after_state_is_lost(cluster: AisCluster) -> None:
    async with ais.connect(cluster.user("alice")) as alice, alice.checkpoint("numbers") as table:

        async def lose(asking: Awaitable[object]) -> None:
            cluster.drop_responses()
            task = asyncio.ensure_future(asking)
            await asyncio.sleep(0.01)
            cluster.lose_state(1, 2)
            await task

        with pytest.raises(ConnectionLost, match="outcome is unknown"):
            await lose(table.create(b"?"))
        with pytest.raises(ClusterError, match="no longer exists"):
            await table.keys()


@pytest.mark.long
@simulated(nodes=3)
async def test_handle_taken_by_another_client_fails_with_reason(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice")) as alice,
        alice.queue("jobs", create=KEPT) as jobs,
        ais.connect(cluster.user("alice-2")) as other,
    ):
        cluster.crash_ais(1)
        await asyncio.sleep(1)
        async with other.queue("jobs", create=KEPT):
            cluster.start_ais(1)
            with pytest.raises(ClusterError, match="already open for reading"):
                await jobs.get(timeout=30)
            with pytest.raises(ClusterError) as caught:
                await alice._link.request(Get(jobs._handle, timeout=0))
            assert caught.value.code is CsError.BAD_HANDLE


@simulated(nodes=2)
async def test_requests_time_out_while_daemon_is_down(cluster: AisCluster) -> None:
    async with ais.connect(cluster.user("alice"), timeout=0.05) as alice:
        cluster.crash_ais(1)
        with pytest.raises(ConnectionLost, match="unisono-aisd"):
            await alice.view()
        cluster.start_ais(1)
        alice.timeout = 20
        assert (await alice.view()).members == 2


@pytest.mark.long
def test_threaded_requests_are_executed_once_across_restarts(
    tmp_path: Path,
) -> None:
    users = {tmp_path / "alice": (1, 1001), tmp_path / "bob": (2, 1001)}
    with in_thread(users) as threaded, ais.blocking.connect(tmp_path / "alice") as alice:
        with alice.checkpoint("numbers") as table:

            def write() -> None:
                for _ in range(10):
                    table.create(b"x")

            threads = [threading.Thread(target=write) for _ in range(4)]
            for thread in threads:
                thread.start()
            for _ in range(3):
                threads[0].join(0.002)
                threaded.restart(1)
            for thread in threads:
                thread.join()
            assert len(table.keys()) == 40


@simulated(nodes=2)
async def test_stale_handle_never_refers_to_another_object(cluster: AisCluster) -> None:
    async with ais.connect(cluster.user("alice-2")) as other, other.checkpoint("first"):
        pass
    async with (
        ais.connect(cluster.user("alice")) as alice,
        alice.checkpoint("first", create=None) as gone,
    ):
        cluster.lose_state(1, 2)
        async with alice.checkpoint("second"), alice.checkpoint("second") as new:
            with pytest.raises(ClusterError, match="'first' that was opened no longer exists"):
                await gone.set("a", b"1")
            assert await new.keys() == ()


@pytest.mark.long
@simulated(nodes=3)
async def test_client_without_locks_learns_of_hung_ring_daemon(cluster: AisCluster) -> None:
    async with ais.connect(cluster.user("alice")) as session:
        cluster.pause(1)
        assert "stalled" in str(await session.wait_lost(timeout=60))


@pytest.mark.long
@simulated(nodes=3)
async def test_holder_learns_of_hung_ring_daemon(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice"), timeout=60) as first,
        ais.connect(cluster.user("alice-2"), timeout=60) as second,
    ):
        async with holding(first.lock("master")) as lock:
            cluster.pause(1)
            async with second.lock("master"):
                assert not lock.is_held
            cluster.resume(1)

        async with first.lock("master") as lock:
            await lock.check()
