"""Shared locks, semaphores, listing, breaking and election values, on a model of the log."""

import asyncio
from collections.abc import Callable
from contextlib import aclosing
from uuid import UUID

import pytest

from tests.store.support.lease_model import (
    LEASE,
    Exclusion,
    ModelClient,
    modelled,
    now,
)
from unisono import Acquisition, CommitUnknown, LeaseLost, Lock, Unavailable, UsageError, timeout


async def queue(lock: Lock) -> asyncio.Task[Acquisition | None]:
    task = asyncio.create_task(lock.acquire())
    await asyncio.sleep(0.1)
    return task


@modelled
async def test_readers_share_and_do_not_overtake_a_writer(
    client: ModelClient, other: ModelClient
) -> None:
    first = await client.lock("job", shared=True).acquire(wait=False)
    second = await other.lock("job", shared=True).acquire(wait=False)
    assert first
    assert second
    writing, late = await queue(other.lock("job")), client.lock("job", shared=True)
    assert not await late.acquire(wait=False)
    reading, tokens = await queue(late), [first.token, second.token]
    second.release()
    await asyncio.sleep(1)
    assert not writing.done(), "one reader is left"
    first.release()
    writer = await writing
    tokens.append(writer.token)
    assert not reading.done()
    writer.release()
    reader = await reading
    assert 0 < tokens[0] < tokens[1] < tokens[2] < reader.token


@modelled
async def test_readers_proceed_when_the_writer_before_them_gives_up(
    client: ModelClient, other: ModelClient
) -> None:
    await client.lock("job", shared=True).acquire()
    writing = await queue(other.lock("job"))
    reading = await queue(other.lock("job", shared=True))
    writing.cancel()
    assert await reading


@modelled
async def test_semaphore_admits_as_many_as_it_has_permits(
    client: ModelClient, other: ModelClient
) -> None:
    resource = Exclusion(3)

    async def use(process: ModelClient) -> None:
        async with process.lock("gpu", permits=3) as permit:
            await resource.hold(permit.token, 1, 0)

    await asyncio.gather(*map(use, [client, other] * 5))
    assert (resource.violations, resource.most_inside, len(resource.tokens)) == ([], 3, 10)


@modelled
async def test_differing_permits_and_parties_are_refused(
    client: ModelClient, other: ModelClient
) -> None:
    async with other.lock("gpu", permits=3):
        for lock in (client.lock("gpu", permits=4), client.lock("gpu")):
            with pytest.raises(UsageError, match="'gpu' is in use with permits=3"):
                await lock.acquire()
    assert await client.lock("gpu", permits=4).acquire()
    waiting = asyncio.create_task(other.barrier("loaded", 2).wait())
    await asyncio.sleep(1)
    with pytest.raises(UsageError, match="'loaded' is in use with parties=2, not 1"):
        await client.barrier("loaded", 1).wait()
    await asyncio.gather(waiting, client.barrier("loaded", 2).wait())


@modelled
async def test_listing(client: ModelClient, other: ModelClient) -> None:
    locks = [client.lock("a/x"), other.lock("a/s", permits=2), client.lock("a", shared=True)]
    held = [await lock.acquire() for lock in locks]
    await queue(other.lock("a/x"))
    await asyncio.gather(*(other.lock(f"b/{n:03}").acquire() for n in range(300)))
    assert [
        (each.name, each.mode, each.permits, each.holders[0].token, each.waiters)
        for each in await client.admin.locks("a")
    ] == [
        ("a", "shared", 1, held[2].token, 0),
        ("a/s", "semaphore", 2, held[1].token, 0),
        ("a/x", "exclusive", 1, held[0].token, 1),
    ]
    assert [each.name for each in await client.admin.locks("b")] == [
        f"b/{n:03}" for n in range(300)
    ]


@modelled
async def test_broken_holder_is_told_and_finishes_first(
    client: ModelClient, other: ModelClient
) -> None:
    resource = Exclusion()

    async def hold() -> None:
        async with client.lock("job", grace=5) as lock:
            await resource.hold(lock.token, 1_000, 3)

    holding = asyncio.create_task(hold())
    await asyncio.sleep(1)
    assert not await other.admin.break_lock("jo")
    assert await other.admin.break_lock("job")
    assert (await other.admin.locks())[0].holders[0].is_broken
    began = now()
    await other.lock("job").acquire()
    assert 3 <= now() - began < 3.1 + LEASE / 8
    with pytest.raises(LeaseLost, match="broken"):
        await holding


@modelled
async def test_close_does_not_wait_for_a_lost_lock_that_nothing_watches(
    client: ModelClient, other: ModelClient
) -> None:
    await client.lock("job", ttl=1, grace=5).acquire()
    await asyncio.sleep(2)
    await client.close()
    assert await other.lock("job").acquire(wait=False)
    assert now() < 3


@modelled
async def test_break_waits_for_an_unreachable_holder_unless_forced(
    client: ModelClient, other: ModelClient
) -> None:
    patient, forced = await asyncio.gather(
        client.lock("patient").acquire(), client.lock("forced").acquire()
    )
    client.receiving.stall(10 * LEASE)
    await other.admin.break_lock("patient")
    await other.admin.break_lock("forced", force=True)
    assert await other.lock("forced").acquire(wait=False)
    assert forced.is_held
    await other.lock("patient").acquire()
    assert not patient.is_held


@modelled
async def test_lock_without_ttl_stays_held_after_a_refused_second_acquire(
    client: ModelClient, other: ModelClient
) -> None:
    lock = client.lock("job")
    async with lock:
        with pytest.raises(UsageError, match="already in use"):
            await lock.acquire()
        assert await lock.acquire(wait=False) is None
        await asyncio.sleep(20 * LEASE)
        assert not await other.lock("job").acquire(wait=False)
        assert await other.lock("job/1").acquire(wait=False)


@modelled
async def test_calls_that_do_not_wait_are_bounded_if_nothing_commits(
    client: ModelClient, other: ModelClient
) -> None:
    await client.lock("keeps the lease").acquire()
    client.member.sending.stall(45)
    began, lock, admin = now(), client.lock("job"), client.admin
    for call in (lock.acquire(wait=False), admin.locks(), lock.holders()):
        with pytest.raises(Unavailable):
            await call
    with pytest.raises((Unavailable, CommitUnknown)):
        await admin.break_lock("job")
    assert now() - began == pytest.approx(40, abs=1)
    await client.ready()
    assert await other.lock("job").acquire(wait=False)


@modelled
async def test_request_in_doubt_is_withdrawn(client: ModelClient, other: ModelClient) -> None:
    async with client.lock("keeps the lease"):
        client.receiving.stall(2)
        with pytest.raises(Unavailable), timeout(0.5):
            await client.lock("job").acquire()
        assert await other.lock("job").acquire(timeout=3)
        with pytest.raises(Unavailable, match="not free"):
            await client.lock("job", timeout=0).acquire()
        assert await client.lock("free", timeout=0).acquire()


@modelled
async def test_waiter_queues_again_after_its_lease_has_ended(
    client: ModelClient, other: ModelClient
) -> None:
    async with other.lock("job"):
        waiting = await queue(client.lock("job"))
        client.sending.stall(3 * LEASE)
        await asyncio.sleep(2 * LEASE)
        assert not (await other.admin.locks())[0].waiters
    assert await waiting


@modelled
async def test_party_that_misses_the_opening_passes_once(
    client: ModelClient, other: ModelClient
) -> None:
    waiting = asyncio.create_task(client.barrier("loaded", 2).wait())
    await asyncio.sleep(1)
    client.receiving.stall(10 * LEASE)
    await other.barrier("loaded", 2).wait()
    await waiting
    assert not other.member.catalog.locks.tickets


@modelled
async def test_election_has_values_and_observers(client: ModelClient, other: ModelClient) -> None:
    value = {"id": UUID(int=1)}
    second = client.lock("boss", value="next")
    async with aclosing(client.lock("boss").watch()) as observer:
        assert await anext(observer) == await second.holders() == []
        async with other.lock("boss", value=value) as first:
            (seen,) = await anext(observer)
            assert (seen.token, seen.value) == (first.token, value)
            observing = asyncio.ensure_future(anext(observer))
            waiting = await queue(second)
            await asyncio.sleep(2 * LEASE)
            assert (observing.done(), await second.holders()) == (False, [seen])
        assert [each.value for each in await observing] == ["next"]
        (await waiting).release()
        assert await anext(observer) == []


def test_task_that_waits_for_its_own_lock_is_warned(caplog: pytest.LogCaptureFixture) -> None:
    @modelled
    async def scenario(client: ModelClient, _other: ModelClient) -> None:
        async with client.lock("job"), client.lock("read", shared=True):
            await client.lock("read", shared=True).acquire()
            (await queue(client.lock("job"))).cancel()
            assert not caplog.messages
            with pytest.raises(Unavailable):
                await client.lock("job").acquire(timeout=1)

    scenario()
    (message,) = caplog.messages
    assert "waiting for lock 'job', which it has already acquired" in message


@modelled
async def test_invalid_arguments_are_rejected(client: ModelClient, other: ModelClient) -> None:
    calls: list[tuple[Callable[[], object], str]] = [
        (lambda: other.lock("gpu", permits=0), "permits must be"),
        (lambda: client.barrier("loaded", 0), "parties must be"),
        (lambda: client.lock("x" * 1_025), "name too long"),
        (lambda: client.lock("\udc80"), "valid Unicode"),
        (lambda: client.lock("boss", value=bytes(3_000)), "value too large"),
        (lambda: client.lock("gpu", permits=2, shared=True), "omit permits"),
    ]
    for call, message in calls:
        with pytest.raises(UsageError, match=message):
            call()
    with pytest.raises(UsageError, match="pass a longer `lease`"):
        await client.lock("job", grace=LEASE).acquire()
