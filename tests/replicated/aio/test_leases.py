"""Tests of the lease rules, on a model of the log."""

import asyncio
import sys
from collections.abc import Coroutine
from contextlib import suppress
from random import Random
from typing import Any

import pytest

from tests.replicated.aio.lease_model import (
    LEASE,
    Exclusion,
    ModelLog,
    ModelMember,
    Operation,
    execute,
)
from unisono import UsageError
from unisono.replicated import LockLost
from unisono.replicated._core.coordination import Coordination
from unisono.testing import Cluster

GRACE = 3.0


def run(main: Coroutine[Any, Any, None]) -> None:
    Cluster(1, daemons=False).run(main, hours=1)


async def contend(member: ModelMember, exclusion: Exclusion, random: Random) -> None:
    while True:
        with suppress(LockLost):
            lock = member.lock(grace=GRACE, ttl=random.choice((None, None, None, 4.0)))
            async with lock:
                seconds = random.choice((0.1, LEASE / 2, 4 * LEASE))
                await exclusion.hold(lock.token, seconds, 0.99 * GRACE / member.host.rate)


async def run_random_faults(seed: int) -> None:
    random, log, exclusion = Random(seed), ModelLog(), Exclusion()
    running: dict[ModelMember, asyncio.Task[None]] = {}
    for _ in range(30):
        while len(members := [each for each in running if each.is_connected]) < 3:
            added = ModelMember(log, random.choice((1.0, 1.1)), random.uniform(0, 1e6))
            running[added] = asyncio.create_task(contend(added, exclusion, random))
        member, fault = random.choice(members), random.random()
        if fault < 0.1:
            member.is_connected = False
            running.pop(member).cancel()
        elif fault < 0.3:
            member.receiving.stall(LEASE * 3)
            await asyncio.sleep(random.uniform(0, LEASE * 3))
            log.lose_entries(member)
            member.receiving.stall(0)
        else:
            links = [member.sending, member.receiving]
            for link in random.sample(links, random.randint(1, 2)):
                link.stall(random.uniform(0, LEASE * 2.5))
        await asyncio.sleep(random.uniform(0, LEASE))
    assert not exclusion.violations
    assert len(exclusion.tokens) >= 3


@pytest.mark.parametrize("seed", range(3))
def test_holders_never_overlap_under_random_faults(seed: int) -> None:
    run(run_random_faults(seed))


@pytest.mark.long
def test_holders_never_overlap_for_many_seeds() -> None:
    for seed in range(3, 40):
        run(run_random_faults(seed))


def test_suspended_holder_loses_lock_even_if_a_renewal_then_commits() -> None:
    async def main() -> None:
        member = ModelMember(ModelLog())
        lock = member.lock()
        await lock.acquire()
        member.host.offset += LEASE  # the event loop's clock does not count a suspension
        assert not lock.is_held
        member.coordinator.request("lock/job", lock._acquired.session.terms, None, waits=True)
        await asyncio.sleep(0.01)
        assert not lock.is_held
        assert "lease expired" in await lock.lost()

    run(main())


def test_grant_from_before_lost_entries_is_not_used() -> None:
    """The lost entries expired this grant and gave the lock to a member that is now partitioned."""

    async def main() -> None:
        log = ModelLog()
        first, lagging, unknown = (ModelMember(log) for _ in range(3))
        held, stale, newer = first.lock(), lagging.lock(), unknown.lock()
        await held.acquire()
        waiting = asyncio.create_task(stale.acquire())
        await asyncio.sleep(0.1)
        lagging.sending.stall(1_000)
        await asyncio.sleep(LEASE * 0.6)
        held.release()
        await asyncio.sleep(0.1)
        lagging.receiving.stall(1_000)
        await newer.acquire()
        token = newer.token
        log.lose_entries(lagging)
        lagging.sending.stall(0)
        lagging.receiving.stall(0)
        await waiting
        assert not newer.is_held
        assert stale.token > token

    run(main())


def test_forced_view_delays_grants_but_keeps_known_holders() -> None:
    async def main() -> None:
        loop, log = asyncio.get_running_loop(), ModelLog()
        member = ModelMember(log)
        async with member.lock("kept") as kept:
            log.lose_entries(member)
            began = loop.time()
            assert not await member.lock().acquire(wait=False)
            await asyncio.sleep(5)
            async with member.lock(grace=30):
                assert loop.time() - began == pytest.approx((LEASE + 30) * 1.1, abs=0.1)
                assert kept.is_held

    run(main())


def test_idle_member_sends_no_renewals() -> None:
    async def main() -> None:
        log = ModelLog()
        async with ModelMember(log).lock():
            await asyncio.sleep(LEASE)
        length = len(log.entries)
        await asyncio.sleep(10 * LEASE)
        assert len(log.entries) == length > 10

    run(main())


def test_hand_over_cost_is_independent_of_waiters_and_other_locks() -> None:
    def count_lines(crowd: int) -> int:
        lines = 0

        def trace(*_: object) -> Any:
            nonlocal lines
            lines += 1
            return trace

        async def main() -> None:
            member = ModelMember(ModelLog())
            holder = member.lock()
            await holder.acquire()
            waiters = [asyncio.create_task(member.lock().acquire()) for _ in range(crowd)]
            await asyncio.gather(*(member.lock(f"other {n}").acquire() for n in range(crowd)))
            await asyncio.sleep(0.01)
            previous = sys.gettrace()
            sys.settrace(trace)
            try:
                holder.release()
                await waiters[0]
            finally:
                sys.settrace(previous)

        run(main())
        return lines

    assert count_lines(200) < 1.1 * count_lines(5)


def test_queue_stays_in_order_when_waiters_leave() -> None:
    table, origin = Coordination(), ("", 1, 0)
    for number in range(1, 7):
        execute(table, number, Operation("a", "enter", ("job", number, True, 1, 1.0, origin)))
    holders = []
    for number in (3, 6, 1, 1, 2, 4, 5):
        execute(table, 10, Operation("a", "leave", (number,)))
        holder = table.find_holder("job")
        holders.append(holder and (holder.ticket, holder.token))
    first, second = ("a/1", 1), ("a/2", 10)
    assert holders == [first, first, second, second, ("a/4", 11), ("a/5", 12), None]
    assert (table._locks, table._requests, table._sessions) == ({}, {}, {})


@pytest.mark.parametrize(
    ("seconds", "origin"), [(float("nan"), ("", 1, 0)), ("1", ("", 1, 0)), (1.0, ("", "1"))]
)
def test_malformed_request_is_rejected(seconds: object, origin: object) -> None:
    with pytest.raises(UsageError, match="malformed lock request"):
        execute(Coordination(), 1, Operation("a", "enter", ("job", 1, True, 1, seconds, origin)))
