"""What programs do with `unisono.ais`, over real sockets."""

import asyncio
import gc
from pathlib import Path

import pytest

from tests.ais.client.cluster import Cluster
from unisono import ais
from unisono._base.errors import ClusterError, ConnectionLost, CsError

pytestmark = pytest.mark.usefixtures("cluster")
SOON = 0.05
"""Seconds after which nothing more is expected."""


async def refused(code: CsError, doing: object) -> ClusterError:
    with pytest.raises(ClusterError) as caught:
        await doing  # type: ignore[misc]  # any coroutine
    assert caught.value.code is code
    return caught.value


# -- checkpoints -----------------------------------------------------------------------------------


async def test_checkpoint_when_used_as_a_mapping_then_other_nodes_see_the_same(
    tmp_path: Path,
) -> None:
    async with (
        ais.connect(tmp_path / "alice") as here,
        ais.connect(tmp_path / "alice-2") as there,
        here.checkpoint("sessions") as mine,
        there.checkpoint("sessions") as same,
    ):
        assert (here.node_id, there.node_id) == (1, 2)
        await mine.set("anna", b"1")
        await mine.set("anna", b"2")
        await mine.set(b"bert", b"3")
        assert await same["anna"] == b"2"
        assert await same.get("carl") is None
        assert await same.get("carl", b"nobody") == b"nobody"
        assert [each async for each in same.items()] == [(b"anna", b"2"), (b"bert", b"3")]
        await same.delete("anna")
        assert [key async for key in mine] == [b"bert"]
        await refused(CsError.NOT_EXIST, mine["anna"])


async def test_checkpoint_when_a_section_expires_then_it_goes_and_others_are_told(
    tmp_path: Path,
) -> None:
    async with (
        ais.connect(tmp_path / "alice") as here,
        here.checkpoint("sessions") as mine,
        here.checkpoint("sessions") as same,
        same.changes() as changes,
    ):
        await mine.set("anna", b"1", expires=0.02)
        assert (await changes.next()).sections == (b"anna",)
        assert (await changes.next(timeout=30)).sections == (b"anna",)
        assert not await mine.keys()


async def test_checkpoint_when_one_part_is_wrong_then_none_is_written(tmp_path: Path) -> None:
    async with (
        ais.connect(tmp_path / "alice") as here,
        here.checkpoint("numbers") as table,
    ):
        await table.set("a", b"1")
        parts = ais.Part(b"a", 0, b"2"), ais.Part(b"b", 0, b"2")
        reason = await refused(CsError.NOT_EXIST, table.write(*parts))
        assert isinstance(reason, ais.Refusal)
        assert reason.part == 1
        assert await table["a"] == b"1"


async def test_checkpoint_when_its_owner_is_another_user_then_access_is_denied_with_the_reason(
    tmp_path: Path,
) -> None:
    async with ais.connect(tmp_path / "alice") as alice, ais.connect(tmp_path / "bob") as bob:
        async with alice.checkpoint("sessions"):
            reason = await refused(CsError.ACCESS, bob.checkpoint("sessions").open())
            assert "no entry of the policy grants OPEN" in str(reason)
            rights = ais.Right.OPEN | ais.Right.READ
            policy = (*ais.SAME_CREDENTIALS, ais.Entry(rights, uid=1002))
            await alice.set_policy(ais.Kind.CHECKPOINT, "sessions", policy)
            async with bob.checkpoint("sessions", create=None, writes=False) as readable:
                await refused(CsError.ACCESS, readable.create(b""))


# -- events ----------------------------------------------------------------------------------------


async def test_event_when_published_then_subscribers_get_it_with_its_verified_sender(
    tmp_path: Path,
) -> None:
    async with (
        ais.connect(tmp_path / "root") as root,
        ais.connect(tmp_path / "bob") as bob,
        root.channel("system/alarms", policy=ais.EVERYBODY_RECEIVES) as alarms,
        bob.channel("system/alarms", create=False, publishes=False) as heard,
        heard.subscribe("disk", senders=(ais.Entry(0, uid=0),)) as events,
    ):
        await alarms.publish(b"fan", "fan")
        await alarms.publish(b"sda", "disk", "sda", claim="monitor")
        event = await anext(events)
        assert (event.data, event.patterns, event.claim) == (b"sda", (b"disk", b"sda"), b"monitor")
        assert (event.sender.uid, event.sender.node) == (0, 1)
        await refused(CsError.ACCESS, heard.publish(b"false alarm", "disk"))
        await refused(CsError.TIMEOUT, events.next(timeout=SOON))


async def test_event_when_kept_then_who_subscribes_later_gets_it_until_it_is_cleared(
    tmp_path: Path,
) -> None:
    async with ais.connect(tmp_path / "alice") as alice, alice.channel("news") as news:
        number = await news.publish(b"old", "a", keep=60)
        async with news.subscribe() as events:
            assert (await anext(events)).ident == number
        await news.clear(number)
        async with alice.channel("news") as again, again.subscribe() as events:
            await refused(CsError.TIMEOUT, events.next(timeout=SOON))


async def test_event_when_nobody_reads_then_the_important_ones_stay_and_one_tells_the_loss(
    tmp_path: Path,
) -> None:
    async with (
        ais.connect(tmp_path / "alice") as alice,
        alice.channel("news") as news,
        news.subscribe(events_max=3) as events,
    ):
        for number in range(5):
            await news.publish(b"%d" % number)
        await news.publish(b"fire", priority=0)
        got = [await anext(events) for _ in range(4)]
        assert got[0].is_lost
        assert [each.data for each in got[1:]] == [b"fire", b"0", b"1"]


# -- messages --------------------------------------------------------------------------------------


async def test_queue_when_called_then_the_reply_comes_with_its_verified_sender(
    tmp_path: Path,
) -> None:
    async with (
        ais.connect(tmp_path / "alice") as alice,
        ais.connect(tmp_path / "bob") as bob,
        alice.queue("jobs", policy=ais.EVERYBODY_SENDS) as jobs,
    ):

        async def serve() -> None:
            async for message in jobs:
                assert message.expects_reply
                assert message.sender.uid == 1002
                await message.reply(message.data.upper())

        serving = asyncio.create_task(serve())
        for data in (b"a", b"b"):
            replied = await bob.call("jobs", data, timeout=30)
            assert (replied.data, replied.sender.uid) == (data.upper(), 1001)
        serving.cancel()
        with pytest.raises(asyncio.CancelledError):
            await serving
        await refused(CsError.TIMEOUT, bob.call("jobs", b"c", timeout=SOON))
        await refused(CsError.BUSY, alice.queue("jobs").open())


async def test_server_when_it_decides_by_sender_object_and_operation_then_nobody_can_lie(
    tmp_path: Path,
) -> None:
    files = {"plan": b"secret"}
    rights = {(1001, "plan", "read"), (1001, "plan", "write"), (1002, "list", "read")}

    async def serve(requests: ais.Queue) -> None:
        async for message in requests:
            operation, name, *rest = message.data.decode().split(" ", 2)
            if (message.sender.uid, name, operation) not in rights:
                await message.reply(b"denied")
                continue
            if rest:
                files[name] = rest[0].encode()
            await message.reply(files.get(name, b""))

    async with (
        ais.connect(tmp_path / "root") as root,
        ais.connect(tmp_path / "alice") as alice,
        ais.connect(tmp_path / "bob") as bob,
        root.queue("system/files", policy=ais.EVERYBODY_SENDS) as requests,
    ):
        serving = asyncio.create_task(serve(requests))
        expect = (ais.Entry(0, uid=0),)
        asked = {}
        for who, session in (("alice", alice), ("bob", bob)):
            for request in (b"write plan new", b"read plan", b"read list"):
                replied = await session.call("system/files", request, expect=expect)
                assert replied.sender.uid == 0
                asked[who, request] = replied.data
        assert list(asked.values()) == [b"new", b"new", b"denied", b"denied", b"denied", b""]
        serving.cancel()
        await asyncio.wait([serving])


async def test_queue_when_messages_wait_then_important_ones_come_first(tmp_path: Path) -> None:
    async with ais.connect(tmp_path / "alice") as alice, alice.queue("jobs") as jobs:
        for priority in (3, 1, 3, 0):
            await alice.send("jobs", b"%d" % priority, priority=priority)
        assert [(await jobs.get()).data for _ in range(4)] == [b"0", b"1", b"3", b"3"]
        await refused(CsError.TIMEOUT, jobs.get(timeout=SOON))


async def test_lock_when_its_holder_may_not_have_it_any_more_then_he_is_told(
    tmp_path: Path,
) -> None:
    everybody = (ais.Entry(ais.ALL_RIGHTS, everybody=True),)
    async with (
        ais.connect(tmp_path / "alice") as alice,
        ais.connect(tmp_path / "bob") as bob,
        alice.resource("master", policy=everybody) as mine,
        bob.resource("master") as same,
    ):
        async with same.lock() as lock:
            assert lock.is_held
            await alice.set_policy(ais.Kind.RESOURCE, "master", ais.SAME_CREDENTIALS)
            async with mine.lock(timeout=30):
                await bob.wait_lost(timeout=30)
                assert not lock.is_held
        assert bob.lost is None


async def test_queue_when_several_tasks_read_it_then_none_waits_while_there_is_a_message(
    tmp_path: Path,
) -> None:
    async with ais.connect(tmp_path / "alice") as here, here.queue("jobs") as jobs:
        readers = [asyncio.create_task(jobs.get(timeout=30)) for _ in range(3)]
        await asyncio.sleep(SOON)
        await asyncio.gather(*(here.send("jobs", data) for data in (b"a", b"b", b"c")))
        messages = await asyncio.gather(*readers)
        assert sorted(each.data for each in messages) == [b"a", b"b", b"c"]


async def test_queue_when_a_reader_is_cancelled_then_no_message_is_lost(tmp_path: Path) -> None:
    async with ais.connect(tmp_path / "alice") as alice, alice.queue("jobs") as jobs:
        for number in range(20):
            await alice.send("jobs", b"%d" % number)
        got: list[bytes] = []

        async def read() -> None:
            got.append((await jobs.get()).data)

        while len(got) < 20:
            task = asyncio.create_task(read())
            await asyncio.sleep(0)
            task.cancel()  # its request is on its way
            await asyncio.wait([task])
            if len(got) < 20:
                await read()
        assert sorted(map(int, got)) == list(range(20))


async def test_group_when_queues_come_and_go_then_messages_are_spread_over_those_that_are_there(
    tmp_path: Path,
) -> None:
    async with (
        ais.connect(tmp_path / "alice") as alice,
        alice.queue("one") as one,
        alice.queue("two") as two,
    ):
        group = alice.group("all")
        await group.create()
        await group.insert("one")
        await group.insert("two")
        assert await group.members() == [b"one", b"two"]
        for _ in range(4):
            await alice.send("all", b"x")
        for queue in (one, two):
            assert [(await queue.get(1)).data for _ in range(2)] == [b"x"] * 2
        async with group.changes() as changes:
            await group.remove("one")
            change = await changes.next(timeout=30)
            assert [(each.queue, each.change) for each in change.members] == [
                (b"two", ais.GroupChange.NO_CHANGE),
                (b"one", ais.GroupChange.REMOVED),
            ]
            await group.delete()
            reason = await refused(CsError.BAD_HANDLE, changes.next(timeout=30))
            assert "deleted" in str(reason)
        await alice.send("one", b"y")
        assert (await one.status()).areas[3].messages == 1


# -- locks -----------------------------------------------------------------------------------------


async def test_lock_when_held_then_the_next_one_waits_and_the_holder_knows_who(
    tmp_path: Path,
) -> None:
    async with ais.connect(tmp_path / "alice") as here, ais.connect(tmp_path / "alice-2") as there:
        async with here.lock("master") as lock:
            waiting = asyncio.create_task(there.lock("master").acquire())
            wanted = await lock.wanted()
            assert (wanted.who.node, wanted.who.uid) == (2, 1001)
            assert lock.is_held
            assert not waiting.done()
        await waiting
        await refused(CsError.TIMEOUT, here.lock("master", timeout=SOON).acquire())


async def test_lock_when_its_waiter_is_cancelled_then_it_is_free_for_others(
    tmp_path: Path,
) -> None:
    async with ais.connect(tmp_path / "alice") as here, ais.connect(tmp_path / "alice-2") as there:
        async with here.lock("master") as lock:
            waiting = asyncio.create_task(there.lock("master").acquire())
            await lock.wanted()
            waiting.cancel()
            await asyncio.wait([waiting])
        async with here.lock("master", timeout=30):
            pass


async def test_lock_when_not_to_be_waited_for_then_it_is_refused_with_its_status(
    tmp_path: Path,
) -> None:
    async with (
        ais.connect(tmp_path / "alice") as here,
        ais.connect(tmp_path / "alice-2") as there,
        here.lock("master"),
        there.resource("master") as resource,
    ):
        reason = await refused(CsError.BUSY, resource.lock(waits=False).acquire())
        assert isinstance(reason, ais.LockRefused)
        assert reason.status is ais.LockStatus.NOT_QUEUED


async def test_lock_when_others_ask_much_meanwhile_then_the_daemon_keeps_no_answers(
    tmp_path: Path, cluster: Cluster
) -> None:
    async with ais.connect(tmp_path / "alice") as here, ais.connect(tmp_path / "alice-2") as there:
        async with here.lock("master"), there.checkpoint("t") as table:
            waiting = asyncio.create_task(there.lock("master").acquire())
            for _ in range(300):
                await table.set("a", b"1")
            assert not waiting.done()
            ident = there.connection.core.welcome.connection  # type: ignore[union-attr]  # it is open
            assert len(cluster.state.connections[ident].answers) < 200
        await waiting


# -- membership, and what ends ---------------------------------------------------------------------


async def test_views_when_a_node_leaves_then_one_view_says_so(
    tmp_path: Path, cluster: Cluster
) -> None:
    async with ais.connect(tmp_path / "alice") as alice, alice.views() as views:
        assert (await alice.node()).name == b"n1"
        assert (await alice.node(2)).is_member
        assert (await alice.view()).members == 2
        cluster.change_view(1)
        view = await anext(views)
        assert [(each.node.node, each.change) for each in view.nodes] == [
            (1, ais.Change.NO_CHANGE),
            (2, ais.Change.LEFT),
        ]
        await refused(CsError.INVALID_PARAM, alice.node(2))


@pytest.mark.parametrize("reconnect", [True, False])
async def test_session_when_its_node_is_cut_off_then_everything_that_waits_ends_alike(
    tmp_path: Path, cluster: Cluster, reconnect: bool
) -> None:
    connecting = ais.connect(tmp_path / "bob", reconnect=reconnect)
    async with connecting as bob, bob.queue("jobs") as jobs:
        async with bob.lock("master") as lock:
            waiting = [asyncio.create_task(each) for each in (bob.wait_lost(), jobs.get())]
            await asyncio.sleep(0.01)
            cluster.change_view(1)
            done, lost = await asyncio.gather(*waiting, return_exceptions=True)
            assert isinstance(done, ConnectionLost)
            assert isinstance(lost, ConnectionLost)
            assert "cut off" in str(lost)
            assert not lock.is_held
            with pytest.raises(ConnectionLost):
                await bob.view()


async def test_session_without_quorum_then_requests_wait_for_it_and_membership_does_not(
    tmp_path: Path, cluster: Cluster
) -> None:
    async with (
        ais.connect(tmp_path / "alice", timeout=0.1) as alice,
        alice.checkpoint("sessions") as table,
    ):
        cluster.set_quorum(False)
        await refused(CsError.TRY_AGAIN, table.set("a", b"1"))
        assert (await alice.view()).members == 2
        writing = asyncio.create_task(table.set("a", b"1"))
        await asyncio.sleep(0.01)
        cluster.set_quorum(True)
        await writing


async def test_lock_when_released_without_quorum_then_it_is_free_as_soon_as_there_is_one(
    tmp_path: Path, cluster: Cluster
) -> None:
    async with ais.connect(tmp_path / "alice") as here, ais.connect(tmp_path / "alice-2") as there:
        async with here.lock("master") as lock:
            cluster.set_quorum(False)
            assert (await here.wait_lost()).code is CsError.TRY_AGAIN
            assert not lock.is_held
        cluster.set_quorum(True)
        async with there.lock("master", timeout=30):
            assert here.lost is None


async def test_session_when_forgotten_then_its_locks_end_with_a_warning(tmp_path: Path) -> None:
    async def forget() -> None:
        session = ais.connect(tmp_path / "alice")
        await session.open()
        await session.lock("master").acquire()
        del session
        gc.collect()

    with pytest.warns(ResourceWarning, match="never closed"):
        await forget()
    async with ais.connect(tmp_path / "alice") as alice, alice.lock("master", timeout=30):
        pass


async def test_session_without_a_daemon_then_connecting_says_so(tmp_path: Path) -> None:
    with pytest.raises(ConnectionLost, match="unisono-aisd"):
        await ais.connect(tmp_path).open()
