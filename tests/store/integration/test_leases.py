"""Tests of the lease rules, on a model of the log."""

import asyncio
import errno
import sys
from collections.abc import Callable, Coroutine
from contextlib import suppress
from itertools import pairwise
from random import Random
from types import FrameType
from typing import Any
from unittest.mock import patch

import pytest

from tests.store.support.lease_model import (
    LEASE,
    Exclusion,
    ModelClient,
    ModelLog,
    ModelMember,
    modelled,
    now,
    run,
)
from tests.support.tracing import collector_paused
from unisono import CommitUnknown, ConfigError, LeaseLost, Unavailable
from unisono._base.holds import FAILURE_DETECTION_SECONDS, default_lease
from unisono.engine.client.aio.node import Node
from unisono.replication.host import Host
from unisono.store import limits
from unisono.store.client.keeper import Keeper
from unisono.store.server import lease_expiry
from unisono.store.server.member import choose_lease
from unisono.store.state.lock_table import LockQueue, LockTable, Ticket

GRACE = 3.0


async def contend(process: ModelClient, exclusion: Exclusion, kind: str, random: Random) -> None:
    while True:
        shared, ttl = kind == "shared" and random.random() < 0.6, random.choice((None, None, 4.0))
        lock = process.lock("job", shared=shared, grace=GRACE, ttl=ttl)
        if kind == "semaphore":
            lock = process.lock("job", permits=2, grace=GRACE, ttl=ttl)
        with suppress(LeaseLost):
            async with lock as held:
                seconds, clean_up = random.choice((0.1, LEASE / 2, 4 * LEASE)), 0.99 * GRACE
                await exclusion.hold(
                    held.token, seconds, clean_up / process.host.rate, shared=shared
                )


async def inject_fault(log: ModelLog, process: ModelClient, random: Random) -> None:
    fault, member = random.random(), process.member
    if fault < 0.1:
        member.is_connected = False
    elif fault < 0.25:
        member.receiving.stall(LEASE * 3)
        await asyncio.sleep(random.uniform(0, LEASE * 3))
        log.lose_entries(member)
        member.receiving.stall(0)
    elif fault < 0.45:
        with suppress(Unavailable, CommitUnknown):
            await process.admin.break_lock("job")
    else:
        end: ModelClient | ModelMember = process if random.random() < 0.5 else member
        for link in random.sample([end.sending, end.receiving], random.randint(1, 2)):
            link.latency = random.choice((0.001, 0.4))
            link.stall(random.uniform(0, LEASE * 2.5))


async def retire(client: ModelClient, task: asyncio.Task[None]) -> None:
    """Stop simulating a client that is partitioned for good, long after its lease has ended."""
    await asyncio.sleep(3 * LEASE)
    task.cancel()
    await client.close()
    client.member.gateway.close()


def run_random_faults(seed: int, kind: str) -> Exclusion:
    """Let two clients of each of two members contend, and return the resource."""
    random, log, exclusion = Random(seed), ModelLog(), Exclusion(2 if kind == "semaphore" else 1)
    running: dict[ModelClient, asyncio.Task[None]] = {}
    retiring: list[asyncio.Task[None]] = []

    async def main() -> None:
        for _ in range(24):
            while len(processes := [each for each in running if each.member.is_connected]) < 4:
                member = ModelMember(log, random.choice((1.0, 1.1)), random.uniform(0, 1e6))
                for _ in range(2):
                    each = ModelClient(member, random.choice((1.0, 1.1)), random.uniform(0, 1e6))
                    await each.ready()  # a client that no member has ever answered gives up
                    running[each] = asyncio.create_task(contend(each, exclusion, kind, random))
            await inject_fault(log, random.choice(processes), random)
            await asyncio.sleep(random.uniform(0, LEASE))
            for each in [each for each in running if not each.member.is_connected]:
                retiring.append(asyncio.create_task(retire(each, running.pop(each))))
        assert not any(task.done() for task in running.values())

    run(main())
    return exclusion


def run_worst_case(latency: float) -> Exclusion:
    """Cut off a holder whose replies are slow, and whose member has the fastest clock allowed."""
    exclusion = Exclusion()

    async def hold(client: ModelClient, seconds: float) -> None:
        with suppress(LeaseLost):
            async with client.lock("job", grace=GRACE) as lock:
                await exclusion.hold(lock.token, seconds, 0.99 * GRACE)

    async def main() -> None:
        client = ModelClient(member := ModelMember(ModelLog(), 1.1))
        client.receiving.latency = latency
        holding = asyncio.create_task(hold(client, 1_000))
        await asyncio.sleep(LEASE)
        client.sending.stall(1_000)
        await asyncio.gather(holding, hold(ModelClient(member), 0))

    run(main())
    return exclusion


@pytest.mark.parametrize("latency", [0.001, 0.3])
def test_holder_gets_its_grace_in_the_worst_case(latency: float) -> None:
    exclusion = run_worst_case(latency)
    assert (len(exclusion.tokens), exclusion.violations) == (2, [])


KINDS = ("exclusive", "shared", "semaphore")


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
def test_holders_never_conflict_under_random_faults(kind: str) -> None:
    exclusion = run_random_faults(0, kind)
    assert not exclusion.violations
    assert len(exclusion.tokens) >= 3
    assert (exclusion.most_inside > 1) == (kind != "exclusive")


def _force_breaks(table: LockTable, _session: object, name: bytes, _is_forced: bool) -> bool:
    holders = [*table.queues[name].holders] if name in table.queues else []
    table._remove(holders)
    return bool(holders)


def _confirm_late(
    keeper: Keeper, state: Any, _sent_at: float, notices: Any, real: Any = Keeper._confirm
) -> None:
    real(keeper, state, keeper.now(), notices)


def _admit_readers(queue: LockQueue, ticket: Ticket, real: Any = LockQueue.admits) -> bool:
    return ticket.is_shared or real(queue, ticket)


BUGS: dict[str, tuple[str, object, str, object]] = {
    # The table of commands refers to the function itself, not to its name.
    "break does not wait": ("exclusive", LockTable._break, "__code__", _force_breaks.__code__),
    "lease counts from the commit": ("exclusive", Keeper, "_confirm", _confirm_late),
    "clock rates are ignored": ("exclusive", lease_expiry, "CLOCK_RATE_RATIO_MAX", 1.0),
    "no lock delay": ("exclusive", LockTable, "start_view", lambda *_: None),
    "readers join a writer": ("shared", LockQueue, "admits", _admit_readers),
    "a permit too many": ("semaphore", LockQueue, "admits", lambda self, _: len(self.holders) < 3),
}


@pytest.mark.mutant
@pytest.mark.slow
@pytest.mark.parametrize("bug", BUGS)
def test_model_catches_planted_bug(bug: str, monkeypatch: pytest.MonkeyPatch) -> None:
    kind, owner, attribute, replacement = BUGS[bug]
    monkeypatch.setattr(owner, attribute, replacement)
    runs = (run_random_faults(seed, kind) for seed in range(13))
    assert run_worst_case(0.3).violations or any(each.violations for each in runs)


@modelled
async def test_paused_client_loses_its_lock_although_its_member_is_healthy(
    client: ModelClient, other: ModelClient
) -> None:
    held = await client.lock("job", grace=GRACE).acquire()
    client.sending.stall(1_000)
    paused_at = now()
    await held.lost()
    lost_at = now()
    await other.lock("job").acquire()
    assert GRACE < now() - lost_at < GRACE + 2
    assert now() - paused_at < 10


@modelled
async def test_suspended_holder_loses_lock_even_if_a_renewal_then_commits(
    client: ModelClient, other: ModelClient
) -> None:
    held = await client.lock("job").acquire()
    client.host.offset += LEASE  # the event loop's clock does not count a suspension
    assert not held.is_held
    await client.lock("renews the lease").acquire()
    assert not held.is_held
    assert "lease expired" in await held.lost()


def test_grant_from_before_lost_entries_is_not_used() -> None:
    """The lost entries expired this grant and gave the lock to a member that is now partitioned."""

    async def main() -> None:
        log = ModelLog()
        first, lagging, unknown = (ModelClient(ModelMember(log)) for _ in range(3))
        held = await first.lock("job").acquire()
        waiting = asyncio.create_task(lagging.lock("job").acquire())
        await asyncio.sleep(0.1)
        lagging.member.sending.stall(1_000)
        await asyncio.sleep(LEASE * 0.6)
        held.release()
        await asyncio.sleep(0.1)
        lagging.member.receiving.stall(1_000)
        newer = await unknown.lock("job").acquire()
        log.lose_entries(lagging.member)
        lagging.member.sending.stall(0)
        lagging.member.receiving.stall(0)
        stale = await waiting
        assert not newer.is_held
        assert stale.token > newer.token

    run(main())


@modelled
async def test_forced_view_ends_locks_and_delays_grants(
    client: ModelClient, other: ModelClient
) -> None:
    held = await ModelClient(client.member, lease=50).lock("held").acquire()
    client.member.log.lose_entries(client.member)
    began = now()
    assert not await client.lock("job").acquire(wait=False)
    async with client.lock("job"):
        assert now() - began == pytest.approx(44, abs=0.1)
        assert not held.is_held


@modelled
async def test_waiter_holds_back_after_the_cluster_was_restored(
    client: ModelClient, other: ModelClient
) -> None:
    """The new cluster knows nothing of the holder, which cannot reach it."""
    held = await other.lock("job", grace=0).acquire()
    waiting = asyncio.create_task(client.lock("job").acquire())
    await asyncio.sleep(1)
    for each in (client, other):
        each.member.gateway.close()
    client.member = ModelMember(ModelLog(b"another", predecessor=client.member.log.cluster))
    assert await waiting
    assert not held.is_held


@modelled
async def test_waiter_refuses_a_cluster_that_has_lost_its_data(
    client: ModelClient, other: ModelClient
) -> None:
    await other.lock("job", grace=0).acquire()
    waiting = asyncio.create_task(client.lock("job").acquire())
    await asyncio.sleep(1)
    client.member.gateway.close()
    client.member = ModelMember(ModelLog(b"another"))
    with pytest.raises(ConfigError, match="unrelated"):
        await waiting


@pytest.mark.parametrize(
    "error", [RuntimeError("can't start new thread"), OSError(errno.EMFILE, "Too many open files")]
)
async def test_default_lease_is_long_if_the_daemon_cannot_be_queried(error: Exception) -> None:
    with patch("asyncio.to_thread", side_effect=error):
        lease = await choose_lease(Host(Node(None, protocol="qb", reconnect=False, timeout=1)))
    assert lease > default_lease(FAILURE_DETECTION_SECONDS)


@modelled
async def test_idle_client_sends_no_renewals(client: ModelClient, other: ModelClient) -> None:
    def count_entries() -> int:
        return sum(each.client == client.member.client for each in client.member.log.entries)

    async with client.lock("job"):
        await asyncio.sleep(LEASE)
    count = count_entries()
    await asyncio.sleep(10 * LEASE)
    assert count_entries() == count > 8


def test_silent_clients_lose_their_locks_a_few_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "HOLDINGS_PER_STEP_MAX", 2)
    sizes: list[int] = []

    async def main() -> None:
        member = ModelMember(ModelLog())
        clients, apply = [ModelClient(member) for _ in range(4)], member.catalog.apply

        def record(entry: Any) -> Any:
            applied = apply(entry)
            sizes.append(len(member.catalog.locks.tickets))
            return applied

        monkeypatch.setattr(member.catalog, "apply", record)
        await asyncio.gather(*(clients[n % 4].lock(f"job{n}").acquire() for n in range(24)))
        for client in clients:
            client.sending.stall(1_000)
        await asyncio.sleep(10)

    run(main())
    assert (max(sizes), sizes[-1]) == (24, 0)
    assert max(before - after for before, after in pairwise(sizes)) <= 3


async def acquire_elsewhere(lock: Any) -> bool:
    """Acquire a lock as another process would, without fencing the task that has started this."""
    return bool(await lock.acquire())


def count_lines(crowd: int, action: Callable[[Any, Any], Coroutine[Any, Any, Any]]) -> int:
    """Count the lines that `action` runs beside waiters and held locks of many clients."""
    lines = 0

    def trace(frame: FrameType, *_: object) -> Any:
        nonlocal lines
        lines += frame.f_globals["__name__"].startswith(("unisono.store", "unisono.replication"))
        return trace

    async def main() -> None:
        member = ModelMember(ModelLog())
        holder = await ModelClient(member).lock("job").acquire()
        waiters = [asyncio.create_task(ModelClient(member).lock("job").acquire())]
        await asyncio.sleep(0.05)
        clients = [ModelClient(member) for _ in range(crowd)]
        waiters += [asyncio.create_task(acquire_elsewhere(each.lock("job"))) for each in clients]
        owner = ModelClient(member)
        await asyncio.gather(*(acquire_elsewhere(owner.lock(f"{n}")) for n in range(3 * crowd)))
        await asyncio.sleep(0.05)
        previous = sys.gettrace()
        sys.settrace(trace)
        try:
            await action(holder, waiters[0])
        finally:
            sys.settrace(previous)

    with collector_paused():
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
