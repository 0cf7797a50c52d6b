"""Tests of locks, leader election and barriers on a simulated cluster."""

import asyncio
import shutil
import time
from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from dataclasses import replace
from itertools import permutations
from pathlib import Path
from random import Random
from typing import Any

import pytest

import unisono
from tests.store.support.lease_model import Exclusion, SkewedHost
from tests.support.cases import fuzzed
from unisono import Acquisition, LeaseLost, Lock, admin
from unisono._base.errors import StorageError
from unisono._base.ids import SECOND
from unisono._os.lease_host import lease_host
from unisono.engine.config.settings import RingSettings
from unisono.testing import Cluster, Process

FOREVER = 10_000


def connect(
    cluster: Cluster, instance: Process, directory: Path | None = None, **options: Any
) -> unisono.Cluster:
    data_dir = directory and directory / str(instance.node)
    return instance.member(reconnect=True, voters=len(cluster.nodes), data_dir=data_dir, **options)


@asynccontextmanager
async def members(cluster: Cluster) -> AsyncGenerator[list[unisono.Cluster], None]:
    """Open a member on each node, and wait until they have formed a cluster."""
    async with AsyncExitStack() as stack:
        nodes = [
            await stack.enter_async_context(connect(cluster, cluster.process(each)))
            for each in cluster.nodes
        ]
        await asyncio.gather(*(node.barrier("start", len(nodes)).wait() for node in nodes))
        yield nodes


async def spawn_member(
    cluster: Cluster, number: int, directory: Path | None = None
) -> tuple[Process, unisono.Cluster]:
    """Open a member in a process that the test can kill."""
    opened: asyncio.Future[unisono.Cluster] = asyncio.get_running_loop().create_future()

    async def serve(instance: Process) -> None:
        async with connect(cluster, instance, directory) as node:
            opened.set_result(node)
            await asyncio.sleep(FOREVER)

    return cluster.spawn(number, serve), await opened


async def acquired(lock: Lock) -> Acquisition:
    held = await lock.acquire()
    assert held
    return held


async def wait_for(condition: Callable[[], object]) -> None:
    while not condition():
        await asyncio.sleep(0.1)


async def work(lock: Lock, exclusion: Exclusion, seconds: float, clean_up_seconds: float) -> str:
    """Use a resource under the lock. Return the error message if the lock is lost."""
    try:
        async with lock as held:
            await exclusion.hold(held.token, seconds, clean_up_seconds)
    except LeaseLost as error:
        return str(error)
    return ""


# -- mutual exclusion ------------------------------------------------------------------------------


@pytest.mark.long
def test_lock_is_exclusive_and_tokens_increase() -> None:
    cluster, exclusion = Cluster(3), Exclusion()

    async def main() -> None:
        async with members(cluster) as nodes:
            await asyncio.gather(
                *(work(node.lock("job"), exclusion, 0.01, 0) for node in nodes * 4)
            )

    cluster.run(main(), hours=0.05)
    assert (len(exclusion.tokens), exclusion.violations) == (12, [])


def check_fault(holder: int, inject: Callable[[Cluster], object], **options: Any) -> str:
    """Inject a fault while every member wants the lock. Return the holder's error, if any."""
    cluster, exclusion = Cluster(options.pop("size", 3), **options), Exclusion()

    async def main() -> str:
        async with members(cluster) as nodes:
            tasks = []
            for node in (nodes[holder - 1], *nodes[: holder - 1], *nodes[holder:]):
                lock = node.lock("job", grace=2)
                tasks.append(asyncio.create_task(work(lock, exclusion, FOREVER, 1.9)))
                await asyncio.sleep(0.6)
            inject(cluster)
            await asyncio.sleep(35)
            reason = tasks[0].result() if tasks[0].done() else ""
            cluster.heal()  # a ring may be unable to form while a link is down
            await wait_for(lambda: len(exclusion.tokens) == (2 if reason else 1))
            for task in reversed(tasks):
                task.cancel()
            await asyncio.wait(tasks)
            return reason

    reason = cluster.run(main(), hours=0.1)
    assert not exclusion.violations
    return reason


@pytest.mark.long
def test_partitioned_holder_gets_its_grace_before_the_next_grant() -> None:
    assert "partitioned" in check_fault(1, lambda cluster: cluster.partition([1], [2, 3]))


@pytest.mark.long
def test_holder_gets_its_grace_after_losing_its_daemon() -> None:
    assert "lease expired" in check_fault(1, lambda cluster: cluster.crash(1))


@pytest.mark.long
@pytest.mark.parametrize(("holder", "other"), [*permutations((1, 2, 3), 2)])
def test_failed_link_never_gives_two_holders(holder: int, other: int) -> None:
    def cut_both_ways(cluster: Cluster) -> None:
        cluster.cut(holder, other)
        cluster.cut(other, holder)

    check_fault(holder, cut_both_ways)


@pytest.mark.long
@pytest.mark.parametrize(("source", "target"), [(1, 2), (2, 1), (3, 1), (1, 3)])
def test_one_way_link_failure_never_gives_two_holders(source: int, target: int) -> None:
    check_fault(1, lambda cluster: cluster.cut(source, target))


@pytest.mark.long
def test_healthy_holder_keeps_lock_when_another_member_fails() -> None:
    assert not check_fault(1, lambda cluster: cluster.pause(3))


@pytest.mark.long
def test_default_lease_follows_the_ring_timeouts() -> None:
    slow = replace(RingSettings(), token_timeout_ns=12 * SECOND, consensus_ns=15 * SECOND)
    assert not check_fault(1, lambda cluster: cluster.pause(3), _settings=slow)


@pytest.mark.long
def test_healthy_holder_survives_a_second_failure_while_the_ring_forms() -> None:
    def pause_two(cluster: Cluster) -> None:
        cluster.pause(4)
        asyncio.get_running_loop().call_later(5, cluster.pause, 5)

    assert not check_fault(1, pause_two, size=5)


@pytest.mark.long
@pytest.mark.parametrize("seed", fuzzed([0, 3]))
def test_holders_never_overlap_under_random_faults(seed: int, tmp_path: Path) -> None:
    cluster, exclusion, random = Cluster(3, seed=seed), Exclusion(), Random(seed)
    directory = tmp_path if seed % 2 else None

    async def contend(instance: Process) -> None:
        host = SkewedHost(random.choice((1.0, 1.1)))
        lease_host.set(host)
        async with connect(cluster, instance, directory, lease=random.choice((9, None))) as node:
            while True:
                lock = node.lock("job", grace=3)
                await work(lock, exclusion, random.choice((0.5, 30)), 2.9 / host.rate)

    async def main() -> None:
        for node in cluster.nodes:
            cluster.spawn(node, contend)
        await wait_for(lambda: exclusion.tokens)
        for _ in range(7):
            one, other, third = random.sample(cluster.nodes, 3)
            fault = random.choice(("partition", "cut", "crash", "power"))
            if fault == "partition":
                cluster.partition([one], [other, third])
            elif fault == "cut":
                cluster.cut(one, other)
            else:
                (cluster.crash if fault == "crash" else cluster.power_off)(one)
            await asyncio.sleep(random.uniform(5, 35))
            cluster.heal()
            cluster.start(one)
            if fault == "power":
                await asyncio.sleep(1)
                cluster.spawn(one, contend)
            await asyncio.sleep(random.uniform(0, 10))
        grants = len(exclusion.tokens)
        await wait_for(lambda: len(exclusion.tokens) > grants)

    cluster.run(main(), hours=0.3)
    assert not exclusion.violations


# -- fail-over -------------------------------------------------------------------------------------


@pytest.mark.long
def test_lock_of_exited_process_passes_on_promptly() -> None:
    cluster = Cluster(3)

    async def main() -> None:
        (process, one), (_, two), _ = [await spawn_member(cluster, n) for n in cluster.nodes]
        await one.lock("job").acquire()
        waiting = asyncio.create_task(two.lock("job").acquire())
        process.kill()
        await asyncio.sleep(5)
        assert not waiting.done(), "no member can tell whether the holder is still running"
        await spawn_member(cluster, 1)
        await asyncio.wait_for(waiting, 1)

    cluster.run(main(), hours=0.05)


def test_members_that_take_no_locks_expire_a_dead_holder() -> None:
    cluster = Cluster(3)

    async def main() -> None:
        (_, one), (_, two), _ = [await spawn_member(cluster, n) for n in cluster.nodes]
        await one.lock("job").acquire()
        cluster.power_off(1)
        await asyncio.sleep(35)
        assert await two.lock("job").acquire(wait=False)

    cluster.run(main(), hours=0.05)


def test_storage_failure_ends_locks_until_the_disk_recovers(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    cluster = Cluster(1)

    async def refuse(_transaction: object) -> None:
        raise StorageError("the disk is full")

    async def main() -> None:
        async with connect(cluster, cluster.process(1), tmp_path) as node:
            lock = await acquired(node.lock("job"))
            token = lock.token
            with monkeypatch.context() as patch:
                patch.setattr(node._route.member.driver._store, "write", refuse)
                assert "the disk is full" in await lock.lost()
                with pytest.raises(unisono.UnisonoError, match="the disk is full"):
                    await node.lock("job").acquire(timeout=5)
            await asyncio.sleep(2)
            assert (await acquired(node.lock("job"))).token > token

    cluster.run(main(), hours=0.05)


@pytest.mark.long
def test_closing_a_node_releases_its_locks_after_their_blocks_have_stopped() -> None:
    cluster, exclusion = Cluster(3), Exclusion()

    async def main() -> None:
        async with members(cluster) as (one, _, _):
            async with connect(cluster, cluster.process(2)) as closing:
                await closing.lock("plain").acquire()
                holder = asyncio.create_task(work(closing.lock("job"), exclusion, FOREVER, 1))
                await wait_for(lambda: exclusion.tokens)
                waiter = asyncio.create_task(work(one.lock("job"), exclusion, 0, 0))
                began = cluster.now
            assert await one.lock("plain").acquire(wait=False)
            assert "closed" in await holder
            await waiter
            assert 1 <= cluster.now - began < 1.5

    cluster.run(main(), hours=0.05)
    assert not exclusion.violations


@pytest.mark.long
def test_majority_locks_and_elects_after_a_power_cut(tmp_path: Path) -> None:
    cluster = Cluster(3)

    async def main() -> None:
        nodes = [(await spawn_member(cluster, n, tmp_path))[1] for n in cluster.nodes]
        stale_token = (await acquired(nodes[2].lock("stale"))).token
        for number in cluster.nodes:
            cluster.power_off(number)
            cluster.set_clock(number, -3_600)
        await asyncio.sleep(1)
        cluster.start(1)
        cluster.start(2)
        await asyncio.sleep(10)
        (_, one), (_, two) = [await spawn_member(cluster, n, tmp_path) for n in (1, 2)]
        began = cluster.now
        assert (await acquired(one.lock("job"))).token > stale_token
        assert await two.lock("boss").acquire()
        assert cluster.now - began < 1
        assert (await acquired(one.lock("stale"))).token > stale_token
        assert 15 < cluster.now - began < 25

    cluster.run(main(), hours=0.05)


@pytest.mark.long
@pytest.mark.parametrize("first_returns", [True, False])
def test_tokens_increase_after_amnesia(first_returns: bool, tmp_path: Path) -> None:
    """Member 3 misses several grants, and is then left with members that have lost their disks."""
    cluster = Cluster(3)

    async def replace_disk(number: int, process: Process) -> None:
        process.kill()
        shutil.rmtree(tmp_path / str(number))
        await spawn_member(cluster, number, tmp_path)

    async def main() -> None:
        (first, one), (second, _), (third, three) = [
            await spawn_member(cluster, n, tmp_path) for n in cluster.nodes
        ]
        lock = await acquired(one.lock("job"))
        waiting = asyncio.create_task(acquired(three.lock("job")))
        await asyncio.sleep(1)
        cluster.partition([1, 2], [3])
        for _ in range(30):
            lock.release()
            lock = await acquired(one.lock("job"))
        token = lock.token
        cluster.heal()
        cluster.partition([1], [2, 3])
        for number in cluster.nodes:
            cluster.set_clock(number, -3_600)
        await replace_disk(2, second)
        await asyncio.sleep(30)
        assert not waiting.done()
        if first_returns:
            lock.release()
            cluster.heal()
        else:
            await replace_disk(1, first)
            cluster.heal()
            await asyncio.sleep(30)
            assert not waiting.done(), "only an operator may continue from the stale member"
            waiting.cancel()
            third.kill()
            admin.force_new_cluster(tmp_path / "3")
            _, three = await spawn_member(cluster, 3, tmp_path)
            await three.ready()
            waiting = asyncio.create_task(acquired(three.lock("job")))
        assert (await waiting).token > token

    cluster.run(main(), hours=0.1)


def test_tokens_increase_after_all_data_is_lost() -> None:
    cluster = Cluster(1)
    tokens: list[int] = []

    async def main() -> None:
        for _ in range(2):
            async with cluster.member(1) as node, node.lock("report") as lock:
                tokens.append(lock.token)
            cluster.wipe_disk(1)
            cluster.start(1)

    cluster.run(main(), hours=0.05)
    assert tokens[0] < tokens[1]
    assert cluster.now < 15, "a new cluster grants locks immediately"


# -- acquiring and releasing -----------------------------------------------------------------------


def test_lock_is_free_everywhere_once_its_block_has_ended() -> None:
    cluster = Cluster(3)

    async def main() -> None:
        async with members(cluster) as nodes:
            for holder, other in permutations(nodes, 2):
                async with holder.lock("job"):
                    pass
                assert not holder._route.member.catalog.locks.accounts
                async with AsyncExitStack() as stack:
                    lock = other.lock("job")
                    assert await lock.acquire(wait=False)
                    stack.callback(lock.release)

    cluster.run(main(), hours=0.05)


@pytest.mark.long
def test_calls_are_bounded_without_a_majority() -> None:
    cluster = Cluster(3)

    async def main() -> None:
        async with members(cluster) as (one, two, _):
            checked = await acquired(one.lock("checked"))
            await checked.check()
            async with one.lock("job"):
                cluster.partition([1], [2, 3])
                began = cluster.now
            assert cluster.now - began < 10
            began = cluster.now
            with pytest.raises(unisono.Unavailable):
                await one.lock("free").acquire(wait=False)
            assert cluster.now - began < 10.1
            with pytest.raises(LeaseLost, match=r"'checked': .* partitioned"):
                await checked.check()
            cluster.heal()
            await one.barrier("healed", 1).wait()
            assert await two.lock("free").acquire(wait=False)

    cluster.run(main(), hours=0.05)


def test_block_is_not_cancelled_after_an_early_release() -> None:
    cluster = Cluster(1)

    async def main() -> None:
        async with cluster.member(1) as node, node.lock("job", ttl=1) as lock:
            lock.release()
            assert await node.lock("job").acquire(wait=False)
            await asyncio.sleep(5)

    cluster.run(main(), hours=0.05)


@pytest.mark.parametrize(("clean_up_seconds", "granted_after"), [(1, 6), (60, 8)])
def test_ttl_passes_lock_on_after_clean_up_or_grace(
    clean_up_seconds: float, granted_after: float
) -> None:
    cluster = Cluster(1)

    async def main() -> None:
        async with members(cluster) as (node,):
            lock, began = node.lock("job", ttl=5, grace=3), cluster.now
            holder = asyncio.create_task(work(lock, Exclusion(), FOREVER, clean_up_seconds))
            await asyncio.sleep(1)
            await node.lock("job").acquire()
            assert cluster.now - began == pytest.approx(granted_after, abs=0.1)
            assert "ttl of 5 seconds" in await holder

    cluster.run(main(), hours=0.05)


def test_ttl_starts_at_grant_not_at_request() -> None:
    cluster = Cluster(1)

    async def main() -> None:
        async with members(cluster) as (node,):
            await node.lock("job", ttl=10).acquire()
            lock = await acquired(node.lock("job", ttl=5))
            began = cluster.now
            assert "ttl of 5" in await lock.lost()
            assert cluster.now - began == pytest.approx(5, abs=0.01)

    cluster.run(main(), hours=0.05)


@pytest.mark.parametrize(
    ("options", "reason"), [({"ttl": 0.02}, "longer than its ttl"), ({"lease": 0.2}, "stalled")]
)
def test_stalled_holder_is_cancelled_before_next_step(
    tmp_path: Path, options: dict[str, float], reason: str
) -> None:
    steps: list[str] = []

    async def stall(lock: Lock) -> None:
        async with lock:
            asyncio.get_running_loop().call_soon(time.sleep, max(options.values()) + 0.01)
            await asyncio.sleep(0.01)
            steps.append("a step that the next holder may also take")

    async def main() -> None:
        async with unisono.embedded("test", data_dir=tmp_path, lease=options.get("lease")) as node:
            with pytest.raises(LeaseLost, match=reason):
                await stall(node.lock("report", ttl=options.get("ttl")))

    asyncio.run(main())
    assert not steps


def test_acquire_timeout_withdraws_the_request() -> None:
    cluster = Cluster(1)

    async def main() -> None:
        async with cluster.member(1) as node:
            waiter = node.lock("report")
            async with node.lock("report") as holder:
                with pytest.raises(unisono.Unavailable):
                    await waiter.acquire(timeout=1)
                assert holder.is_held
            assert not holder.is_held
            with pytest.raises(unisono.UsageError, match="not held"):
                await waiter.release()
            assert await waiter.acquire(wait=False)

    cluster.run(main(), hours=0.05)


def test_exception_in_block_propagates_and_releases() -> None:
    cluster = Cluster(1)

    async def main() -> None:
        async with cluster.member(1) as node:
            with pytest.raises(KeyError):
                async with node.lock("report"):
                    raise KeyError
            assert await node.lock("report").acquire(wait=False)

    cluster.run(main(), hours=0.05)


@pytest.mark.parametrize(
    "options", [{"ttl": 0}, {"timeout": float("nan")}, {"grace": -1}, {"grace": "1"}]
)
def test_invalid_timing_is_rejected(options: dict[str, Any]) -> None:
    with pytest.raises(unisono.UsageError, match="number of seconds"):
        unisono.connect().lock("report", **options)


# -- leader election -------------------------------------------------------------------------------


@pytest.mark.long
def test_partitioned_leader_steps_down_first_and_then_sees_its_successor() -> None:
    cluster = Cluster(3)

    async def main() -> None:
        async with members(cluster) as (one, two, _), aclosing(one.lock("boss").watch()) as seen:
            first = await acquired(one.lock("boss", grace=5))
            assert [each.token for each in await anext(seen)] == [first.token]
            waiting = asyncio.create_task(acquired(two.lock("boss")))
            watching = asyncio.ensure_future(anext(seen))
            cluster.partition([1], [2, 3])
            await first.lost()
            stepped_down_at = cluster.now
            second = await waiting
            assert cluster.now - stepped_down_at > 5
            cluster.heal()
            assert (await watching)[0].token == second.token > first.token

    cluster.run(main(), hours=0.05)


# -- barriers --------------------------------------------------------------------------------------


@pytest.mark.long
def test_barrier_releases_all_parties_together() -> None:
    cluster = Cluster(3)
    passed: list[int] = []

    async def take_part(instance: Process) -> None:
        async with instance.member() as node:
            for turn in range(3):
                await asyncio.sleep(instance.node)
                await node.barrier("loaded", 3).wait()
                assert len(passed) // 3 == turn
                passed.append(instance.node)
                await node.barrier("passed", 3).wait()

    async def main() -> None:
        for program in [cluster.spawn(node, take_part) for node in cluster.nodes]:
            await program.wait()

    cluster.run(main(), hours=0.05)
    assert len(passed) == 9


def test_cancelled_waiter_does_not_count_at_barrier() -> None:
    cluster = Cluster(1)

    async def main() -> None:
        async with cluster.member(1) as node:
            barrier = node.barrier("loaded", 2)
            for _ in range(2):
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(barrier.wait(), 1)
            await asyncio.gather(barrier.wait(), barrier.wait())

    cluster.run(main(), hours=0.05)


@pytest.mark.long
def test_barrier_waiter_rejoins_after_partition() -> None:
    cluster = Cluster(3)

    async def main() -> None:
        async with members(cluster) as (one, two, three):
            waiting = [asyncio.create_task(node.barrier("loaded", 3).wait()) for node in (one, two)]
            await asyncio.sleep(1)
            cluster.partition([1], [2, 3])
            await wait_for(lambda: len(two._route.member.catalog.locks.tickets) == 1)
            waiting.append(asyncio.create_task(three.barrier("loaded", 3).wait()))
            await asyncio.sleep(1)
            assert not any(task.done() for task in waiting)
            cluster.heal()
            await asyncio.gather(*waiting)

    cluster.run(main(), hours=0.05)
