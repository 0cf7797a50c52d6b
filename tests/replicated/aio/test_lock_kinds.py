"""Shared locks, semaphores, listing, breaking and election values, for members and clients."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from typing import TypeAlias
from uuid import UUID

import pytest

from tests.replicated.aio.lease_model import (
    LEASE,
    Exclusion,
    ModelClient,
    ModelLog,
    ModelMember,
    ModelProcess,
)
from unisono import ClusterTimeout, UsageError
from unisono.replicated import Lock, LockLost
from unisono.testing import Cluster

Scenario: TypeAlias = Callable[[ModelClient, ModelMember], Awaitable[None]]


def modelled(scenario: Scenario) -> Callable[[], None]:
    """Turn a scenario for a client and its member into a test that runs in virtual time."""

    async def main() -> None:
        member = ModelMember(ModelLog())
        await scenario(ModelClient(member), member)

    return lambda: Cluster(1, daemons=False).run(main(), hours=1.1)


async def queue(lock: Lock) -> asyncio.Task[bool]:
    task = asyncio.create_task(lock.acquire())
    await asyncio.sleep(0.1)
    return task


def now() -> float:
    return asyncio.get_running_loop().time()


@modelled
async def test_readers_share_and_do_not_overtake_a_writer(
    client: ModelClient, member: ModelMember
) -> None:
    first, second, late = (each.lock("job", shared=True) for each in (client, member, client))
    writer = member.lock("job")
    assert await first.acquire(wait=False)
    assert await second.acquire(wait=False)
    writing = await queue(writer)
    assert not await late.acquire(wait=False)
    reading, tokens = await queue(late), [first.token, second.token]
    second.release()
    await asyncio.sleep(1)
    assert not writing.done(), "one reader is left"
    first.release()
    await writing
    tokens.append(writer.token)
    assert not reading.done()
    writer.release()
    await reading
    assert 0 < tokens[0] < tokens[1] < tokens[2] < late.token


@modelled
async def test_readers_proceed_when_the_writer_before_them_gives_up(
    client: ModelClient, member: ModelMember
) -> None:
    await client.lock("job", shared=True).acquire()
    writing = await queue(member.lock("job"))
    reading = await queue(member.lock("job", shared=True))
    writing.cancel()
    assert await reading


@modelled
async def test_semaphore_admits_as_many_as_it_has_permits(
    client: ModelClient, member: ModelMember
) -> None:
    resource = Exclusion(3)

    async def use(process: ModelProcess) -> None:
        async with process.semaphore("gpu", 3) as permit:
            await resource.hold(permit.token, 1, 0)

    await asyncio.gather(*map(use, [client, member] * 5))
    assert (resource.violations, resource.most_inside, len(resource.tokens)) == ([], 3, 10)


@modelled
async def test_differing_permits_and_parties_are_refused(
    client: ModelClient, member: ModelMember
) -> None:
    async with member.semaphore("gpu", 3):
        for lock in (client.semaphore("gpu", 4), client.lock("gpu")):
            with pytest.raises(UsageError, match="'gpu' is in use with permits=3"):
                await lock.acquire()
    assert await client.semaphore("gpu", 4).acquire()
    waiting = asyncio.create_task(member.barrier("loaded", 2).wait())
    await asyncio.sleep(1)
    with pytest.raises(UsageError, match="'loaded' is in use with parties=2, not 1"):
        await client.barrier("loaded", 1).wait()
    await asyncio.gather(waiting, client.barrier("loaded", 2).wait())


@modelled
async def test_listing(client: ModelClient, member: ModelMember) -> None:
    locks = [client.lock("a/x"), member.semaphore("a/s", 2), client.lock("a", shared=True)]
    for lock in locks:
        await lock.acquire()
    await queue(member.lock("a/x"))
    await asyncio.gather(*(member.lock(f"b/{n:03}").acquire() for n in range(300)))
    assert [
        (each.name, each.mode, each.permits, each.holders[0][1:3], each.waiters)
        for each in await client.locks("a")
    ] == [
        ("a", "shared", 1, (locks[2].token, True), 0),
        ("a/s", "semaphore", 2, (locks[1].token, False), 0),
        ("a/x", "exclusive", 1, (locks[0].token, True), 1),
    ]
    assert [each.name for each in await client.locks("b")] == [f"b/{n:03}" for n in range(300)]


@modelled
async def test_broken_holder_is_told_and_finishes_first(
    client: ModelClient, member: ModelMember
) -> None:
    resource = Exclusion()

    async def hold() -> None:
        async with client.lock("job", grace=5) as lock:
            await resource.hold(lock.token, 1_000, 3)

    holding = asyncio.create_task(hold())
    await asyncio.sleep(1)
    assert not await member.break_lock("jo")
    assert await member.break_lock("job")
    assert (await member.locks())[0].holders[0].is_broken
    began = now()
    await member.lock("job").acquire()
    assert now() - began == pytest.approx(3, abs=0.1)
    with pytest.raises(LockLost, match="broken"):
        await holding


@modelled
async def test_break_waits_for_an_unreachable_holder_unless_forced(
    client: ModelClient, member: ModelMember
) -> None:
    patient, forced = client.lock("patient"), client.lock("forced")
    await asyncio.gather(patient.acquire(), forced.acquire())
    client.receiving.stall(10 * LEASE)
    await member.break_lock("patient")
    await member.break_lock("forced", force=True)
    assert await member.lock("forced").acquire(wait=False)
    assert forced.is_held
    await member.lock("patient").acquire()
    assert not patient.is_held


@modelled
async def test_lock_without_ttl_stays_held_after_a_refused_second_acquire(
    client: ModelClient, member: ModelMember
) -> None:
    async with client.lock("job") as lock:
        with pytest.raises(UsageError, match="already in use"):
            await lock.acquire(wait=False)
        await asyncio.sleep(20 * LEASE)
        assert not await member.lock("job").acquire(wait=False)
        assert await member.lock("job/1").acquire(wait=False)


@modelled
async def test_calls_that_do_not_wait_are_bounded_if_nothing_commits(
    client: ModelClient, member: ModelMember
) -> None:
    member.sending.stall(1_000)
    client.sending.stall(1_000)
    began = now()
    assert not await client.lock("job").acquire(wait=False)
    for call in (client.locks(), client.break_lock("job"), member.current_leader("boss")):
        with pytest.raises(ClusterTimeout, match="the link is stalled"):
            await call
    assert now() - began == pytest.approx(4 * LEASE, abs=1)


@modelled
async def test_election_has_values_and_observers(client: ModelClient, member: ModelMember) -> None:
    assert (await client.current_leader("boss")).member is None
    value = {"id": UUID(int=1)}
    async with aclosing(aiter(client.observe_leader("boss"))) as observer:
        observing = asyncio.ensure_future(anext(observer))
        await asyncio.sleep(1)
        assert not observing.done(), "an observer is not a candidate"
        first, second = aiter(member.leader("boss", value)), aiter(client.leader("boss", "next"))
        elected = await anext(first)
        seen = elected._replace(is_me=False)
        assert (elected.is_me, elected.value) == (True, value)
        assert await observing == await anext(second) == await client.current_leader("boss") == seen
        await first.aclose()
        assert (await anext(observer))[2:] == (False, "next")
        assert (await anext(second)).is_me
        await second.aclose()
        assert (await anext(observer)).member is None


def test_task_that_waits_for_its_own_lock_is_warned(caplog: pytest.LogCaptureFixture) -> None:
    @modelled
    async def scenario(client: ModelClient, _member: ModelMember) -> None:
        async with client.lock("job"), client.lock("read", shared=True):
            await client.lock("read", shared=True).acquire()
            (await queue(client.lock("job"))).cancel()
            assert not caplog.messages
            with pytest.raises(ClusterTimeout):
                await client.lock("job").acquire(timeout=1)

    scenario()
    (message,) = caplog.messages
    assert "waiting for lock 'job', which it has already acquired" in message


@modelled
async def test_invalid_arguments_are_rejected(client: ModelClient, member: ModelMember) -> None:
    calls: list[tuple[Callable[[], object], str]] = [
        (lambda: member.semaphore("gpu", 0), "permits must be"),
        (lambda: client.barrier("loaded", 0), "parties must be"),
        (lambda: client.lock("x" * 1_025), "name too long"),
        (lambda: client.lock("\udc80"), "valid Unicode"),
        (lambda: client.leader("boss", bytes(3_000)), "value too large"),
    ]
    for call, message in calls:
        with pytest.raises(UsageError, match=message):
            call()
    with pytest.raises(UsageError, match="at most 300 seconds in a remote client"):
        await client.lock("job", lease=1e6).acquire()
