"""Tests for the public `unisono.testing.Cluster` API."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

import unisono
from tests.testing.programs import chatter, collect, contents, gaps, listen, views
from unisono import ConnectionLost, Gap, Message, Reason, UsageError, View
from unisono._base.errors import ClusterError, CsError
from unisono.engine.services.readers import Bounds
from unisono.engine.services.stream import Stream
from unisono.testing import Cluster, Deadlock, Process, PropertyBroken

MakeCluster = Callable[..., Cluster]


def test_concurrent_messages_are_totally_ordered(
    cluster: MakeCluster,
) -> None:
    c = cluster(3)
    seen: list[list[Any]] = [[], [], []]

    async def main() -> None:
        for node in c.nodes:
            c.spawn(node, chatter, seen[node - 1], 20, 0.001)
        await asyncio.sleep(10)

    c.run(main())
    last = contents(seen[2])
    assert len(last) == 60
    assert contents(seen[0])[-60:] == contents(seen[1])[-60:] == last


def test_identical_payloads_are_all_delivered(cluster: MakeCluster) -> None:
    c = cluster(2)

    async def main() -> list[Any]:
        async with c.connect(1) as a, c.connect(2) as b, a.group("x") as one, b.group("x") as two:
            await one.send_many([b"tick"] * 50)
            await two.send(b"tick", safe=True)
            return [await two.next(timeout=5) for _ in range(52)]

    view, *messages = c.run(main())
    assert isinstance(view, View)
    assert [message.data for message in messages] == [b"tick"] * 51


@pytest.mark.parametrize("size", [0, 1, 40_000, 1 << 20])
def test_message_of_any_size_arrives_intact(cluster: MakeCluster, size: int) -> None:
    c = cluster(2)
    data = bytes(range(256)) * (size // 256) + b"?" * (size % 256)

    async def main() -> Any:
        async with c.connect(1) as a, c.connect(2) as b, a.group("x") as one, b.group("x") as two:
            await one.send(data)
            await two.next(timeout=5)
            return await two.next(timeout=60)

    event = c.run(main())
    assert isinstance(event, Message)
    assert event.data == data


def test_partition_splits_views_and_heal_merges_them(
    cluster: MakeCluster,
) -> None:
    c = cluster(3)
    seen: dict[int, list[Any]] = {1: [], 2: [], 3: []}

    async def main() -> None:
        for node in c.nodes:
            c.spawn(node, listen, seen[node])
            await asyncio.sleep(1)
        c.partition([1], [2, 3])
        await asyncio.sleep(10)
        c.heal()
        await asyncio.sleep(10)

    c.run(main())
    assert views(seen[1]) == [(1,), (1, 2), (1, 2, 3), (1,), (1, 2, 3)]
    assert views(seen[3]) == [(1, 2, 3), (2, 3), (1, 2, 3)]
    merged = seen[3][-1]
    assert set(merged.joined.values()) == {Reason.NODEUP}


def test_minority_partition_is_not_quorate(cluster: MakeCluster) -> None:
    c = cluster(3)

    async def main() -> None:
        async with c.connect(1) as a, c.connect(2) as b:
            assert (await a.admin.status())["quorate"]
            c.partition([1], [2, 3])
            await asyncio.sleep(10)
            assert not (await a.admin.status())["quorate"]
            assert (await b.admin.status())["quorate"]

    c.run(main())


def test_one_way_cuts_isolate_the_receiving_node(cluster: MakeCluster) -> None:
    c = cluster(3)
    seen: list[Any] = []

    async def main() -> None:
        c.spawn(1, listen, [])
        c.spawn(2, listen, seen)
        await asyncio.sleep(5)
        c.cut(1, 2)
        c.cut(3, 2)
        await asyncio.sleep(10)

    c.run(main())
    assert (2,) in views(seen)


def test_crash_raises_connection_lost_without_reconnect(cluster: MakeCluster) -> None:
    c = cluster(3)
    seen: list[Any] = []

    async def main() -> None:
        process = c.spawn(2, lambda instance: listen(instance, seen, reconnect=False))
        await asyncio.sleep(1)
        c.crash(2)
        with pytest.raises(ConnectionLost):
            await process.wait()
        with pytest.raises(ConnectionLost, match="is it running"):
            await c.connect(2).__aenter__()

    c.run(main())
    assert views(seen) == [(2,)]


def test_reconnect_after_crash_yields_gap_then_view(cluster: MakeCluster) -> None:
    c = cluster(3)
    seen: dict[int, list[Any]] = {1: [], 2: []}

    async def main() -> None:
        c.spawn(1, listen, seen[1])
        c.spawn(2, listen, seen[2])
        await asyncio.sleep(1)
        c.crash(2)
        await asyncio.sleep(10)
        c.start(2)
        await asyncio.sleep(10)

    c.run(main())
    *_, gap, view = seen[2]
    assert isinstance(gap, Gap)
    assert isinstance(view, View)
    assert gaps(seen[2]) == 1
    # The process rejoins with the same node ID and process ID.
    assert view.members[-1] in seen[2][0].members
    assert views(seen[1])[-2:] == [(1,), (1, 2)]


def test_stop_is_noticed_before_any_timeout(
    cluster: MakeCluster,
) -> None:
    c = cluster(3)
    seen: list[Any] = []

    async def main() -> None:
        c.spawn(1, listen, seen)
        c.spawn(2, listen, [])
        await asyncio.sleep(2)
        c.stop(2)
        await asyncio.sleep(2)
        assert views(seen)[-1] == (1,)

    c.run(main())


def test_paused_node_leaves_and_rejoins_on_resume(cluster: MakeCluster) -> None:
    c = cluster(3)
    seen: list[Any] = []

    async def main() -> None:
        c.spawn(1, listen, seen)
        c.spawn(3, listen, [])
        await asyncio.sleep(2)
        c.pause(3)
        await asyncio.sleep(10)
        assert views(seen)[-1] == (1,)
        c.resume(3)
        await asyncio.sleep(10)
        assert views(seen)[-1] == (1, 3)

    c.run(main())


def test_killed_process_is_reported_as_procdown(cluster: MakeCluster) -> None:
    c = cluster(2)

    async def main() -> None:
        victim = c.spawn(2, listen, [])
        async with c.connect(1) as node, node.group("x") as group:
            await asyncio.sleep(1)
            victim.kill()
            assert await victim.wait() is None
            seen: list[Any] = [await group.next(timeout=1)]
            while not seen[-1].left:
                seen.append(await group.next(timeout=1))
            assert list(seen[-1].left.values()) == [Reason.PROCDOWN]
        bystander = c.process(1)
        bystander.kill()
        with pytest.raises(UsageError, match="was killed"):
            await bystander.connect().__aenter__()

    c.run(main())


def test_power_off_kills_the_nodes_processes(cluster: MakeCluster) -> None:
    c = cluster(3)
    seen: list[Any] = []

    async def main() -> None:
        programs = [c.spawn(2, listen, []), c.spawn(2, listen, [])]
        c.spawn(1, listen, seen)
        await asyncio.sleep(1)
        c.power_off(2)
        for program in programs:
            await program.wait()
        await asyncio.sleep(10)
        c.start(2)
        await asyncio.sleep(10)

    c.run(main())
    assert [len(members) for members in views(seen)] == [3, 1]


def test_process_can_join_a_group_only_once_at_a_time(
    cluster: MakeCluster,
) -> None:
    c = cluster(2)

    async def main() -> None:
        async with c.process(1).connect() as node:
            async with node.group("x") as first:
                with pytest.raises(ClusterError) as caught:
                    await node.group("x").join()
                assert caught.value.code is CsError.EXIST
                async with node.group("y") as other:
                    assert other.me == first.me
            async with node.group("x") as again:
                assert again.me == first.me
                assert (await again.next(timeout=1)) == View(
                    (again.me,), {again.me: Reason.JOIN}, {}
                )
                assert await node.admin.group_members("x") == (again.me,)

    c.run(main())


def test_spawned_program_connects_to_its_own_node_by_default(
    cluster: MakeCluster,
) -> None:
    c = cluster(3)
    found: list[int] = []

    async def program(_: object) -> None:
        async with unisono.connect() as node:
            found.append(node.admin.node_id)

    async def main() -> None:
        for node in (3, 1, 2):
            await c.spawn(node, program).wait()
        with pytest.raises(UsageError, match="which node"):
            await unisono.connect().__aenter__()

    c.run(main())
    assert found == [3, 1, 2]


def test_unawaited_program_exception_fails_the_run(cluster: MakeCluster) -> None:
    async def program(_: object) -> None:
        raise LookupError("a bug of the program")

    async def main(c: Cluster) -> None:
        c.spawn(1, program)
        await asyncio.sleep(1)

    c = cluster(1)
    with pytest.raises(LookupError, match="a bug of the program"):
        c.run(main(c))


def test_sleep_advances_virtual_time(cluster: MakeCluster) -> None:
    c = cluster(1)

    async def main() -> float:
        start = asyncio.get_running_loop().time()
        await asyncio.sleep(150)
        return asyncio.get_running_loop().time() - start

    assert c.run(main()) == pytest.approx(150)  # A real sleep would exceed the test timeout.


def test_client_timeouts_use_virtual_time(cluster: MakeCluster) -> None:
    c = cluster(2)

    async def main() -> None:
        c.pause(1)
        start = c.now
        with pytest.raises(ClusterError) as caught:
            await c.connect(1, timeout=20).__aenter__()
        assert caught.value.code is CsError.TIMEOUT
        assert c.now - start == pytest.approx(20)
        c.resume(1)

    c.run(main())


def run_workload(seed: int) -> tuple[str, list[list[Any]]]:
    """Run a workload with faults, and return the digest and the events of each client."""
    c = Cluster(3, seed=seed)
    seen: list[list[Any]] = [[], [], []]

    async def main() -> None:
        for node in c.nodes:
            c.spawn(node, chatter, seen[node - 1], 15, 0.5)
        await asyncio.sleep(3)
        c.network_faults(loss=0.05, reorder=0.1)
        c.partition([1, 2], [3])
        await asyncio.sleep(10)
        c.crash(2)
        c.heal()
        await asyncio.sleep(10)
        c.start(2)
        await asyncio.sleep(10)

    c.run(main())
    return c.digest, seen


@pytest.mark.long
def test_run_is_determined_by_its_seed() -> None:
    first, second, other = run_workload(1), run_workload(1), run_workload(2)
    assert first == second
    assert gaps(first[1][1]) == 1
    assert other[0] != first[0]


@pytest.mark.long
def test_daemon_disconnects_client_that_never_reads(
    cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("unisono.testing.ipc_server.BOUNDS", Bounds(all_bytes=12 << 20))
    c = cluster(2)

    async def main() -> None:
        async with c.connect(1) as node, node.group("x") as group:
            with pytest.raises(ConnectionLost):
                await group.send_many([bytes(100_000)] * 300)

    c.run(main())


@pytest.mark.long
def test_slow_reader_survives_endless_flood(
    cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    bounds = Bounds(slow_bytes=1 << 20, paced_bytes=12 << 20, all_bytes=24 << 20)
    monkeypatch.setattr("unisono.testing.ipc_server.BOUNDS", bounds)
    c = cluster(2)
    read, sent = [], []

    async def read_slowly(group: unisono.Group) -> None:
        async for event in group:
            if isinstance(event, Message):
                read.append(len(event.data))
                await asyncio.sleep(0.1)

    async def flood(group: unisono.Group) -> None:
        while True:
            await group.send(bytes(100_000))
            sent.append(1)

    async def main() -> None:
        async with c.connect(1) as a, c.connect(2) as b, a.group("x") as one, b.group("x") as two:
            tasks = [read_slowly(two), flood(one), collect(one, [])]
            running = [asyncio.create_task(task) for task in tasks]
            done, _ = await asyncio.wait(running, timeout=10)
            assert not done
            for task in running:
                task.cancel()

    c.run(main())
    assert len(read) > 90
    assert len(sent) < len(read) + 300  # Only the buffered messages are outstanding.


@pytest.mark.long
def test_slow_reader_throttles_sender_without_loss(cluster: MakeCluster) -> None:
    c = cluster(2)
    count = 200

    async def read_slowly(group: unisono.Group) -> int:
        found = 0
        while found < count:
            found += isinstance(await group.next(), Message)
            await asyncio.sleep(0.1)
        return found

    async def main() -> int:
        async with c.connect(1) as a, c.connect(2) as b, a.group("x") as one, b.group("x") as two:
            async with asyncio.TaskGroup() as tasks:
                reading = tasks.create_task(read_slowly(two))
                tasks.create_task(collect(one, [])).add_done_callback(lambda _: None)
                await one.send_many([bytes(100_000)] * count)
                assert c.now < 60
                while not reading.done():
                    await asyncio.sleep(1)
                await one.leave()
            return reading.result()

    assert c.run(main()) == count


def test_hung_test_raises_deadlock_with_source_location(cluster: MakeCluster) -> None:
    c = cluster(2)

    async def main() -> None:
        async with c.member(1) as node:
            await node.ready()  # Hangs: the other node runs no replica.

    with pytest.raises(Deadlock, match="36 virtual seconds") as caught:
        c.run(main(), hours=0.01)
    notes = "\n".join(caught.value.__notes__)
    assert notes.count(" waits at ") == notes.count(__file__) == 1
    assert repr(c) in notes


def test_run_ends_even_if_a_task_ignores_cancellation(
    cluster: MakeCluster,
) -> None:
    async def deaf(_: object) -> None:
        try:
            await asyncio.sleep(100)
        except asyncio.CancelledError:
            await asyncio.get_running_loop().create_future()

    async def main(c: Cluster) -> None:
        c.spawn(1, deaf)
        await asyncio.sleep(1)

    c = cluster(1)
    c.run(main(c))


def test_failure_note_includes_the_seed() -> None:
    c = Cluster(1, seed=77)

    async def main() -> None:
        raise LookupError

    with pytest.raises(LookupError) as caught:
        c.run(main())
    assert "Cluster(1, seed=77)" in caught.value.__notes__[-1]
    again = main()
    with pytest.raises(UsageError, match="already been run"):
        c.run(again)


def test_misuse_errors_show_the_correct_call(cluster: MakeCluster) -> None:
    async def main() -> None:
        c.spawn(1, "program")  # type: ignore[arg-type]  # Deliberate misuse.

    c = cluster(1)
    with pytest.raises(UsageError, match=r"write `run\(main\(\)\)`"):
        c.run(main)  # type: ignore[arg-type]  # Deliberate misuse.
    with pytest.raises(UsageError, match=r"write `spawn\(node, program, ...\)`"):
        c.run(main())


@pytest.mark.long
def test_engine_bug_raises_property_broken(
    cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    true_deliver = Stream.on_batch

    def forgetful(self: Stream, event: Any) -> None:
        if self.context.node_id != 2 or self.delivered != 3:
            true_deliver(self, event)
        else:
            self.delivered += 1

    monkeypatch.setattr(Stream, "on_batch", forgetful)
    c = cluster(3)

    async def main() -> None:
        for node in c.nodes:
            c.spawn(node, chatter, [], 10, 0.1)
        await asyncio.sleep(10)

    with pytest.raises(PropertyBroken, match="group") as caught:
        c.run(main())
    assert "client" in str(caught.value)


async def replica(
    instance: Process, replicas_by_node: dict[int, str], *, applies_early: bool
) -> None:
    """Replicate one value. With `applies_early`, apply the local write before its delivery."""
    async with unisono.connect(instance) as node, node.group("x") as group:
        await asyncio.sleep(1)
        mine = f"from {instance.node}"
        if applies_early:
            replicas_by_node[instance.node] = mine
        await group.send(mine.encode())
        async for event in group:
            if isinstance(event, Message) and not (applies_early and event.sender == group.me):
                replicas_by_node[instance.node] = event.data.decode()


@pytest.mark.parametrize("applies_early", [False, True])
def test_replicas_diverge_if_applied_before_delivery(
    cluster: MakeCluster, applies_early: bool
) -> None:
    c = cluster(3)
    replicas_by_node: dict[int, str] = {}

    async def main() -> None:
        for node in c.nodes:
            c.spawn(
                node,
                lambda instance: replica(instance, replicas_by_node, applies_early=applies_early),
            )
        await asyncio.sleep(10)

    c.run(main())
    assert (len(set(replicas_by_node.values())) == 1) is not applies_early
