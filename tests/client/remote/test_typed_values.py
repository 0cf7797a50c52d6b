"""Typed objects and the awaitables of commands, on a member and on clients."""

import asyncio
import re
from ast import PyCF_ALLOW_TOP_LEVEL_AWAIT
from collections.abc import AsyncIterator
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest

import unisono
from tests.client.remote.lab import Members, members
from unisono import UsageError, blocking
from unisono.replicated import Counter, Dict, Queue, Replicated, Set, command

PAGE = Path(__file__).resolve().parents[3] / "docs" / "how-to" / "typed-values.md"


class Size(Enum):
    SMALL = 1


@dataclass
class Job:
    id: UUID
    size: Size = Size.SMALL


class Jobs(Queue[Job]):
    pass


class Ledger(Replicated):
    def __init__(self) -> None:
        self.prices: dict[UUID, tuple[Decimal, datetime]] = {}

    @command
    def charge(self, price: Decimal, job: "Job") -> tuple[Decimal, datetime]:
        self.prices[job.id] = price * job.size.value, datetime.fromtimestamp(self.now, UTC)
        return self.prices[job.id]

    def charge_nothing(self, job):
        return self.charge(Decimal(0), job)


JOB = Job(UUID(int=1))


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Members]:
    async with members(tmp_path) as started:
        yield started


async def test_types_are_local_to_each_process(cluster: Members) -> None:
    async with unisono.client(*cluster.addresses) as client:
        typed = await client.replicated("jobs", Dict[UUID, Job])
        untyped = await cluster.nodes[0].replicated("jobs", Dict)
        with pytest.raises(UsageError, match="not a valid Job"):
            await typed.update({UUID(int=2): JOB, UUID(int=3): "bad"})
        await typed.set(JOB.id, JOB)
        assert dict(typed.items()) == {JOB.id: JOB}
        assert dict((await untyped.latest()).items()) == {JOB.id: {"id": JOB.id, "size": 1}}

        sizes = await client.replicated("sizes", Set[Size])
        assert await sizes.add(Size.SMALL)
        with pytest.raises(UsageError, match="not a valid Size"):
            await sizes.add("small")
        assert ([*sizes], Size.SMALL in sizes, "small" in sizes) == ([Size.SMALL], True, False)

        subclass = await client.replicated("subclass", Jobs)
        await subclass.put(JOB)
        assert await subclass.get() == JOB


async def test_queue_keeps_items_that_were_not_processed(cluster: Members) -> None:
    async with unisono.client(*cluster.addresses) as client:
        jobs = await client.replicated("jobs", Queue[Job])
        untyped = await cluster.nodes[0].replicated("jobs", Queue)
        changes = jobs.changes()
        await jobs.put(JOB)
        assert (await anext(changes)).arguments == (JOB,)
        with pytest.raises(ZeroDivisionError):
            async with jobs.reserved():
                raise ZeroDivisionError
        async with jobs.reserved() as job:
            assert job == JOB

        await asyncio.gather(untyped.put("not a job"), untyped.put(None))
        for consume in (jobs.get, lambda: jobs.take(2)):
            with pytest.raises(UsageError, match="not a valid Job"):
                await consume()
        await jobs.latest()
        assert [await untyped.get(), await untyped.get()] == ["not a job", None]
        assert Queue._measure(vars(await untyped.latest())) == 0


@pytest.mark.parametrize("fault", ["quota", "exit", "cancellation"])
async def test_take_loses_no_items(cluster: Members, fault: str) -> None:
    node, items = cluster.nodes[0], [{"id": JOB.id}, "not a job", "x" * 2**19, "y" * 2**19]
    untyped = await node.replicated("jobs", Queue)
    async with unisono.client(*cluster.addresses) as client:
        jobs = await client.replicated("jobs", Queue[Job])
        await asyncio.gather(*map(untyped.put, items))
        if fault == "quota":  # the queue remains above it without the two items
            await node.store.set_quota(2**20)
        if fault == "exit":  # the consumer gets no further than its first command
            await jobs._take(2, 1)
        else:
            task = asyncio.create_task(jobs.take(2))
            await asyncio.sleep(0)
            if fault == "cancellation":
                task.cancel()
            with pytest.raises(UsageError if fault == "quota" else asyncio.CancelledError):
                await task
            assert len(await jobs.latest()) == len(items)
    await untyped.until(lambda: len(untyped) == len(items))
    assert await untyped.take(9) == items
    assert Queue._measure(vars(await untyped.latest())) == 0


async def test_user_class_takes_records_and_stores_rich_scalars(cluster: Members) -> None:
    async with unisono.client(*cluster.addresses) as client:
        ledger = await client.replicated("ledger", Ledger)
        with pytest.raises(UsageError, match="not a valid Job"):
            await ledger.charge(Decimal(1), "bad")
        charged = await ledger.charge(Decimal("1.10"), job=JOB)
        assert str(charged[0]) == "1.10"
        late = await cluster.nodes[0].replicated("ledger", Ledger)
        assert late.prices == {JOB.id: charged}


async def test_commands_work_with_tasks_and_threads(cluster: Members) -> None:
    loop = asyncio.get_running_loop()
    counter = await cluster.nodes[0].replicated("counter", Counter)
    _ = counter.add()
    assert await asyncio.create_task(counter.add()) == 2
    async with asyncio.TaskGroup() as group:
        task = group.create_task(counter.add())
    assert (task.result(), *await asyncio.gather(counter.add(), counter.add())) == (3, 4, 5)
    with pytest.raises(UsageError, match="must be an int"):
        await asyncio.create_task(counter.add("1"))

    jobs = await cluster.nodes[0].replicated("jobs", Queue[Job])
    _ = jobs.put(JOB)
    assert await asyncio.create_task(jobs.take(2)) == [JOB]

    cancelled = asyncio.create_task(counter.add())
    cancelled.cancel()
    with pytest.raises(asyncio.CancelledError):
        await cancelled

    def in_thread() -> list[int]:
        _ = counter.add()
        first = asyncio.run_coroutine_threadsafe(counter.add(), loop).result()
        return [first, asyncio.run(counter.add())]

    assert await asyncio.to_thread(in_thread) == [8, 9]


async def test_blocking_proxies_wait_and_return_typed_values(cluster: Members) -> None:
    def work() -> None:
        with blocking.client(*cluster.addresses) as client:
            jobs = client.replicated("jobs", Queue[Job])
            jobs.put(JOB)
            with pytest.raises(ZeroDivisionError), jobs.reserved():
                raise ZeroDivisionError
            assert jobs.take() == [JOB]

            ledger = client.replicated("ledger", Ledger)
            assert ledger.charge_nothing(JOB)[0] == 0
            charged = blocking.call(ledger, Ledger.charge, Decimal(2), job=JOB)
            prices = blocking.read(ledger, lambda local: local.prices)
            assert (type(prices), prices) == (dict, {JOB.id: charged})

    await asyncio.to_thread(work)


async def test_how_to_samples_run(cluster: Members) -> None:
    *samples, threaded = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)
    names: dict[str, Any] = {"node": cluster.nodes[0], "__name__": __name__}
    for sample in samples:
        code = compile(sample, PAGE, "exec", flags=PyCF_ALLOW_TOP_LEVEL_AWAIT)
        if running := eval(code, names):  # noqa: S307  # trusted input
            await running

    def work() -> None:
        with blocking.client(*cluster.addresses) as client:
            exec(threaded, names | {"node": client})  # noqa: S102  # trusted input

    await asyncio.to_thread(work)
