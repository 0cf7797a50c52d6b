"""Tests of the lease rules, on a model of the log."""

import asyncio
import errno
import sys
from collections.abc import Callable, Coroutine
from contextlib import suppress
from random import Random
from types import FrameType
from typing import Any
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from tests.replicated.aio.lease_model import (
    LEASE,
    Exclusion,
    ModelClient,
    ModelLog,
    ModelMember,
    ModelProcess,
)
from unisono import ClusterTimeout
from unisono._base.lease_timing import FAILURE_DETECTION_SECONDS, default_lease
from unisono.replicated import LockLost
from unisono.replicated._client.coordinator import Claim
from unisono.replicated._client.leases import LeaseSession
from unisono.replicated._server import lease_expiry
from unisono.replicated._state.lock_messages import Break, Mode
from unisono.replicated._state.lock_records import LockQueue
from unisono.replicated._state.lock_table import LockTable
from unisono.testing import Cluster

GRACE = 3.0


def run(main: Coroutine[Any, Any, None]) -> None:
    Cluster(1, daemons=False).run(main, hours=1)


async def contend(process: ModelProcess, exclusion: Exclusion, kind: str, random: Random) -> None:
    while True:
        shared, ttl = kind == "shared" and random.random() < 0.6, random.choice((None, None, 4.0))
        lock = process.lock("job", shared=shared, grace=GRACE, ttl=ttl)
        if kind == "semaphore":
            lock = process.semaphore("job", 2, grace=GRACE, ttl=ttl)
        with suppress(LockLost):
            async with lock:
                seconds, clean_up = random.choice((0.1, LEASE / 2, 4 * LEASE)), 0.99 * GRACE
                await exclusion.hold(
                    lock.token, seconds, clean_up / process.host.rate, shared=shared
                )


async def inject_fault(log: ModelLog, process: ModelMember | ModelClient, random: Random) -> None:
    fault, member = random.random(), process.member
    if fault < 0.1:
        member.is_connected = False
    elif fault < 0.25:
        member.receiving.stall(LEASE * 3)
        await asyncio.sleep(random.uniform(0, LEASE * 3))
        log.lose_entries(member)
        member.receiving.stall(0)
    elif fault < 0.45:
        with suppress(ClusterTimeout):
            await process.break_lock("job")
    else:
        for link in random.sample([process.sending, process.receiving], random.randint(1, 2)):
            link.stall(random.uniform(0, LEASE * 2.5))


def run_random_faults(seed: int, kind: str) -> Exclusion:
    """Let two members and a client of each contend, and return the resource."""
    random, log, exclusion = Random(seed), ModelLog(), Exclusion(2 if kind == "semaphore" else 1)
    running: dict[ModelMember | ModelClient, asyncio.Task[None]] = {}

    async def main() -> None:
        for _ in range(24):
            while len(processes := [each for each in running if each.member.is_connected]) < 4:
                member = ModelMember(log, random.choice((1.0, 1.1)), random.uniform(0, 1e6))
                client = ModelClient(member, random.choice((1.0, 1.1)), random.uniform(0, 1e6))
                for each in (member, client):
                    running[each] = asyncio.create_task(contend(each, exclusion, kind, random))
            await inject_fault(log, random.choice(processes), random)
            await asyncio.sleep(random.uniform(0, LEASE))

    run(main())
    return exclusion


KINDS = ("exclusive", "shared", "semaphore")


@pytest.mark.parametrize("kind", KINDS)
def test_holders_never_conflict_under_random_faults(kind: str) -> None:
    exclusion = run_random_faults(0, kind)
    assert not exclusion.violations
    assert len(exclusion.tokens) >= 3
    assert (exclusion.most_inside > 1) == (kind != "exclusive")


def _force_breaks(
    table: LockTable, client: bytes, command: Any, real: Any = LockTable._administer
) -> None:
    real(table, client, replace(command, is_forced=True) if type(command) is Break else command)


def _confirm_late(session: LeaseSession, _sent_at: float, real: Any = LeaseSession.confirm) -> None:
    real(session, session.coordinator.now())


def _admit_readers(queue: LockQueue, mode: Mode, real: Any = LockQueue.admits) -> bool:
    return mode is Mode.SHARED or real(queue, mode)


BUGS: dict[str, tuple[str, object, str, object]] = {
    "break does not wait": ("exclusive", LockTable, "_administer", _force_breaks),
    "lease counts from the commit": ("exclusive", LeaseSession, "confirm", _confirm_late),
    "clock rates are ignored": ("exclusive", lease_expiry, "CLOCK_RATE_RATIO_MAX", 1.0),
    "readers join a writer": ("shared", LockQueue, "admits", _admit_readers),
    "a permit too many": ("semaphore", LockQueue, "admits", lambda self, _: len(self.holders) < 3),
}


@pytest.mark.mutant
@pytest.mark.slow
@pytest.mark.parametrize("bug", BUGS)
def test_model_catches_planted_bug(bug: str, monkeypatch: pytest.MonkeyPatch) -> None:
    kind, owner, attribute, replacement = BUGS[bug]
    monkeypatch.setattr(owner, attribute, replacement)
    assert any(run_random_faults(seed, kind).violations for seed in range(13))


def test_paused_client_loses_its_lock_although_its_member_is_healthy() -> None:
    async def main() -> None:
        member = ModelMember(ModelLog())
        client, loop = ModelClient(member), asyncio.get_running_loop()
        lock = client.lock("job", grace=GRACE)
        await lock.acquire()
        client.sending.stall(1_000)
        await lock.lost()
        lost_at = loop.time()
        await member.lock("job").acquire()
        assert GRACE < loop.time() - lost_at < GRACE + 2

    run(main())


def test_suspended_holder_loses_lock_even_if_a_renewal_then_commits() -> None:
    async def main() -> None:
        member = ModelMember(ModelLog())
        lock = member.lock("job")
        await lock.acquire()
        member.host.offset += LEASE  # the event loop's clock does not count a suspension
        assert not lock.is_held
        member.coordinator.request(
            Claim("lock/job"), lock._acquired.session.terms, None, waits=True
        )
        await asyncio.sleep(0.01)
        assert not lock.is_held
        assert "lease expired" in await lock.lost()

    run(main())


def test_grant_from_before_lost_entries_is_not_used() -> None:
    """The lost entries expired this grant and gave the lock to a member that is now partitioned."""

    async def main() -> None:
        log = ModelLog()
        first, lagging, unknown = (ModelMember(log) for _ in range(3))
        held, stale, newer = first.lock("job"), lagging.lock("job"), unknown.lock("job")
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
            assert not await member.lock("job").acquire(wait=False)
            await asyncio.sleep(5)
            async with member.lock("job", grace=30):
                assert loop.time() - began == pytest.approx((LEASE + 30) * 1.1, abs=0.1)
                assert kept.is_held

    run(main())


@pytest.mark.parametrize(
    "error", [RuntimeError("can't start new thread"), OSError(errno.EMFILE, "Too many open files")]
)
def test_lock_delay_ends_even_if_the_daemon_cannot_be_queried(
    monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    monkeypatch.setattr(ModelProcess, "_query_timeout", AsyncMock(side_effect=[1.0, error]))

    async def main() -> None:
        loop, log = asyncio.get_running_loop(), ModelLog()
        member = ModelMember(log)
        async with member.lock("kept"):
            log.lose_entries(member)
            began = loop.time()
            async with asyncio.timeout(600), member.lock("job"):
                assert loop.time() - began > default_lease(FAILURE_DETECTION_SECONDS)

    run(main())


def test_idle_member_sends_no_renewals() -> None:
    async def main() -> None:
        log = ModelLog()
        async with ModelMember(log).lock("job"):
            await asyncio.sleep(LEASE)
        length = len(log.entries)
        await asyncio.sleep(10 * LEASE)
        assert len(log.entries) == length > 10

    run(main())


def count_lines(crowd: int, action: Callable[[Any, Any], Coroutine[Any, Any, Any]]) -> int:
    """Count the lines that `action` runs beside waiters and held locks of many clients."""
    lines = 0

    def trace(frame: FrameType, *_: object) -> Any:
        nonlocal lines
        lines += frame.f_globals["__name__"].startswith("unisono.replicated")
        return trace

    async def main() -> None:
        member = ModelMember(ModelLog())
        holder = ModelClient(member).lock("job")
        await holder.acquire()
        waiters = [asyncio.create_task(ModelClient(member).lock("job").acquire())]
        await asyncio.sleep(0.01)
        clients = [ModelClient(member) for _ in range(crowd)]
        waiters += [asyncio.create_task(each.lock("job").acquire()) for each in clients]
        await asyncio.gather(*(member.lock(f"{n}").acquire() for n in range(3 * crowd)))
        await asyncio.sleep(0.01)
        previous = sys.gettrace()
        sys.settrace(trace)
        try:
            await action(holder, waiters[0])
        finally:
            sys.settrace(previous)

    run(main())
    return lines


async def hand_over(holder: Any, waiter: Any) -> None:
    holder.release()
    await waiter


async def renew(holder: Any, _waiter: Any) -> None:
    await holder.check()


@pytest.mark.parametrize("action", [hand_over, renew])
def test_cost_is_independent_of_sessions_waiters_and_held_locks(action: Any) -> None:
    assert count_lines(100, action) == count_lines(3, action) > 100
