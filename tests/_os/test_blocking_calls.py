"""Tests for the thread pool that runs blocking calls."""

import asyncio
import threading
from unittest.mock import patch

import pytest

from unisono._os.blocking_calls import BlockingCalls, TooManyCalls


async def test_run_returns_result_or_raises() -> None:
    calls = BlockingCalls("test", 2)
    assert await calls.run(divmod, 7, 2) == (3, 1)
    with pytest.raises(ZeroDivisionError):
        await calls.run(divmod, 7, 0)
    assert await asyncio.gather(*(calls.run(abs, -n) for n in range(100))) == list(range(100))
    calls.close()


async def test_call_that_found_no_thread_does_not_run_later() -> None:
    calls = BlockingCalls("test", 1)
    executed: list[str] = []
    with patch.object(threading.Thread, "start", side_effect=RuntimeError("no more threads")):
        with pytest.raises(TooManyCalls, match="no more threads"):
            await calls.run(executed.append, "failed")
    await calls.run(executed.append, "next")
    calls.close()
    assert executed == ["next"]


async def test_hung_call_does_not_block_others_and_queue_is_bounded() -> None:
    calls = BlockingCalls("test", 2, waiting_max=1)
    started, release = threading.Semaphore(0), threading.Event()

    def hang() -> bool:
        started.release()
        return release.wait()

    async def hanging() -> "asyncio.Task[bool]":
        task = asyncio.create_task(calls.run(hang))
        while not started.acquire(blocking=False):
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
