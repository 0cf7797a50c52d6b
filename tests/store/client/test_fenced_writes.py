"""A lock protects the data under it: in nested blocks, tasks and threads, and explicitly."""

import asyncio
import gc
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, suppress
from contextvars import Context, copy_context
from typing import Any

import pytest

import unisono
from tests.store.support.lease_model import LEASE, ModelClient, ModelLog, ModelMember, modelled
from unisono import Counter, Dict, LeaseLost, Queue, Set, UsageError, blocking
from unisono.store.client import fences
from unisono.testing import Store


async def can_write(client: ModelClient | unisono.Acquisition, delay: float = 0) -> bool:
    """Try a write, and check that it has taken effect if and only if it has succeeded."""
    await asyncio.sleep(delay)
    counter = await client.open("writes", Counter)
    before = after = await counter.get()
    with suppress(LeaseLost):
        after = await counter.add()
    assert await counter.get() == after
    return after > before


async def take_away(client: ModelClient, name: str) -> None:
    """Remove a lock's holder, which will not know until its next renewal."""
    with client.unfenced():
        assert await client.admin.break_lock(name, force=True)


@modelled
async def test_each_type_rejects_a_holder_that_has_not_noticed(
    client: ModelClient, other: ModelClient
) -> None:
    keys, members = await client.open("keys", Dict), await client.open("members", Set)
    jobs = await client.open("jobs", Queue)
    async with client.lock("job") as lock:
        await keys.set("a", 1)
        await take_away(other, "job")
        writes = keys.set("a", 2), keys.delete_prefix("a"), members.add(1), jobs.put(1)
        for write in (*writes, client.admin.break_lock("job")):
            with pytest.raises(LeaseLost):
                await write
        assert lock.is_held
    assert (await keys.get("a"), await members.count(), await jobs.count()) == (1, 0, 0)
    assert await can_write(client)


@pytest.mark.parametrize("lost", ["outer", "inner"])
def test_write_needs_every_enclosing_lock(lost: str) -> None:
    @modelled
    async def scenario(client: ModelClient, other: ModelClient) -> None:
        async with client.lock("outer"):
            async with client.lock("inner", shared=True):
                assert await can_write(client)
                await take_away(other, lost)
                assert not await can_write(client)
            assert await can_write(client) == (lost == "inner")
        assert not await other.admin.locks(), "releases are not fenced"

    scenario()


@modelled
async def test_handle_belongs_to_one_acquisition(client: ModelClient, other: ModelClient) -> None:
    lock = client.lock("job")
    first = await asyncio.create_task(lock.acquire())
    keys, jobs = await first.open("keys", Dict), await first.open("jobs", Queue)
    await Context().run(keys.set, "a", 1)
    await lock.release()
    assert not await other.lock("job").holders()
    async with lock as second:
        assert await can_write(second)
        assert not await can_write(first)
        with client.unfenced():
            for write in (keys.set("a", 2), keys.delete_prefix("a"), keys.clear(), jobs.put(1)):
                with pytest.raises(LeaseLost):
                    await write
    assert (await keys.get("a"), await jobs.count()) == (1, 0)


@modelled
async def test_lock_that_is_left_to_expire_breaks_no_other_work(
    client: ModelClient, other: ModelClient
) -> None:
    assert await client.lock("digest", ttl=1).acquire(wait=False)
    assert not await other.lock("digest").acquire(wait=False)
    assert await can_write(client, LEASE)
    assert await other.lock("digest").acquire(wait=False)


@pytest.mark.parametrize("end", ["returns", "raises", "is cancelled", "loses the lock"])
def test_only_the_leftovers_of_an_interrupted_block_stay_fenced(end: str) -> None:
    @modelled
    async def scenario(client: ModelClient, other: ModelClient) -> None:
        async def write_in_a_new_task() -> bool:
            await asyncio.sleep(5)
            return await asyncio.create_task(can_write(client))

        with suppress(KeyError, TimeoutError, LeaseLost):
            ttl = 1 if end == "loses the lock" else None
            async with asyncio.timeout(2), client.lock("job", ttl=ttl):
                transport, leftover = copy_context(), asyncio.create_task(write_in_a_new_task())
                with client.unfenced():
                    detached = asyncio.create_task(can_write(client, 20))
                if end == "raises":
                    raise KeyError
                await asyncio.sleep(0 if end == "returns" else 3)
        is_orderly = end in {"returns", "raises"}
        assert await can_write(client)
        assert await leftover == is_orderly
        assert await transport.run(asyncio.create_task, can_write(client)), "the next request"
        assert await detached
        with ThreadPoolExecutor(1) as pool:
            assert bool(pool.submit(transport.run, fences.current).result()) != is_orderly

    scenario()


@modelled
async def test_tasks_share_a_lock_object(client: ModelClient, other: ModelClient) -> None:
    lock, tokens = client.lock("job"), []

    async def work() -> None:
        async with lock as held:
            tokens.append(held.token)
            assert await asyncio.create_task(can_write(held, 1))
            assert tokens[-1] == held.token

    await asyncio.gather(*(work() for _ in range(4)))
    assert len({*tokens}) == 4
    assert not await lock.holders()


@modelled
async def test_block_that_outlives_its_task_fails(client: ModelClient, other: ModelClient) -> None:
    stack = AsyncExitStack()
    await asyncio.gather(stack.enter_async_context(client.lock("job")))
    await take_away(other, "job")
    assert not await can_write(client)
    with pytest.raises(UsageError, match=r"lock\.open"):
        await stack.aclose()
    assert await can_write(client)
    assert await other.lock("job").acquire(wait=False)


async def stream_under(lock: unisono.Lock) -> AsyncIterator[None]:
    async with lock:
        yield


@modelled
async def test_unfinished_generator_breaks_no_other_work(
    client: ModelClient, other: ModelClient
) -> None:
    stream = stream_under(client.lock("job"))
    await asyncio.gather(anext(stream))
    assert await can_write(client)
    del stream
    assert await other.lock("job").acquire(timeout=LEASE)


@modelled
async def test_generator_of_a_cancelled_task_frees_its_lock(
    client: ModelClient, other: ModelClient
) -> None:
    async def respond(stream: AsyncIterator[None]) -> None:
        async for _ in stream:
            await asyncio.sleep(10)

    lock = client.lock("job", permits=2)
    first, task = [asyncio.create_task(respond(stream_under(lock))) for _ in range(2)]
    await asyncio.sleep(1)
    holders = await lock.holders()
    task.cancel()
    assert await can_write(client, 1)
    del task
    gc.collect()
    await asyncio.sleep(1)
    assert await other.lock("job").holders() == holders[:1]
    await first


@modelled
async def test_loss_that_a_block_notices_cancels_nothing_after_it(
    client: ModelClient, other: ModelClient
) -> None:
    with pytest.raises(LeaseLost):  # noqa: PT012  # the end of the block raises it
        async with client.lock("job") as lock:
            session = lock._session
            session.step(session.core.keeper.end, lock._claim.hold.state, "ended by the test")
    assert await can_write(other, 1)


def test_block_in_a_dependency_fails_on_its_first_use() -> None:
    """FastAPI runs each half of a `def` dependency, and the endpoint, in a context of its own."""

    def dependency() -> Iterator[blocking.Acquisition]:
        with cluster.lock("account") as lock:
            yield lock

    with Store() as store:
        cluster = store.connect_blocking()
        counter, steps = cluster.open("writes", blocking.Counter), dependency()
        copy_context().run(next, steps)
        for step in (counter.add, steps.__next__):
            with pytest.raises(UsageError, match=r"'account'.*FastAPI.*lock\.open"):
                copy_context().run(step)
        assert (counter.add(), cluster.lock("account").holders()) == (1, [])


@modelled
async def test_only_a_blocks_own_release_lifts_its_fence(
    client: ModelClient, other: ModelClient
) -> None:
    async with client.lock("job") as lock:
        asyncio.get_running_loop().call_soon(lock.release)
        assert not await can_write(client)
    async with client.lock("job") as lock:
        lock.release()
        assert await can_write(client)


@modelled
async def test_explicit_token_works_on_any_connection(
    client: ModelClient, other: ModelClient
) -> None:
    lock = await asyncio.create_task(client.lock("job").acquire())
    with other.fenced(lock.token):
        assert await can_write(other)
        with other.fenced(lock.token + 1):
            assert not await can_write(other)
        lock.release()
        assert not await can_write(other, 1)
        with other.unfenced():
            assert await can_write(other)
    with pytest.raises(UsageError, match="invalid fencing token"), other.fenced(0):
        pass


@modelled
async def test_fence_follows_the_cluster_not_the_connection(
    client: ModelClient, other: ModelClient
) -> None:
    async with client.lock("job"):
        await take_away(other, "job")
        with pytest.raises(LeaseLost):  # the write is issued before the client has connected
            await (await ModelClient(other.member).open("writes", Counter)).add()
        assert await can_write(ModelClient(ModelMember(ModelLog(b"another"))))


@modelled
async def test_batched_writes_keep_their_own_fences(
    client: ModelClient, other: ModelClient
) -> None:
    counter = await client.open("writes", Counter)
    calls: list[Any] = []
    async with client.lock("job"):
        await take_away(other, "job")
        for _ in range(3):
            calls += [counter.add(100), Context().run(counter.add, 1)]
    results = await asyncio.gather(*calls, return_exceptions=True)
    assert (results[1::2], {*map(type, results[::2])}) == ([1, 2, 3], {LeaseLost})


@modelled
async def test_writes_that_are_not_awaited_precede_the_release(
    client: ModelClient, other: ModelClient
) -> None:
    counter = await client.open("writes", Counter)
    async with client.lock("job"):
        calls = [counter.add() for _ in range(3)]
    assert await asyncio.gather(*calls) == [1, 2, 3]


@modelled
async def test_holder_may_write_during_its_grace_period(
    client: ModelClient, other: ModelClient
) -> None:
    lock = await client.lock("job", ttl=1, grace=2).acquire()
    await lock.lost()
    assert await can_write(lock, 1)
    assert not await can_write(lock, 2)


@modelled
async def test_write_of_a_partitioned_holder_does_not_follow_its_successors(
    client: ModelClient, other: ModelClient
) -> None:
    lock = await client.lock("balance").acquire()
    ours, theirs = await lock.open("accounts", Dict), await other.open("accounts", Dict)
    client.sending.stall(2 * LEASE)
    await asyncio.sleep(1.5 * LEASE)
    client._session.timeout = None
    late = ours.set("balance", 1)
    async with other.lock("balance"):
        await theirs.set("balance", 1_000)
    with pytest.raises(LeaseLost):
        await late
    assert await ours.get("balance") == 1_000


@modelled
async def test_holder_on_a_lagging_member_reads_its_predecessors_write(
    client: ModelClient, other: ModelClient
) -> None:
    ours, theirs = [await each.open("numbers", Dict) for each in (client, other)]
    lagging = ModelMember(client.member.log)
    lagging.receiving.stall(2)
    async with other.lock("invoice"):
        await theirs.set("last", 1)
    async with client.lock("invoice"):
        client.member.gateway.close()
        client.member = lagging
        assert await ours.get("last") == 1


def test_threads_are_fenced_by_their_context_or_explicitly() -> None:
    def is_accepted() -> bool:
        with suppress(LeaseLost):
            return cluster.open("writes", blocking.Counter).add() > 0
        return False

    def is_accepted_with(token: int) -> bool:
        with cluster.fenced(token):
            return is_accepted()

    def try_everywhere(token: int) -> list[bool]:
        copied = pool.submit(copy_context().run, is_accepted)
        explicit, plain = pool.submit(is_accepted_with, token), pool.submit(is_accepted)
        return [is_accepted(), copied.result(), explicit.result(), plain.result()]

    with Store() as store, ThreadPoolExecutor(1) as pool:
        cluster = store.connect_blocking(lease=300)
        assert pool.submit(is_accepted).result()
        with cluster.lock("outer") as outer, cluster.lock("inner"):
            assert try_everywhere(outer.token) == [True] * 4
            cluster.admin.break_lock("outer", force=True)
            assert try_everywhere(outer.token) == [False, False, False, True]
            assert type(pool.submit(outer.open("n", blocking.Counter).add).exception()) is LeaseLost
        pool.submit(cluster.lock("outer").acquire().release).result()
        assert is_accepted(), "a release in another thread must not leave this one fenced"


@pytest.mark.long
def test_threads_of_one_connection_exclude_each_other() -> None:
    def take_number(_: int) -> int:
        with cluster.lock("invoice"):
            numbers.set("last", number := numbers.get("last", 0) + 1)
        return number

    with Store() as store, ThreadPoolExecutor(4) as pool:
        cluster = store.connect_blocking()
        numbers = cluster.open("numbers", blocking.Dict[str, int])
        assert sorted(pool.map(take_number, range(20))) == [*range(1, 21)]


@modelled
async def test_new_grant_replaces_the_inherited_token_of_the_same_lock(
    client: ModelClient, other: ModelClient
) -> None:
    async def wait_and_write() -> list[bool]:
        async with other.lock("unrelated"):
            under_other = await can_write(other, 3)
        async with other.lock("job"):
            return [under_other, await can_write(other)]

    with suppress(LeaseLost):
        async with client.lock("job", ttl=1):
            waiter = asyncio.create_task(wait_and_write())
            await asyncio.sleep(2)
    assert await waiter == [False, True]
