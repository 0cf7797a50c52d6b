"""Calls in threads: they come back, or cost a thread and nothing else."""

import asyncio
import threading

import pytest

from unisono._runtime.blocking_calls import BlockingCalls, TooManyCalls


async def test_call_when_made_then_its_result_or_its_error() -> None:
    calls = BlockingCalls("test", 2)
    assert await calls.run(divmod, 7, 2) == (3, 1)
    with pytest.raises(ZeroDivisionError):
        await calls.run(divmod, 7, 0)
    assert await asyncio.gather(*(calls.run(abs, -n) for n in range(100))) == list(range(100))
    calls.close()


async def test_call_when_it_hangs_then_others_go_on_and_too_many_are_refused() -> None:
    calls = BlockingCalls("test", 2, waiting_max=1)
    begun, release = threading.Semaphore(0), threading.Event()

    def hang() -> bool:
        begun.release()
        return release.wait()

    async def hanging() -> "asyncio.Task[bool]":
        task = asyncio.create_task(calls.run(hang))
        while not begun.acquire(blocking=False):
            await asyncio.sleep(0.001)
        return task

    first = await hanging()
    assert await calls.run(abs, -1) == 1
    second = await hanging()
    waiting = asyncio.create_task(calls.run(abs, -2))
    await asyncio.sleep(0)
    with pytest.raises(TooManyCalls):
        await calls.run(abs, -3)
    release.set()
    assert await waiting == 2
    assert await asyncio.gather(first, second) == [True, True]
    calls.close()
