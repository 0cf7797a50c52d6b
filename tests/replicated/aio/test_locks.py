"""Locks, leaders and barriers on a simulated cluster."""

import asyncio
import time
from collections.abc import AsyncGenerator, Callable

import pytest

import unisono
from tests.engine.embedded.cluster import places
from tests.replicated.aio.workload import set_worth
from unisono._base.values import BatchEvent
from unisono._client.aio.group import Group
from unisono.replicated import Dict, Leadership, Lock, LockLost
from unisono.replicated._aio.locks import open_coordinator
from unisono.replicated._core import coordination
from unisono.testing import Cluster, Process


async def keep_place(instance: Process) -> None:
    """A program that only takes part."""
    async with unisono.connect(instance, reconnect=True) as node:
        async with node.lock(f"own {instance}"):
            await asyncio.sleep(1_000)


async def sleep_with(lock: Lock, ends: list[str]) -> None:
    async with lock:
        ends.append("held")
        await asyncio.sleep(1_000)


async def lose_report(node: unisono.Node, ends: list[str]) -> None:
    """Hold a lock until this program is cut off."""
    with pytest.raises(LockLost, match="cut off"):
        await sleep_with(node.lock("report"), ends)
    ends.append("lost")


def test_lock_when_several_want_it_then_each_has_it_alone_and_in_turn() -> None:
    c = Cluster(3)
    inside: list[int] = []
    tokens: list[int] = []

    async def work(instance: Process) -> None:
        async with unisono.connect(instance) as node:
            for _ in range(5):
                async with node.lock("report") as lock:
                    inside.append(instance.node)
                    assert len(inside) == 1
                    tokens.append(lock.token)
                    await asyncio.sleep(0.01)
                    inside.remove(instance.node)

    async def main() -> None:
        for program in [c.spawn(node, work) for node in c.nodes for _ in range(2)]:
            await program.wait()

    c.run(main(), hours=0.05)
    assert len(tokens) == 30
    assert tokens == sorted({*tokens})


def test_lock_when_all_programs_had_ended_then_its_tokens_go_on() -> None:
    c = Cluster(1)
    tokens: list[int] = []

    async def main() -> None:
        for _ in range(2):
            async with c.connect(1) as node, node.lock("report") as lock:
                tokens.append(lock.token)

    c.run(main(), hours=0.05)
    assert tokens[0] < tokens[1]


def test_lock_when_its_holder_dies_then_the_next_one_gets_it() -> None:
    c = Cluster(3)

    async def main() -> None:
        holder = c.spawn(1, keep_place)
        c.spawn(2, keep_place)
        async with c.connect(3) as node:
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

    c.run(main(), hours=0.05)


def test_lock_when_its_process_is_cut_off_then_its_block_ends() -> None:
    c = Cluster(3)
    ends: list[str] = []

    async def hold(instance: Process) -> None:
        async with unisono.connect(instance, reconnect=True) as node:
            await lose_report(node, ends)
            async with node.lock("report"):
                ends.append("held again")

    async def main() -> None:
        program = c.spawn(1, hold)
        c.spawn(2, keep_place)
        async with c.connect(3) as node:
            async with node.lock("own"):
                c.partition([1], [2, 3])
            async with node.lock("report"):
                await asyncio.sleep(5)
                assert ends == ["held", "lost"]
                c.heal()
                await asyncio.sleep(5)
                assert ends == ["held", "lost"]
            await program.wait()

    c.run(main(), hours=0.05)
    assert ends == ["held", "lost", "held again"]


def test_lock_when_its_daemon_is_lost_then_its_block_ends_before_there_is_another() -> None:
    c = Cluster(3)
    ends: list[str] = []

    async def hold(instance: Process) -> None:
        async with unisono.connect(instance, reconnect=True) as node:
            await lose_report(node, ends)

    async def main() -> None:
        c.spawn(1, hold)
        c.spawn(2, keep_place)
        async with c.connect(3) as node:
            async with node.lock("own"):
                await asyncio.sleep(1)
            c.crash(1)
            async with node.lock("report"):
                assert ends == ["held", "lost"]

    c.run(main(), hours=0.05)


def test_lock_when_daemons_do_not_tell_of_quorum_then_who_is_cut_off_loses_it_nevertheless(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """As Corosync's do not; `nodes` says how many copies there are."""
    set_worth(monkeypatch, has_worth=False)
    batches = Group.batches

    async def without_quorum(group: Group) -> AsyncGenerator[BatchEvent, None]:
        async for event in batches(group):
            match event:
                case unisono.View(members, joined, left):
                    yield unisono.View(members, joined, left, None)
                case _:
                    yield event

    monkeypatch.setattr(Group, "batches", without_quorum)
    c = Cluster(3)

    async def main() -> None:
        async with c.connect(1) as one, c.connect(2) as two, c.connect(3) as three:
            nodes = one, two, three
            carts = await asyncio.gather(*(each.replicated("carts", Dict) for each in nodes))
            lock = one.lock("report")
            assert await lock.acquire()
            c.partition([1], [2, 3])
            assert "cut off" in await lock.lost()
            alone = asyncio.ensure_future(carts[0].set("a", 1))
            await carts[1].set("a", 2)
            async with two.lock("report"):
                assert not alone.done()
                c.heal()
                await alone
            assert [(await each.latest())["a"] for each in carts] == [1, 1, 1]

    c.run(main(), hours=0.05)


def test_lock_when_it_is_held_beyond_its_ttl_then_the_next_one_gets_it() -> None:
    c = Cluster(1)

    async def main() -> None:
        async with c.connect(1) as node:
            begin, ends = c.now, list[str]()
            holder = asyncio.create_task(sleep_with(node.lock("report", ttl=5), ends))
            while not ends:
                await asyncio.sleep(0.01)
            waiting = asyncio.create_task(node.lock("report").acquire())
            with pytest.raises(LockLost, match="ttl of 5 seconds"):
                await holder
            assert c.now - begin < 5.1
            assert await waiting

    c.run(main(), hours=0.05)


def test_lock_when_its_holder_hangs_and_others_only_try_then_one_gets_it_after_its_ttl() -> None:
    c = Cluster(2)

    async def hang(instance: Process) -> None:
        async with unisono.connect(instance) as node:
            await node.lock("report", ttl=5).acquire()
            await asyncio.sleep(1_000)

    async def main() -> None:
        c.spawn(1, hang)
        async with c.connect(2) as node:
            async with node.lock("own"):
                await asyncio.sleep(1)
            begin = c.now
            while not await node.lock("report").acquire(wait=False):
                await asyncio.sleep(1)
            assert 5 < c.now - begin < 8

    c.run(main(), hours=0.01)


def test_lock_when_it_is_checked_then_told_whether_it_is_held() -> None:
    c = Cluster(3)

    async def main() -> None:
        c.spawn(1, keep_place)
        c.spawn(2, keep_place)
        async with c.connect(3) as node:
            lock = node.lock("report")
            with pytest.raises(unisono.UsageError, match="not held"):
                await lock.check()
            assert await lock.acquire()
            await lock.check()
            c.partition([1, 2], [3])
            with pytest.raises(LockLost, match="'report': this process is cut off"):
                await lock.check()

    c.run(main(), hours=0.05)


@pytest.mark.parametrize(
    ("ttl", "hang_seconds_max", "reason"),
    [(0.05, None, "longer than its ttl"), (None, 0.05, "hung, and the others went on")],
)
def test_lock_when_its_process_hangs_for_too_long_then_takes_no_step_more(
    ttl: float | None, hang_seconds_max: float | None, reason: str
) -> None:
    steps: list[str] = []

    async def work(lock: Lock) -> None:
        async with lock:
            asyncio.get_running_loop().call_soon(time.sleep, 0.1)  # all hangs
            await asyncio.sleep(0.01)
            steps.append("one that another holder may take, too")

    async def main() -> None:
        async with unisono.embedded("test", listen=places(1)[0]) as node:
            node.hang_seconds_max = hang_seconds_max
            with pytest.raises(LockLost, match=reason):
                await work(node.lock("report", ttl=ttl))

    asyncio.run(main())
    assert not steps


def test_lock_when_an_own_error_ends_its_block_then_that_error_comes_out() -> None:
    c = Cluster(1)

    async def main() -> None:
        async with c.connect(1) as node:
            with pytest.raises(KeyError):
                async with node.lock("report"):
                    raise KeyError
            async with node.lock("report"):
                pass
            with pytest.raises(unisono.UsageError):
                node.lock("report", ttl=0)

    c.run(main(), hours=0.05)


def test_leader_when_it_is_cut_off_then_knows_and_another_one_leads() -> None:
    c = Cluster(3)
    seen: dict[int, list[Leadership]] = {node: [] for node in c.nodes}

    async def stand(instance: Process) -> None:
        async with unisono.connect(instance, reconnect=True) as node:
            async for leader in node.leader("scheduler"):
                seen[instance.node].append(leader)

    async def wait_for(condition: Callable[[], bool]) -> None:
        while not condition():
            await asyncio.sleep(0.1)

    async def main() -> None:
        for node in c.nodes:
            c.spawn(node, stand)
        await wait_for(lambda: all(seen.values()))
        first = seen[1][-1].member
        assert first is not None
        assert [seen[node][-1].is_me for node in c.nodes].count(True) == 1
        others = [node for node in c.nodes if node != first.node_id]
        c.partition([first.node_id], others)
        await wait_for(lambda: seen[first.node_id][-1].member is None)
        await wait_for(lambda: seen[others[0]][-1].member not in (None, first))
        second = seen[others[0]][-1]
        assert second.token > seen[first.node_id][0].token
        c.heal()
        await wait_for(lambda: seen[first.node_id][-1].member == second.member)

    c.run(main(), hours=0.05)


def test_barrier_when_all_have_come_then_all_go_on() -> None:
    c = Cluster(3)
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
        for program in [c.spawn(node, work) for node in c.nodes]:
            await program.wait()

    c.run(main(), hours=0.05)
    assert len(passed) == 9


def test_barrier_when_somebody_gives_up_then_does_not_count() -> None:
    c = Cluster(1)

    async def main() -> None:
        async with c.connect(1) as node:
            barrier = node.barrier("loaded", 2)
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(1):
                    await barrier.wait()
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(1):
                    await barrier.wait()
            await asyncio.gather(barrier.wait(), barrier.wait())

    c.run(main(), hours=0.05)


def test_barriers_when_there_were_too_many_then_those_where_nobody_waits_are_forgotten(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(coordination, "BARRIERS_REMEMBERED_MAX", 3)
    c = Cluster(1)

    async def main() -> None:
        async with c.connect(1) as node:
            waiting = asyncio.ensure_future(node.barrier("awaited", 2).wait())
            for number in range(10):
                await node.barrier(f"job {number}", 1).wait()
            table = (await open_coordinator(node, None)).table
            assert [*table._barriers] == ["awaited", "job 8", "job 9"]
            await asyncio.gather(waiting, node.barrier("awaited", 2).wait())

    c.run(main(), hours=0.01)


def test_barrier_when_one_who_waits_was_cut_off_then_still_counts() -> None:
    c = Cluster(3)

    async def come(instance: Process) -> None:
        async with unisono.connect(instance, reconnect=True) as node:
            await node.barrier("loaded", 3).wait()

    async def main() -> None:
        programs = [c.spawn(1, come), c.spawn(2, come)]
        async with c.connect(3) as node:
            async with node.lock("own"):
                await asyncio.sleep(1)
            c.partition([1], [2, 3])
            await asyncio.sleep(10)
            c.heal()
            await node.barrier("loaded", 3).wait()
            for program in programs:
                await program.wait()

    c.run(main(), hours=0.05)


def test_lock_when_there_was_no_majority_for_long_then_is_held_for_all_of_its_ttl() -> None:
    c = Cluster(3)

    async def main() -> None:
        c.spawn(1, keep_place)
        c.spawn(2, keep_place)
        async with c.connect(3) as node:
            async with node.lock("own"):
                c.partition([1, 2], [3])
                await asyncio.sleep(3)
            lock = node.lock("report", ttl=5)
            getting = asyncio.ensure_future(lock.acquire())
            await asyncio.sleep(10)
            assert not getting.done()
            c.heal()
            assert await getting
            begin = c.now
            assert "ttl of 5" in await lock.lost()
            assert c.now - begin > 4

    c.run(main(), hours=0.05)
