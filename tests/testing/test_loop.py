"""Tests for the virtual-time event loop."""

import asyncio
import socket
import threading
from collections.abc import Callable, Coroutine, Iterator

import pytest

from unisono import UsageError
from unisono._base.ids import SECOND
from unisono.testing.loop import Deadlock, VirtualLoop
from unisono.testing.simulator.scheduler import Scheduler


@pytest.fixture
def scheduler() -> Scheduler:
    return Scheduler()


@pytest.fixture
def loop(scheduler: Scheduler) -> Iterator[VirtualLoop]:
    loop = VirtualLoop(scheduler)
    loop.end_ns = 20_000 * SECOND
    yield loop
    loop.close()


def test_sleeping_tasks_wake_at_their_deadlines(loop: VirtualLoop) -> None:
    woken: list[tuple[float, int]] = []

    async def sleeper(seconds: int) -> None:
        await asyncio.sleep(seconds)
        woken.append((loop.time(), seconds))

    async def main() -> None:
        await asyncio.gather(*(sleeper(seconds) for seconds in (30, 1, 10_000, 2)))

    loop.run_until_complete(main())
    assert woken == [(seconds, seconds) for seconds in (1, 2, 30, 10_000)]


def test_timer_set_by_a_simulated_event_is_on_time(loop: VirtualLoop, scheduler: Scheduler) -> None:
    fired: list[float] = []
    scheduler.after(SECOND // 4, loop.call_later, 0.25, lambda: fired.append(loop.time()))
    loop.run_until_complete(asyncio.sleep(5))
    assert fired == [0.5]


def test_woken_task_runs_before_time_advances(loop: VirtualLoop, scheduler: Scheduler) -> None:
    seen: list[int] = []

    async def main() -> None:
        future: asyncio.Future[None] = loop.create_future()
        scheduler.at(5 * SECOND, future.set_result, None)
        scheduler.at(6 * SECOND, seen.append, 6)
        await asyncio.wait_for(future, 100)
        assert scheduler.now == 5 * SECOND
        assert not seen
        await asyncio.sleep(2)
        assert seen == [6]

    loop.run_until_complete(main())


def test_busy_loop_advances_time(loop: VirtualLoop, scheduler: Scheduler) -> None:
    done: list[int] = []
    scheduler.at(SECOND // 10, done.append, 1)

    async def main() -> None:
        while not done:
            await asyncio.sleep(0)

    loop.run_until_complete(main())


def test_sets_of_tasks_iterate_in_creation_order(loop: VirtualLoop) -> None:
    async def nothing() -> None:
        pass

    async def main() -> None:
        tasks = [asyncio.create_task(nothing()) for _ in range(5)]
        futures = [loop.create_future() for _ in range(5)]
        assert list({*tasks}) == tasks
        assert list({*futures}) == futures
        await asyncio.gather(*tasks)

    loop.run_until_complete(main())


def test_to_thread_runs_inline(loop: VirtualLoop) -> None:
    async def main() -> None:
        assert await asyncio.to_thread(threading.current_thread) is threading.main_thread()
        with pytest.raises(ZeroDivisionError):
            await asyncio.to_thread(lambda: 1 // 0)

    loop.run_until_complete(main())


def test_real_sockets_are_rejected(loop: VirtualLoop) -> None:
    one, other = socket.socketpair()
    with one, other, pytest.raises(UsageError, match="real sockets"):
        loop.add_reader(one, lambda: None)


async def forever() -> None:
    await asyncio.get_running_loop().create_future()


async def for_long() -> None:
    await asyncio.sleep(30_000)


@pytest.mark.parametrize("main", [forever, for_long])
def test_endless_wait_raises_deadlock(
    loop: VirtualLoop, main: Callable[[], Coroutine[None, None, None]]
) -> None:
    task = loop.create_task(main())
    with pytest.raises(Deadlock):
        loop.run_until_complete(task)
    loop.is_stopped = True
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        loop.run_until_complete(task)
