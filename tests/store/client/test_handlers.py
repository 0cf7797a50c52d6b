"""`consume` refuses a handler that it cannot run, and no job ends a consumer."""

import asyncio
import signal
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from threading import Event
from typing import Annotated, Any

import msgspec
import pytest

import unisono
from unisono import Job, UsageError, blocking


async def coroutine(_job: object) -> None:
    pass


def plain(job: object) -> None:
    print(job)


def generator(_job: object) -> Iterator[None]:
    yield


async def asynchronous_generator(_job: object) -> AsyncIterator[None]:
    yield


NEVER_RUN: list[Any] = [None, generator, partial(generator), asynchronous_generator, lambda: None]


async def test_asyncio_refuses_a_handler_before_the_first_job(tmp_path: Path) -> None:
    async with unisono.embedded("queue", data_dir=tmp_path) as cluster:
        jobs = await cluster.open("refused", unisono.Queue[int])
        await jobs.put(1)
        for handler in [*NEVER_RUN, plain]:
            with pytest.raises(UsageError, match="handler"):
                await jobs.consume(handler)
        assert [job.error async for job in jobs.waiting()] == [None]


def test_blocking_refuses_a_handler_before_the_first_job(tmp_path: Path) -> None:
    with blocking.embedded("queue", data_dir=tmp_path) as cluster:
        jobs = cluster.open("refused too", blocking.Queue[int])
        jobs.put(1)
        for handler in [*NEVER_RUN, coroutine]:
            with pytest.raises(UsageError, match="handler"):
                jobs.consume(handler)
        assert [job.error for job in jobs.waiting()] == [None]


async def test_no_job_ends_an_asyncio_consumer_but_its_cancellation_does(tmp_path: Path) -> None:
    has_reached_the_last, failing = asyncio.Event(), ["task group", "subtask", "group", "exit"]

    async def handle(kind: str) -> None:
        if kind == "subtask":
            (subtask := asyncio.create_task(asyncio.sleep(60))).cancel()
            await subtask
        elif kind == "task group":
            async with asyncio.TaskGroup() as group:
                group.create_task(asyncio.to_thread(int, "x"))
        elif kind == "group":
            raise BaseExceptionGroup("subtasks", [asyncio.CancelledError()])
        elif kind == "exit":
            sys.exit(2)
        has_reached_the_last.set()
        await asyncio.Event().wait()

    def dispatch(job: Job[str]) -> Any:
        return None if job.value == "nothing to await" else handle(job.value)

    async with unisono.embedded("queue", data_dir=tmp_path) as cluster:
        jobs = await cluster.open("survived", unisono.Queue[str])
        for kind in (*failing, "nothing to await", "last"):
            await jobs.put(kind, attempts=1)
        consumer = asyncio.create_task(jobs.consume(dispatch))
        await has_reached_the_last.wait()
        assert [job.value async for job in jobs.failed()] == failing
        assert await jobs.count() == 1
        consumer.cancel()
        with pytest.raises(asyncio.CancelledError):
            await consumer


@pytest.mark.xfail(
    sys.version_info < (3, 13),
    strict=True,
    raises=AssertionError,
    reason="the failed TaskGroup stays counted as a cancellation of the consumer's task",
)
async def test_job_that_survives_a_task_group_cannot_end_its_consumer(tmp_path: Path) -> None:
    stop = Event()

    async def handle(_job: Job[str]) -> None:
        with suppress(ExceptionGroup):
            async with asyncio.TaskGroup() as group:
                group.create_task(asyncio.to_thread(int, "x"))
        stop.set()
        (subtask := asyncio.create_task(asyncio.sleep(60))).cancel()
        await subtask

    async with unisono.embedded("queue", data_dir=tmp_path) as cluster:
        jobs = await cluster.open("survived", unisono.Queue[str])
        await jobs.put("both", attempts=1)
        await asyncio.wait([consumer := asyncio.create_task(jobs.consume(handle, stop=stop))])
        assert not consumer.cancelled()


@contextmanager
def exit_on_signal() -> Iterator[None]:
    def on_signal(number: int, _frame: object) -> None:
        signal.signal(number, signal.SIG_IGN)
        sys.exit("signalled")

    previous = signal.signal(signal.SIGUSR1, on_signal)
    try:
        yield
    finally:
        signal.signal(signal.SIGUSR1, previous)


def test_only_a_signal_handler_can_exit_a_blocking_consumer(tmp_path: Path) -> None:
    actions: list[Any] = [
        sys.exit,
        lambda: generator(0),
        partial(signal.raise_signal, signal.SIGUSR1),
    ]
    with blocking.embedded("queue", data_dir=tmp_path) as cluster, exit_on_signal():
        jobs = cluster.open("exits", blocking.Queue[int])
        for number in range(3):
            jobs.put(number, attempts=1)
        with pytest.raises(SystemExit, match="signalled"):
            jobs.consume(lambda job: actions[job.value](), stop=Event())
        assert [job.error for job in jobs.failed()][:2] == [
            "RuntimeError: the handler raised SystemExit",
            "UsageError: the handler returned a generator instead of running it",
        ]


def test_increment_refuses_a_type_with_constraints(tmp_path: Path) -> None:
    with blocking.embedded("queue", data_dir=tmp_path) as cluster:
        stock = cluster.open("stock", blocking.Dict[str, Annotated[int, msgspec.Meta(ge=0)]])
        with pytest.raises(UsageError, match="constraints"):
            stock.increment("apples", -1)
        assert stock.get("apples") is None
