"""Typed objects and the awaitables of commands, on a member and on clients."""

import asyncio
import re
from ast import PyCF_ALLOW_TOP_LEVEL_AWAIT
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest

import unisono
from tests.store.support.real_members import Members, members
from unisono import Counter, Dict, Queue, Set, UsageError, blocking
from unisono.testing import Store

PAGE = Path(__file__).resolve().parents[3] / "docs" / "how-to" / "share-objects.md"


class Size(Enum):
    SMALL = 1


@dataclass
class Job:
    id: UUID
    size: Size = Size.SMALL


class Jobs(Queue[Job]):
    pass


Prices = Dict[UUID, tuple[Decimal, datetime]]
JOB = Job(UUID(int=1))


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Members]:
    async with members(tmp_path) as started:
        yield started


async def test_types_are_local_to_each_process(cluster: Members) -> None:
    async with unisono.connect(cluster.url) as client:
        typed = await client.open("jobs", Dict[UUID, Job])
        untyped = await cluster.nodes[0].open("jobs", Dict)
        with pytest.raises(UsageError, match="not a valid Job"):
            await typed.update({UUID(int=2): JOB, UUID(int=3): "bad"})
        await typed.set(JOB.id, JOB)
        assert await typed.get_many([JOB.id, UUID(int=2)]) == {JOB.id: JOB}
        assert {key: value async for key, value in untyped.items()} == {
            JOB.id: {"id": JOB.id, "size": 1}
        }

        sizes = await client.open("sizes", Set[Size])
        assert await sizes.add(Size.SMALL)
        with pytest.raises(UsageError, match="not a valid Size"):
            await sizes.add("small")
        assert [each async for each in sizes.members()] == [Size.SMALL]
        assert await sizes.contains(Size.SMALL)

        subclass = await client.open("subclass", Jobs)
        await subclass.put(JOB)
        async with subclass.reserve() as job:
            assert job.value == JOB


async def test_rich_scalars_reach_other_clients_and_mirrors(cluster: Members) -> None:
    charge = Decimal("1.10"), datetime(2026, 1, 2, tzinfo=UTC)
    async with unisono.connect(cluster.url) as client:
        await (await client.open("prices", Prices)).set(JOB.id, charge)
    prices = await cluster.nodes[0].open("prices", Prices)
    async with await prices.mirror() as mirror:
        assert await prices.get(JOB.id) == mirror[JOB.id] == charge
        assert str(mirror[JOB.id][0]) == "1.10"


async def test_commands_work_with_tasks_and_threads(cluster: Members) -> None:
    loop = asyncio.get_running_loop()
    counter = await cluster.nodes[0].open("counter", Counter)
    _ = counter.add()
    assert await asyncio.create_task(counter.add()) == 2
    async with asyncio.TaskGroup() as group:
        task = group.create_task(counter.add())
    assert (task.result(), *await asyncio.gather(counter.add(), counter.add())) == (3, 4, 5)
    with pytest.raises(UsageError, match="must be an int"):
        await asyncio.create_task(counter.add("1"))

    jobs = await cluster.nodes[0].open("jobs", Queue[Job])
    _ = jobs.put(JOB)
    assert await asyncio.create_task(jobs.count()) == 1

    cancelled = asyncio.create_task(counter.add())
    cancelled.cancel()
    with pytest.raises(asyncio.CancelledError):
        await cancelled

    def in_thread() -> list[int]:
        _ = counter.add()
        first = asyncio.run_coroutine_threadsafe(counter.add(), loop).result()
        return [first, asyncio.run(counter.add())]

    assert await asyncio.to_thread(in_thread) == [8, 9]


async def test_blocking_handles_wait_and_return_typed_values(cluster: Members) -> None:
    def work() -> None:
        with blocking.connect(cluster.url) as client:
            jobs = client.open("jobs", blocking.Queue[Job])
            jobs.put(JOB, backoff=0)
            with pytest.raises(ZeroDivisionError), jobs.reserve():
                raise ZeroDivisionError
            with jobs.reserve() as job:
                assert job.value == JOB

    await asyncio.to_thread(work)


@pytest.mark.long
async def test_how_to_samples_run(cluster: Members, tmp_path: Path) -> None:
    section = PAGE.read_text().partition("## Store typed values")[2]
    *samples, threaded = re.findall(r"```python\n(.*?)```", section, re.DOTALL)
    names: dict[str, Any] = {"cluster": cluster.nodes[0], "__name__": __name__}
    for sample in samples:
        code = compile(sample, PAGE, "exec", flags=PyCF_ALLOW_TOP_LEVEL_AWAIT)
        if running := eval(code, names):  # noqa: S307  # trusted input
            await running

    def work() -> None:
        with blocking.embedded("samples", data_dir=tmp_path / "samples") as client:
            exec(threaded, names | {"cluster": client})  # noqa: S102  # trusted input

    await asyncio.to_thread(work)


@pytest.fixture
def client() -> Iterator[blocking.Cluster]:
    with Store() as store:
        yield store.connect_blocking()


def test_errors_about_stored_values_name_the_object_and_the_key(client: blocking.Cluster) -> None:
    flags = client.open("flags", blocking.Dict[Any, bool])
    client.open("flags", blocking.Dict).update({"good": True, ("bad", 7): "true"})
    client.open("seen", blocking.Set).add(("bad", 7))
    bad = "bad", 7
    with flags.mirror() as mirror:
        reads: list[Callable[[], object]] = [
            lambda: flags.get(bad),
            lambda: flags.entry(bad),
            lambda: flags.get_many(["good", bad]),
            lambda: [*flags.items()],
            lambda: [*flags.entries()],
            lambda: flags.pop(bad),
            lambda: flags.increment(bad),
            flags.watch(after=0).poll,
            lambda: mirror[bad],
            mirror.copy,
            lambda: [*client.open("flags", blocking.Dict[str, Any]).items()],
            lambda: [*client.open("seen", blocking.Set[str]).members()],
        ]
        for read in reads:
            with pytest.raises(UsageError, match=r"\('bad', 7\).*(Dict 'flags'|Set 'seen')"):
                read()
