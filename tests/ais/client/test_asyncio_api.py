"""Tests for the asyncio API of `unisono.ais`, on a simulated cluster."""

import asyncio
import gc
from pathlib import Path

import pytest

from tests.ais.client.simulated import AisCluster, holding, simulated
from unisono import ais
from unisono._base.errors import ClusterError, ConnectionLost, CsError, LeaseLost, UsageError

ALICE = (ais.Entry(0, uid=1001),)
SOON = 0.05
"""A timeout, in virtual seconds, for calls that are expected to time out."""


async def refused(code: CsError, doing: object) -> ClusterError:
    with pytest.raises(ClusterError) as caught:
        await doing  # type: ignore[misc]  # any coroutine
    assert caught.value.code is code
    return caught.value


# -- Checkpoints -----------------------------------------------------------------------------------


@simulated(nodes=2)
async def test_checkpoint_mapping_is_visible_on_other_nodes(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice")) as here,
        ais.connect(cluster.user("alice-2")) as there,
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
        assert [item async for item in same.items()] == [(b"anna", b"2"), (b"bert", b"3")]
        await same.delete("anna")
        assert [key async for key in mine] == [b"bert"]
        await refused(CsError.NOT_EXIST, mine["anna"])


@simulated(nodes=1)
async def test_expired_section_is_removed_and_reported(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice")) as here,
        here.checkpoint("sessions") as mine,
        here.checkpoint("sessions") as same,
        same.changes() as changes,
    ):
        await mine.set("anna", b"1", expires=0.02)
        assert (await changes.next()).sections == (b"anna",)
        assert (await changes.next(timeout=30)).sections == (b"anna",)
        assert not await mine.keys()


@simulated(nodes=1)
async def test_oversized_request_costs_only_its_call(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice")) as here,
        here.checkpoint("state") as state,
        here.lock("leader") as lock,
    ):
        for size in (600_000, 2 << 20):  # the daemon refuses the first, and the library the second
            await refused(CsError.INVALID_PARAM, state.set("section", bytes(size)))
        await refused(CsError.TOO_BIG, state.write(*[ais.Part(b"section", 0, bytes(400_000))] * 5))
        await state.set("section", b"small")
        assert lock.is_held


@simulated(nodes=1)
async def test_multi_part_write_is_atomic(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice")) as here,
        here.checkpoint("numbers") as table,
    ):
        await table.set("a", b"1")
        parts = ais.Part(b"a", 0, b"2"), ais.Part(b"b", 0, b"2")
        reason = await refused(CsError.NOT_EXIST, table.write(*parts))
        assert isinstance(reason, ais.Refusal)
        assert reason.part == 1
        assert await table["a"] == b"1"


@simulated(nodes=2)
async def test_foreign_checkpoint_is_denied_with_reason(cluster: AisCluster) -> None:
    async with ais.connect(cluster.user("alice")) as alice, ais.connect(cluster.user("bob")) as bob:
        async with alice.checkpoint("sessions"):
            reason = await refused(CsError.ACCESS, bob.checkpoint("sessions").open())
            assert "no entry of the policy grants OPEN" in str(reason)
            rights = ais.Right.OPEN | ais.Right.READ
            policy = (*ais.SAME_CREDENTIALS, ais.Entry(rights, uid=1002))
            await alice.set_policy(ais.Kind.CHECKPOINT, "sessions", policy)
            async with bob.checkpoint(
                "sessions", create=None, writes=False, expect=ALICE
            ) as readable:
                await refused(CsError.ACCESS, readable.create(b""))


# -- Events ----------------------------------------------------------------------------------------


@simulated(nodes=2)
async def test_event_carries_verified_sender(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("root")) as root,
        ais.connect(cluster.user("bob")) as bob,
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


@simulated(nodes=1)
async def test_late_subscriber_receives_retained_event_until_cleared(cluster: AisCluster) -> None:
    async with ais.connect(cluster.user("alice")) as alice, alice.channel("news") as news:
        number = await news.publish(b"old", "a", keep=60)
        async with news.subscribe() as events:
            assert (await anext(events)).ident == number
        await news.clear(number)
        async with alice.channel("news") as again, again.subscribe() as events:
            await refused(CsError.TIMEOUT, events.next(timeout=SOON))


@simulated(nodes=1)
async def test_event_overflow_keeps_high_priority_and_reports_loss(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice")) as alice,
        alice.channel("news") as news,
        news.subscribe(events_max=3) as events,
    ):
        for number in range(5):
            await news.publish(b"%d" % number)
        await news.publish(b"fire", priority=0)
        got = [await anext(events) for _ in range(4)]
        assert got[0].is_lost
        assert [item.data for item in got[1:]] == [b"fire", b"0", b"1"]


# -- Messages --------------------------------------------------------------------------------------


@simulated(nodes=2)
async def test_reply_carries_verified_sender(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice")) as alice,
        ais.connect(cluster.user("bob")) as bob,
        alice.queue("jobs", policy=ais.EVERYBODY_SENDS) as jobs,
    ):

        async def serve() -> None:
            async for message in jobs:
                assert message.expects_reply
                assert message.sender.uid == 1002
                await message.reply(message.data.upper())

        serving = asyncio.create_task(serve())
        for data in (b"a", b"b"):
            replied = await bob.call("jobs", data, timeout=30, expect=ALICE)
            assert (replied.data, replied.sender.uid) == (data.upper(), 1001)
        serving.cancel()
        with pytest.raises(asyncio.CancelledError):
            await serving
        await refused(CsError.TIMEOUT, bob.call("jobs", b"c", timeout=SOON, expect=ALICE))
        await refused(CsError.BUSY, alice.queue("jobs").open())


@simulated(nodes=2)
async def test_server_can_authorize_by_verified_sender(cluster: AisCluster) -> None:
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
        ais.connect(cluster.user("root")) as root,
        ais.connect(cluster.user("alice")) as alice,
        ais.connect(cluster.user("bob")) as bob,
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


@simulated(nodes=1)
async def test_queue_delivers_by_priority(cluster: AisCluster) -> None:
    async with ais.connect(cluster.user("alice")) as alice, alice.queue("jobs") as jobs:
        for priority in (3, 1, 3, 0):
            await alice.send("jobs", b"%d" % priority, priority=priority)
        assert [(await jobs.get()).data for _ in range(4)] == [b"0", b"1", b"3", b"3"]
        await refused(CsError.TIMEOUT, jobs.get(timeout=SOON))


@simulated(nodes=2)
async def test_holder_is_notified_when_policy_revokes_lock(cluster: AisCluster) -> None:
    everybody = (ais.Entry(ais.ALL_RIGHTS, everybody=True),)
    async with (
        ais.connect(cluster.user("alice")) as alice,
        ais.connect(cluster.user("bob")) as bob,
        alice.resource("master", policy=everybody) as mine,
        bob.resource("master", expect=ALICE) as same,
    ):
        async with holding(same.lock()) as lock:
            assert lock.is_held
            await alice.set_policy(ais.Kind.RESOURCE, "master", ais.SAME_CREDENTIALS)
            await bob.wait_lost(timeout=30)
            assert not lock.is_held
            assert not await mine.lock().acquire(wait=False)
        async with mine.lock(timeout=1):
            assert bob.lost is None


@simulated(nodes=1)
async def test_concurrent_readers_each_receive_a_message(cluster: AisCluster) -> None:
    async with ais.connect(cluster.user("alice")) as here, here.queue("jobs") as jobs:
        readers = [asyncio.create_task(jobs.get(timeout=30)) for _ in range(3)]
        await asyncio.sleep(SOON)
        await asyncio.gather(*(here.send("jobs", data) for data in (b"a", b"b", b"c")))
        messages = await asyncio.gather(*readers)
        assert sorted(message.data for message in messages) == [b"a", b"b", b"c"]


@simulated(nodes=1)
async def test_cancelled_reader_loses_no_message(cluster: AisCluster) -> None:
    async with ais.connect(cluster.user("alice")) as alice, alice.queue("jobs") as jobs:
        for number in range(20):
            await alice.send("jobs", b"%d" % number)
        got: list[bytes] = []

        async def read() -> None:
            got.append((await jobs.get()).data)

        while len(got) < 20:
            task = asyncio.create_task(read())
            await asyncio.sleep(0)
            task.cancel()  # its request is in flight
            await asyncio.wait([task])
            if len(got) < 20:
                await read()
        assert sorted(map(int, got)) == list(range(20))


@simulated(nodes=1)
async def test_group_spreads_messages_over_current_members(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice")) as alice,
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
            assert [(member.queue, member.change) for member in change.members] == [
                (b"two", ais.GroupChange.NO_CHANGE),
                (b"one", ais.GroupChange.REMOVED),
            ]
            await group.delete()
            reason = await refused(CsError.BAD_HANDLE, changes.next(timeout=30))
            assert "deleted" in str(reason)
        await alice.send("one", b"y")
        assert (await one.status()).areas[3].messages == 1


# -- Locks -----------------------------------------------------------------------------------------


@simulated(nodes=2)
async def test_lock_holder_learns_who_is_waiting(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice")) as here,
        ais.connect(cluster.user("alice-2")) as there,
    ):
        async with here.lock("master") as lock:
            waiting = asyncio.create_task(there.lock("master").acquire())
            wanted = await lock.wanted()
            assert (wanted.waiter.node, wanted.waiter.uid) == (2, 1001)
            assert lock.is_held
            assert not waiting.done()
        await waiting
        await refused(CsError.TIMEOUT, here.lock("master", timeout=SOON).acquire())


@simulated(nodes=2)
async def test_cancelled_waiter_does_not_keep_lock(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice")) as here,
        ais.connect(cluster.user("alice-2")) as there,
    ):
        async with here.lock("master") as lock:
            waiting = asyncio.create_task(there.lock("master").acquire())
            await lock.wanted()
            waiting.cancel()
            await asyncio.wait([waiting])
        async with here.lock("master", timeout=30):
            pass


@simulated(nodes=2)
async def test_nonblocking_lock_is_refused_with_status(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice")) as here,
        ais.connect(cluster.user("alice-2")) as there,
        here.lock("master"),
        there.resource("master") as resource,
    ):
        reason = await refused(CsError.BUSY, resource.lock(wait=False).acquire())
        assert isinstance(reason, ais.LockRefused)
        assert reason.status is ais.LockStatus.NOT_QUEUED


@pytest.mark.long
@simulated(nodes=2)
async def test_pending_lock_does_not_prevent_acknowledgements(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice")) as here,
        ais.connect(cluster.user("alice-2")) as there,
    ):
        async with here.lock("master"), there.checkpoint("t") as table:
            waiting = asyncio.create_task(there.lock("master").acquire())
            await table.set("a", b"0")
            for _ in range(6):
                await asyncio.gather(*(table.set("a", b"1") for _ in range(50)))
            assert not waiting.done()
            ident = there._link.connection.core.welcome.connection  # type: ignore[union-attr]  # it is open
            assert len(cluster.state.connections[ident].responses) < 200
        await waiting


@simulated(nodes=2)
async def test_fencing_tokens_increase_across_holders_and_restarts(cluster: AisCluster) -> None:
    tokens = []
    async with (
        ais.connect(cluster.user("alice")) as here,
        ais.connect(cluster.user("alice-2")) as there,
    ):
        for session in (here, there, here):
            async with session.lock("master") as lock:
                await lock.check()
                tokens.append(lock.token)
            assert lock.token == 0
            if session is there:
                cluster.restart_ais(1)
    assert 0 < tokens[0] < tokens[1] < tokens[2]


@simulated(nodes=2)
async def test_acquire_can_give_up_immediately_or_time_out(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice")) as here,
        ais.connect(cluster.user("alice-2")) as there,
    ):
        lock = there.lock("master")
        async with here.lock("master"):
            assert not await lock.acquire(wait=False)
            with pytest.raises(TimeoutError):
                await lock.acquire(timeout=SOON)
        assert await lock.acquire(wait=False)


@pytest.mark.long
@simulated(nodes=2)
async def test_partition_cancels_the_holders_block(cluster: AisCluster) -> None:
    async def work(session: ais.Session) -> None:
        async with session.lock("master"):
            cluster.partition()
            await asyncio.Event().wait()

    async with ais.connect(cluster.user("alice")) as session:
        with pytest.raises(LeaseLost, match="lost lock 'master'"):
            await work(session)


@simulated(nodes=2)
async def test_check_detects_partition_before_it_is_reported(cluster: AisCluster) -> None:
    async with ais.connect(cluster.user("alice")) as session, holding(session.lock("a")) as lock:
        cluster.partition()
        assert lock.is_held
        with pytest.raises(LeaseLost):
            await lock.check()
        assert "quorum" in await lock.lost()


@simulated(nodes=2)
async def test_task_is_not_cancelled_after_leaving_a_lost_lock(cluster: AisCluster) -> None:
    """The block ends in the same loop iteration in which the loss is detected."""

    async def work(session: ais.Session) -> None:
        async with session.lock("master"):
            await asyncio.sleep(0)  # let the guard start waiting first
            cluster.crash_ais(1)
            await session.wait_lost()

    async with ais.connect(cluster.user("alice")) as session:
        with pytest.raises(LeaseLost):
            await work(session)
        await asyncio.sleep(1)


@simulated(nodes=2)
async def test_block_is_not_cancelled_after_an_early_release(cluster: AisCluster) -> None:
    async with ais.connect(cluster.user("alice")) as session, session.lock("master") as lock:
        await asyncio.sleep(0)  # let the guard start waiting first
        await lock.release()
        cluster.crash_ais(1)
        await asyncio.sleep(1)


@simulated(nodes=2)
async def test_immediate_release_reports_no_error_to_the_loop(cluster: AisCluster) -> None:
    errors: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
    async with ais.connect(cluster.user("alice")) as session, session.lock("master") as lock:
        await lock.release()
    assert not errors


@simulated(nodes=2)
async def test_only_the_acquiring_task_releases_a_lock(cluster: AisCluster) -> None:
    async def lose() -> None:
        try:
            await lock.acquire(wait=False)
        finally:
            await lock.release()

    async with ais.connect(cluster.user("alice")) as session:
        lock = session.lock("master")
        assert await asyncio.wait_for(lock.acquire(), 5)
        with pytest.raises(UsageError, match="another thread or task"):
            await asyncio.create_task(lose())
        await lock.check()
        await lock.release()
        assert await session.lock("master").acquire(wait=False)


@simulated(nodes=2)
async def test_concurrent_calls_cannot_overwrite_a_grant(cluster: AisCluster) -> None:
    async with ais.connect(cluster.user("alice")) as session, session.resource("a") as resource:
        lock = resource.lock(shared=True)
        first, second = await asyncio.gather(lock.acquire(), lock.acquire(), return_exceptions=True)
        assert first is True
        assert isinstance(second, UsageError)
        await lock.release()
        assert await resource.lock().acquire(wait=False)


# -- Membership and connection loss ----------------------------------------------------------------


@simulated(nodes=2)
async def test_view_reports_departed_node(cluster: AisCluster) -> None:
    async with ais.connect(cluster.user("alice")) as alice, alice.views() as views:
        assert (await alice.node()).name == b"node1"
        assert (await alice.node(2)).is_member
        assert (await alice.view()).members == 2
        cluster.stop(2)
        view = await anext(views)
        assert [(node.node.node, node.change) for node in view.nodes] == [
            (1, ais.Change.NO_CHANGE),
            (2, ais.Change.LEFT),
        ]
        await refused(CsError.INVALID_PARAM, alice.node(2))


@pytest.mark.parametrize("reconnect", [True, False])
@simulated(nodes=2)
async def test_daemon_shutdown_fails_all_pending_calls(
    cluster: AisCluster, reconnect: bool
) -> None:
    connecting = ais.connect(cluster.user("bob"), reconnect=reconnect)
    async with connecting as bob, bob.queue("jobs") as jobs:
        async with holding(bob.lock("master")) as lock:
            waiting = [asyncio.create_task(item) for item in (bob.wait_lost(), jobs.get())]
            await asyncio.sleep(0.01)
            cluster.stop_ais(2)
            done, lost = await asyncio.gather(*waiting, return_exceptions=True)
            assert isinstance(done, ConnectionLost)
            assert isinstance(lost, ConnectionLost)
            assert "shutting down" in str(lost)
            assert not lock.is_held
            with pytest.raises(ConnectionLost):
                await bob.view()


@simulated(nodes=2)
async def test_requests_wait_for_quorum_but_membership_does_not(cluster: AisCluster) -> None:
    async with (
        ais.connect(cluster.user("alice"), timeout=0.1) as alice,
        alice.checkpoint("sessions") as table,
    ):
        cluster.partition()
        await asyncio.sleep(10)
        await refused(CsError.TRY_AGAIN, table.set("a", b"1"))
        assert (await alice.view()).members == 1
        alice.timeout = 30
        writing = asyncio.create_task(table.set("a", b"1"))
        await asyncio.sleep(0.01)
        cluster.heal()
        await writing


@pytest.mark.long
@simulated(nodes=2)
async def test_lock_released_without_quorum_is_freed_when_quorum_returns(
    cluster: AisCluster,
) -> None:
    async with (
        ais.connect(cluster.user("alice")) as here,
        ais.connect(cluster.user("alice-2")) as there,
    ):
        async with holding(here.lock("master")) as lock:
            cluster.partition()
            assert (await here.wait_lost()).code is CsError.TRY_AGAIN
            assert not lock.is_held
        cluster.heal()
        async with there.lock("master", timeout=30):
            assert here.lost is None


@simulated(nodes=1)
async def test_unclosed_session_warns_and_releases_its_locks(cluster: AisCluster) -> None:
    async def forget() -> None:
        session = ais.connect(cluster.user("alice"))
        await session.open()
        await session.lock("master").acquire()
        del session
        gc.collect()

    with pytest.warns(ResourceWarning, match="never closed"):
        await forget()
    async with ais.connect(cluster.user("alice")) as alice, alice.lock("master", timeout=30):
        pass


async def test_connecting_without_daemon_fails(tmp_path: Path) -> None:
    with pytest.raises(ConnectionLost, match="unisono-aisd"):
        await ais.connect(tmp_path).open()
