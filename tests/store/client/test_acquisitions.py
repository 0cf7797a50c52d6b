"""Who may end an acquisition, what a timeout limits, and how a wait is given up."""

import asyncio
import gc
import threading
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.store.support.lease_model import LEASE, ModelClient, modelled, now
from unisono import Dict, LeaseLost, Queue, Unavailable, UsageError, blocking
from unisono.testing import Store

# -- ownership -------------------------------------------------------------------------------------


@pytest.mark.parametrize("has_block", [True, False])
def test_refused_task_cannot_release(has_block: bool) -> None:
    @modelled
    async def scenario(client: ModelClient, other: ModelClient) -> None:
        async def lose() -> None:
            assert await lock.acquire(wait=False) is None
            await lock.release()

        lock = client.lock("job")
        async with AsyncExitStack() as stack:
            held = await (stack.enter_async_context(lock) if has_block else lock.acquire())
            with pytest.raises(UsageError, match="not held by the calling"):
                await asyncio.create_task(lose())
            await held.check()
            assert await other.lock("job").acquire(wait=False) is None

    scenario()


def test_refused_thread_cannot_release() -> None:
    with Store() as store, ThreadPoolExecutor(1) as pool:
        lock = store.connect_blocking(lease=300).lock("job")
        with lock as held:
            assert pool.submit(lock.acquire, wait=False).result() is None
            assert isinstance(pool.submit(lock.release).exception(), UsageError)
            assert [each.token for each in lock.holders()] == [held.token]


@modelled
async def test_each_task_releases_its_own_permit(client: ModelClient, other: ModelClient) -> None:
    async def hold_for(seconds: float) -> None:
        held = await asyncio.wait_for(lock.acquire(), 1)
        await asyncio.sleep(seconds)
        await held.check()
        await lock.release()
        assert not held.is_held
        with pytest.raises(UsageError, match="not held"):
            await lock.release()

    lock = client.lock("job", permits=3)
    await asyncio.gather(hold_for(2), hold_for(1), hold_for(3))
    assert not await lock.holders()


@modelled
async def test_old_acquisition_does_not_affect_the_next(
    client: ModelClient, other: ModelClient
) -> None:
    async def release_later(held: unisono.Acquisition) -> None:
        await asyncio.sleep(1)
        await held.release()

    lock = client.lock("job")
    first = await lock.acquire()
    worker = asyncio.create_task(release_later(first))
    second = await lock.acquire()
    await worker
    await first.release()
    await second.check()
    assert second.token > first.token
    assert await first.lost() == "it was released"
    with pytest.raises(LeaseLost, match="released"):
        await first.check()


@modelled
async def test_acquiring_again_does_not_shorten_the_grace_period(
    client: ModelClient, other: ModelClient
) -> None:
    lock = client.lock("job", ttl=1, grace=2)
    await (await lock.acquire()).lost()
    lost_at = now()
    await lock.acquire()
    assert now() - lost_at >= 2


@modelled
async def test_expired_acquisitions_do_not_accumulate(
    client: ModelClient, other: ModelClient
) -> None:
    async def leave_to_expire() -> None:
        await lock.acquire()

    lock = client.lock("job", ttl=0.1, grace=0)
    for _ in range(5):
        await leave_to_expire()
        await asyncio.create_task(leave_to_expire())
    gc.collect()
    await asyncio.sleep(1)
    await lock.acquire()
    assert len(lock._acquisitions) == 1


@modelled
async def test_block_cannot_wait_for_its_own_object(
    client: ModelClient, other: ModelClient
) -> None:
    """After an early release, the end of the block would leave a new acquisition held."""
    async with (lock := client.lock("job")):
        await lock.release()
        with pytest.raises(UsageError, match="not reentrant"):
            await lock.acquire()
    assert not await lock.holders()


@pytest.mark.parametrize("blocks", [1, 2])
def test_block_that_ends_elsewhere_ends_only_an_unambiguous_acquisition(blocks: int) -> None:
    @modelled
    async def scenario(client: ModelClient, other: ModelClient) -> None:
        lock, stacks = client.lock("job", permits=2), [AsyncExitStack() for _ in range(blocks)]
        held = await asyncio.gather(*[each.enter_async_context(lock) for each in stacks])
        with pytest.raises(UsageError, match="2 open blocks" if blocks > 1 else "cannot fence"):
            await stacks[0].aclose()
        assert [each.is_held for each in held] == [blocks > 1] * blocks

    scenario()


@pytest.mark.parametrize("has_stack", [False, True])
def test_foreign_block_does_not_end_the_threads_own(has_stack: bool) -> None:
    """The garbage collector can close an abandoned generator in any thread."""

    def rows() -> Generator[blocking.Acquisition, None, None]:
        if has_stack:
            with ExitStack() as stack:
                yield stack.enter_context(lock)
        else:
            with lock as held:
                yield held

    with Store() as store, ThreadPoolExecutor(1) as pool:
        lock, generator = store.connect_blocking(lease=300).lock("job", permits=2), rows()
        theirs = pool.submit(next, generator).result()
        with lock as ours:
            with pytest.raises(UsageError, match="2 open blocks"):
                generator.close()
            ours.check()
            assert theirs.is_held == has_stack  # only a statement knows which block it has
        theirs.release()


@modelled
async def test_foreign_block_does_not_end_the_tasks_own(
    client: ModelClient, other: ModelClient
) -> None:
    async def rows() -> AsyncGenerator[unisono.Acquisition, None]:
        async with lock as held:
            yield held

    lock, generator = client.lock("job", permits=2), rows()
    theirs = await asyncio.ensure_future(anext(generator))
    async with lock as ours:
        with pytest.raises(UsageError, match="2 open blocks"):
            await generator.aclose()
        await ours.check()
        assert not theirs.is_held


# -- timeouts --------------------------------------------------------------------------------------


@pytest.mark.parametrize("timeout", [0, 1e-6, 0.5])
@pytest.mark.parametrize("terms", [{}, {"permits": 2}, {"shared": True}, {"value": "leader"}])
def test_free_lock_is_acquired_with_any_timeout(timeout: float, terms: dict[str, Any]) -> None:
    @modelled
    async def scenario(client: ModelClient, other: ModelClient) -> None:
        client.sending.stall(1)
        async with client.lock("job", timeout=timeout, **terms):
            pass
        client.sending.stall(1)
        assert await client.lock("job", **terms).acquire(timeout=timeout)

    scenario()


@pytest.mark.parametrize("timeout", [0, 1e-6, 0.5])
def test_ready_job_is_reserved_with_any_timeout(timeout: float) -> None:
    @modelled
    async def scenario(client: ModelClient, other: ModelClient) -> None:
        await (await other.open("jobs", Queue)).put("a")
        client.sending.stall(1)
        async with (await client.open("jobs", Queue)).reserve(timeout=timeout) as job:
            assert job.value == "a"

    scenario()


@modelled
async def test_timeout_limits_the_wait_for_a_holder(
    client: ModelClient, other: ModelClient
) -> None:
    await other.lock("job").acquire()
    began = now()
    with pytest.raises(Unavailable, match="it is not free"):
        await client.lock("job").acquire(timeout=0.5)
    assert now() - began == pytest.approx(0.5, abs=0.05)


@pytest.mark.parametrize(
    ("timeout", "deadline", "seconds"), [(0.1, None, 2), (3, None, 3), (0.1, 0.5, 0.5), (3, 1, 1)]
)
def test_unanswered_request_has_the_longer_timeout_within_a_deadline(
    timeout: float, deadline: float | None, seconds: float
) -> None:
    @modelled
    async def scenario(client: ModelClient, other: ModelClient) -> None:
        await client.ready()
        client._session.timeout, began = 2, now()
        client.sending.stall(LEASE)
        async with AsyncExitStack() as stack:
            if deadline:
                stack.enter_context(unisono.timeout(deadline))
            with pytest.raises(Unavailable, match="not acquired in time"):
                await client.lock("job").acquire(timeout=timeout)
        assert now() - began == pytest.approx(seconds, abs=0.05)

    scenario()


# -- stopping --------------------------------------------------------------------------------------

Wait = Callable[[ModelClient, asyncio.Event], Awaitable[object]]


async def enter_block(client: ModelClient, stop: asyncio.Event) -> None:
    with pytest.raises(Unavailable, match="`stop` event"):
        await AsyncExitStack().enter_async_context(client.lock("job", stop=stop))


async def reserve(client: ModelClient, stop: asyncio.Event) -> None:
    jobs = await client.open("jobs", Queue)
    with pytest.raises(Unavailable, match="`stop` event"):
        await AsyncExitStack().enter_async_context(jobs.reserve(stop=stop))


async def take(client: ModelClient, stop: asyncio.Event) -> object:
    jobs = await client.open("jobs", Queue)
    jobs._consumer.has_backlog = True  # so that it asks for a job first, even in an outage
    return await jobs.take(stop=stop)


async def watch_keys(client: ModelClient, stop: asyncio.Event) -> object:
    return [each async for each in (await client.open("keys", Dict)).watch(stop=stop)]


async def await_watch(client: ModelClient, stop: asyncio.Event) -> object:
    return [each async for each in await (await client.open("keys", Dict)).watch(stop=stop)]


async def watch_holders(client: ModelClient, stop: asyncio.Event) -> object:
    return [each async for each in client.lock("free").watch(stop=stop) if each]


WAITS: dict[str, Wait] = {
    "acquire": lambda client, stop: client.lock("job").acquire(stop=stop),
    "acquire with a timeout": lambda client, stop: client.lock("job").acquire(timeout=3, stop=stop),
    "block": enter_block,
    "barrier": lambda client, stop: client.barrier("start", 2).wait(stop=stop),
    "reserve": reserve,
    "take": take,
    "keys": watch_keys,
    "awaited keys": await_watch,
    "holders": watch_holders,
    "lease": lambda client, stop: client.lease.lost(stop=stop),
}


@pytest.mark.parametrize("is_stalled", [False, True])
@pytest.mark.parametrize("name", WAITS)
def test_stop_ends_a_wait_and_leaves_nothing_behind(name: str, is_stalled: bool) -> None:
    @modelled
    async def scenario(client: ModelClient, other: ModelClient) -> None:
        held, stop = await other.lock("job").acquire(), asyncio.Event()
        kept, began = await client.lock("kept").acquire(), now()
        client.sending.stall(2 if is_stalled else 0)
        asyncio.get_running_loop().call_later(1, stop.set)
        assert not await WAITS[name](client, stop)
        assert 1 <= now() - began < 1.11
        assert not await kept.lost(stop=stop)
        await held.release()
        await asyncio.sleep(2)
        await kept.check()
        assert [each.name for each in await other.admin.locks()] == ["kept"]
        with pytest.raises(Unavailable), unisono.timeout(1):
            await other.barrier("start", 2).wait()

    scenario()


@modelled
async def test_stopped_watch_loses_no_change(client: ModelClient, other: ModelClient) -> None:
    keys, stop = await client.open("keys", Dict), asyncio.Event()
    events = await keys.watch(stop=stop)
    await keys.update({"a": 1, "b": 2})
    async for _ in events:
        stop.set()
    assert [each.key for each in await events.poll()] == ["b"]


def test_blocking_watch_is_stopped_before_any_member_answers(tmp_path: Path) -> None:
    (stop := threading.Event()).set()
    with closing(blocking.connect(f"unix:{tmp_path}/none", timeout=1)) as cluster:
        assert not [*cluster.open("keys", blocking.Dict).watch(stop=stop)]


def test_blocking_candidate_withdraws_without_closing_its_connection() -> None:
    with Store() as store, ThreadPoolExecutor(1) as pool:
        cluster, stop = store.connect_blocking(lease=300), threading.Event()
        with cluster.lock("leader"):
            candidate = pool.submit(cluster.lock("leader").acquire, stop=stop)
            while not cluster.admin.locks()[0].waiters:
                with suppress(TimeoutError):
                    candidate.result(0.01)
            stop.set()
            assert candidate.result() is None
        assert isinstance(cluster.lock("leader").acquire(wait=False), blocking.Acquisition)


# -- blocks ----------------------------------------------------------------------------------------


def test_acquisition_is_a_fenced_block_that_releases_it() -> None:
    def fail_inside(held: Any) -> None:
        with held as same:
            with pytest.raises(UsageError, match="already in use"), held:
                pass
            assert same.is_held
            raise OSError("oops")

    def write_too_late(held: Any) -> None:
        with held:
            rival.admin.break_lock("job", force=True)
            items.set("key", 1)

    with Store() as store:
        cluster, rival = store.connect_blocking(lease=300), store.connect_blocking(lease=300)
        items, lock = cluster.open("items", blocking.Dict), cluster.lock("job")
        first = lock.acquire(wait=False)
        with pytest.raises(OSError, match="oops"):
            fail_inside(first)
        with pytest.raises(LeaseLost, match="released"):
            fail_inside(first)
        with pytest.raises(LeaseLost):
            write_too_late(lock.acquire(wait=False))
        assert items.get("key") is None


@modelled
async def test_block_of_an_acquisition_is_cancelled_when_it_is_lost(
    client: ModelClient, other: ModelClient
) -> None:
    held = await asyncio.create_task(client.lock("job", ttl=1).acquire())
    assert held is not None
    with pytest.raises(LeaseLost, match="ttl"):
        async with held:
            await asyncio.sleep(LEASE)
    assert await other.lock("job").acquire(timeout=1)
