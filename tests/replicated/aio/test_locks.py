"""Tests of locks, leader election and barriers on a simulated cluster."""

import asyncio
import time
from collections.abc import AsyncGenerator, Callable

import pytest

import unisono
from tests.engine.embedded.cluster import unique_addresses
from tests.replicated.aio.workload import set_transitional_delivery
from unisono._base.values import BatchEvent
from unisono._client.aio.group import Group
from unisono.replicated import Dict, Leadership, Lock, LockLost
from unisono.replicated._aio.locks import open_coordinator
from unisono.replicated._core import coordination
from unisono.testing import Cluster, Process


async def join_lock_table(instance: Process) -> None:
    """Keep a replica of the lock table open by holding a private lock."""
    async with unisono.connect(instance, reconnect=True) as node:
        async with node.lock(f"own {instance}"):
            await asyncio.sleep(1_000)


async def hold_forever(lock: Lock, events: list[str]) -> None:
    async with lock:
        events.append("held")
        await asyncio.sleep(1_000)


async def lose_report(node: unisono.Node, events: list[str]) -> None:
    """Hold the "report" lock until this process is partitioned."""
    with pytest.raises(LockLost, match="partitioned"):
        await hold_forever(node.lock("report"), events)
    events.append("lost")


def test_client_timeout_is_not_reported_as_ttl_expiry(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(1)

    async def stalled(*_: object) -> None:
        raise unisono.ClusterTimeout("sending is stalled")

    async def main() -> None:
        async with cluster.connect(1) as node:
            lock = node.lock("report")
            assert await lock.acquire()
            monkeypatch.setattr(coordination.Coordination, "until", stalled)
            assert await lock.lost() == "sending is stalled"

    cluster.run(main())


def test_lock_is_exclusive_and_tokens_increase() -> None:
    cluster = Cluster(3)
    inside: list[int] = []
    tokens: list[int] = []

    async def work(instance: Process) -> None:
        async with unisono.connect(instance) as node:
            for _ in range(2):
                async with node.lock("report") as lock:
                    inside.append(instance.node)
                    assert len(inside) == 1
                    tokens.append(lock.token)
                    await asyncio.sleep(0.01)
                    inside.remove(instance.node)

    async def main() -> None:
        for program in [cluster.spawn(node, work) for node in cluster.nodes for _ in range(2)]:
            await program.wait()

    cluster.run(main(), hours=0.05)
    assert len(tokens) == 12
    assert tokens == sorted({*tokens})


def test_tokens_increase_after_all_clients_restart() -> None:
    cluster = Cluster(1)
    tokens: list[int] = []

    async def main() -> None:
        for _ in range(2):
            async with cluster.connect(1) as node, node.lock("report") as lock:
                tokens.append(lock.token)

    cluster.run(main(), hours=0.05)
    assert tokens[0] < tokens[1]


def test_waiter_gets_lock_when_holder_dies() -> None:
    cluster = Cluster(3)

    async def main() -> None:
        holder = cluster.spawn(1, join_lock_table)
        cluster.spawn(2, join_lock_table)
        async with cluster.connect(3) as node:
            async with node.lock("own"):
                pass
            lock = node.lock(f"own {holder}")
            assert not await lock.acquire(wait=False)
            waiting = asyncio.create_task(lock.acquire())
            await asyncio.sleep(1)
            assert not waiting.done()
            holder.kill()
            assert await waiting
            lock.release()

    cluster.run(main(), hours=0.05)


def test_partition_cancels_the_holders_block() -> None:
    cluster = Cluster(3)
    events: list[str] = []

    async def hold(instance: Process) -> None:
        async with unisono.connect(instance, reconnect=True) as node:
            await lose_report(node, events)
            async with node.lock("report"):
                events.append("held again")

    async def main() -> None:
        program = cluster.spawn(1, hold)
        cluster.spawn(2, join_lock_table)
        async with cluster.connect(3) as node:
            async with node.lock("own"):
                cluster.partition([1], [2, 3])
            async with node.lock("report"):
                await asyncio.sleep(5)
                assert events == ["held", "lost"]
                cluster.heal()
                await asyncio.sleep(5)
                assert events == ["held", "lost"]
            await program.wait()

    cluster.run(main(), hours=0.05)
    assert events == ["held", "lost", "held again"]


def test_daemon_crash_cancels_block_before_next_grant() -> None:
    cluster = Cluster(3)
    events: list[str] = []

    async def hold(instance: Process) -> None:
        async with unisono.connect(instance, reconnect=True) as node:
            await lose_report(node, events)

    async def main() -> None:
        cluster.spawn(1, hold)
        cluster.spawn(2, join_lock_table)
        async with cluster.connect(3) as node:
            async with node.lock("own"):
                await asyncio.sleep(1)
            cluster.crash(1)
            async with node.lock("report"):
                assert events == ["held", "lost"]

    cluster.run(main(), hours=0.05)


def test_partition_is_detected_without_quorum_information(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Corosync's views carry no quorum flag, so the replicas count nodes themselves."""
    set_transitional_delivery(monkeypatch, has_worth=False)
    batches = Group.batches

    async def without_quorum(group: Group) -> AsyncGenerator[BatchEvent, None]:
        async for event in batches(group):
            match event:
                case unisono.View(members, joined, left):
                    yield unisono.View(members, joined, left, None)
                case _:
                    yield event

    monkeypatch.setattr(Group, "batches", without_quorum)
    cluster = Cluster(3)

    async def main() -> None:
        async with (
            cluster.connect(1) as one,
            cluster.connect(2) as two,
            cluster.connect(3) as three,
        ):
            nodes = one, two, three
            carts = await asyncio.gather(*(each.replicated("carts", Dict) for each in nodes))
            lock = one.lock("report")
            assert await lock.acquire()
            cluster.partition([1], [2, 3])
            assert "partitioned" in await lock.lost()
            alone = asyncio.ensure_future(carts[0].set("a", 1))
            await carts[1].set("a", 2)
            async with two.lock("report"):
                assert not alone.done()
                cluster.heal()
                await alone
            assert [(await each.latest())["a"] for each in carts] == [1, 1, 1]

    cluster.run(main(), hours=0.05)


def test_expired_ttl_passes_lock_to_waiter() -> None:
    cluster = Cluster(1)

    async def main() -> None:
        async with cluster.connect(1) as node:
            begin, events = cluster.now, list[str]()
            holder = asyncio.create_task(hold_forever(node.lock("report", ttl=5), events))
            while not events:
                await asyncio.sleep(0.01)
            waiting = asyncio.create_task(node.lock("report").acquire())
            with pytest.raises(LockLost, match="ttl of 5 seconds"):
                await holder
            assert cluster.now - begin < 5.1
            assert await waiting

    cluster.run(main(), hours=0.05)


def test_try_lock_revokes_hung_holder_after_ttl() -> None:
    cluster = Cluster(2)

    async def hang(instance: Process) -> None:
        async with unisono.connect(instance) as node:
            await node.lock("report", ttl=5).acquire()
            await asyncio.sleep(1_000)

    async def main() -> None:
        cluster.spawn(1, hang)
        async with cluster.connect(2) as node:
            async with node.lock("own"):
                await asyncio.sleep(1)
            begin = cluster.now
            while not await node.lock("report").acquire(wait=False):
                await asyncio.sleep(1)
            assert 5 < cluster.now - begin < 8

    cluster.run(main(), hours=0.01)


def test_check_raises_once_lock_is_lost() -> None:
    cluster = Cluster(3)

    async def main() -> None:
        cluster.spawn(1, join_lock_table)
        cluster.spawn(2, join_lock_table)
        async with cluster.connect(3) as node:
            lock = node.lock("report")
            with pytest.raises(unisono.UsageError, match="not held"):
                await lock.check()
            assert await lock.acquire()
            await lock.check()
            cluster.partition([1, 2], [3])
            with pytest.raises(LockLost, match="'report': this process is partitioned"):
                await lock.check()

    cluster.run(main(), hours=0.05)


@pytest.mark.parametrize(
    ("ttl", "hang_seconds_max", "reason"),
    [(0.02, None, "longer than its ttl"), (None, 0.02, "stalled for long enough")],
)
def test_stalled_holder_is_cancelled_before_next_step(
    ttl: float | None, hang_seconds_max: float | None, reason: str
) -> None:
    steps: list[str] = []

    async def work(lock: Lock) -> None:
        async with lock:
            asyncio.get_running_loop().call_soon(time.sleep, 0.03)  # stall the loop
            await asyncio.sleep(0.01)
            steps.append("one that another holder may take, too")

    async def main() -> None:
        async with unisono.embedded("test", listen=unique_addresses(1)[0]) as node:
            node._hang_seconds_max = hang_seconds_max
            with pytest.raises(LockLost, match=reason):
                await work(node.lock("report", ttl=ttl))

    asyncio.run(main())
    assert not steps


def test_acquire_timeout_withdraws_the_request() -> None:
    cluster = Cluster(1)

    async def main() -> None:
        async with cluster.connect(1) as node:
            waiter = node.lock("report")
            async with node.lock("report") as holder:
                with pytest.raises(TimeoutError):
                    await waiter.acquire(timeout=1)
                assert (holder.is_held, waiter.is_held) == (True, False)
            assert not holder.is_held
            assert await node.lock("report").acquire(wait=False)

    cluster.run(main(), hours=0.05)


def test_exception_in_block_propagates_and_releases() -> None:
    cluster = Cluster(1)

    async def main() -> None:
        async with cluster.connect(1) as node:
            with pytest.raises(KeyError):
                async with node.lock("report"):
                    raise KeyError
            async with node.lock("report"):
                pass
            with pytest.raises(unisono.UsageError):
                node.lock("report", ttl=0)

    cluster.run(main(), hours=0.05)


def test_partitioned_leader_steps_down_and_is_replaced() -> None:
    cluster = Cluster(3)
    seen: dict[int, list[Leadership]] = {node: [] for node in cluster.nodes}

    async def campaign(instance: Process) -> None:
        async with unisono.connect(instance, reconnect=True) as node:
            async for leader in node.leader("scheduler"):
                seen[instance.node].append(leader)

    async def wait_for(condition: Callable[[], bool]) -> None:
        while not condition():
            await asyncio.sleep(0.1)

    async def main() -> None:
        for node in cluster.nodes:
            cluster.spawn(node, campaign)
        await wait_for(lambda: all(seen.values()))
        first = seen[1][-1].member
        assert first is not None
        assert [seen[node][-1].is_me for node in cluster.nodes].count(True) == 1
        others = [node for node in cluster.nodes if node != first.node_id]
        cluster.partition([first.node_id], others)
        await wait_for(lambda: seen[first.node_id][-1].member is None)
        await wait_for(lambda: seen[others[0]][-1].member not in (None, first))
        second = seen[others[0]][-1]
        assert second.token > seen[first.node_id][0].token
        cluster.heal()
        await wait_for(lambda: seen[first.node_id][-1].member == second.member)

    cluster.run(main(), hours=0.05)


def test_barrier_releases_all_parties_together() -> None:
    cluster = Cluster(3)
    passed: list[int] = []

    async def work(instance: Process) -> None:
        async with unisono.connect(instance) as node:
            for turn in range(3):
                await asyncio.sleep(instance.node)
                await node.barrier("loaded", 3).wait()
                assert len(passed) // 3 == turn
                passed.append(instance.node)
                await node.barrier("passed", 3).wait()

    async def main() -> None:
        for program in [cluster.spawn(node, work) for node in cluster.nodes]:
            await program.wait()

    cluster.run(main(), hours=0.05)
    assert len(passed) == 9


def test_cancelled_waiter_does_not_count_at_barrier() -> None:
    cluster = Cluster(1)

    async def main() -> None:
        async with cluster.connect(1) as node:
            barrier = node.barrier("loaded", 2)
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(1):
                    await barrier.wait()
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(1):
                    await barrier.wait()
            await asyncio.gather(barrier.wait(), barrier.wait())

    cluster.run(main(), hours=0.05)


def test_idle_barriers_are_discarded_beyond_the_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(coordination, "BARRIERS_REMEMBERED_MAX", 3)
    cluster = Cluster(1)

    async def main() -> None:
        async with cluster.connect(1) as node:
            waiting = asyncio.ensure_future(node.barrier("awaited", 2).wait())
            for number in range(10):
                await node.barrier(f"job {number}", 1).wait()
            table = (await open_coordinator(node, None)).table
            assert [*table._barriers] == ["awaited", "job 8", "job 9"]
            await asyncio.gather(waiting, node.barrier("awaited", 2).wait())

    cluster.run(main(), hours=0.01)


def test_barrier_waiter_rejoins_after_partition() -> None:
    cluster = Cluster(3)

    async def arrive(instance: Process) -> None:
        async with unisono.connect(instance, reconnect=True) as node:
            await node.barrier("loaded", 3).wait()

    async def main() -> None:
        programs = [cluster.spawn(1, arrive), cluster.spawn(2, arrive)]
        async with cluster.connect(3) as node:
            async with node.lock("own"):
                await asyncio.sleep(1)
            cluster.partition([1], [2, 3])
            await asyncio.sleep(10)
            cluster.heal()
            await node.barrier("loaded", 3).wait()
            for program in programs:
                await program.wait()

    cluster.run(main(), hours=0.05)


def test_ttl_starts_at_grant_not_at_request() -> None:
    cluster = Cluster(3)

    async def main() -> None:
        cluster.spawn(1, join_lock_table)
        cluster.spawn(2, join_lock_table)
        async with cluster.connect(3) as node:
            async with node.lock("own"):
                cluster.partition([1, 2], [3])
                await asyncio.sleep(3)
            lock = node.lock("report", ttl=5)
            getting = asyncio.ensure_future(lock.acquire())
            await asyncio.sleep(10)
            assert not getting.done()
            cluster.heal()
            assert await getting
            begin = cluster.now
            assert "ttl of 5" in await lock.lost()
            assert cluster.now - begin > 4

    cluster.run(main(), hours=0.05)
