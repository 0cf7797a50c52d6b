"""The rows of the benchmark. Each task awaits its own call, as a request handler does."""

import asyncio
import statistics
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from functools import partial
from itertools import count
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

TASKS: Final = 100
RECORDS: Final = 100_000
RECORDS_PER_UPDATE: Final = 500
ACCOUNTS: Final = 100
QUEUEING_SECONDS: Final = 0.02
QUEUEING_SECONDS_PER_WAITER: Final = 0.001
_lock_numbers: Final = count()


class Store(Protocol):
    """What the workloads need from a product."""

    def set(self, key: str, value: Any) -> Awaitable[object]:
        """Store a value."""

    def update(self, items: dict[str, Any]) -> Awaitable[object]:
        """Store many values."""

    def read(self, key: str) -> Awaitable[object]:
        """Return the latest value of a key."""

    def increment(self) -> Awaitable[int]:
        """Add one to a counter and return the result."""

    def transfer(self, source: str, target: str, amount: int) -> Awaitable[object]:
        """Move an amount between two accounts atomically."""

    def run_job(self, job: int) -> Awaitable[None]:
        """Queue a job, reserve one and acknowledge it."""

    def lock(self, name: str) -> AbstractAsyncContextManager[object]:
        """Hold a lock for the duration of a block."""


Call: TypeAlias = Callable[[Store, int], Awaitable[object]]
Sample: TypeAlias = tuple[float, int]
"""A figure in the row's unit, and the number of operations that it is based on."""


class Row(NamedTuple):
    """A workload."""

    name: str
    unit: str
    measure: Callable[[Store, float], Awaitable[Sample]]
    relative_to: str = ""
    """The row that should cost about the same."""
    is_repeated: bool = True


def record(n: int) -> dict[str, Any]:
    """Return a web session of about 122 bytes as JSON."""
    cart = [{"sku": f"A-{n}", "count": 2}, {"sku": "B-2", "count": 1}]
    return {"user": n, "roles": ["buyer", "beta"], "cart": cart, "seen": 1.7e9 + n}


async def rate(call: Call, store: Store, seconds: float) -> Sample:
    """Return the calls per second that `TASKS` concurrent tasks complete."""
    done, start = 0, time.perf_counter()

    async def loop() -> None:
        nonlocal done
        while time.perf_counter() < start + seconds:
            done += 1
            await call(store, done)

    await asyncio.gather(*(loop() for _ in range(TASKS)))
    return done / (time.perf_counter() - start), done


async def latency(call: Call, store: Store, seconds: float) -> Sample:
    """Return the median duration of a call in microseconds, with no other call in flight."""
    times: list[float] = []
    end = time.perf_counter() + seconds
    while (start := time.perf_counter()) < end:
        await call(store, len(times))
        times.append(time.perf_counter() - start)
    return statistics.median(times) * 1e6, len(times)


async def lock_and_unlock(store: Store, _n: int) -> None:
    async with store.lock("report"):
        pass


async def hand_over(waiters: int, store: Store, seconds: float) -> Sample:
    """Return the mean time from one holder of a contended lock to the next, in microseconds."""
    elapsed, total = 0.0, 0
    end = time.perf_counter() + seconds
    while not total or time.perf_counter() < end:
        duration, served = await _serve_queue(store, waiters, seconds)
        elapsed, total = elapsed + duration, total + served
    return elapsed / total * 1e6, total


async def _serve_queue(store: Store, waiters: int, seconds: float) -> tuple[float, int]:
    """Queue waiters behind a holder, and return the time and the number of the hand-overs.

    Raises:
        AssertionError: If the lock admits two holders. Some client libraries run the block of a
            lock that they failed to acquire, which would look very fast.
    """
    name, holders = f"queue-{next(_lock_numbers)}", 1
    served: list[float] = []

    async def wait() -> None:
        nonlocal holders
        async with store.lock(name):
            assert not holders, "the lock does not exclude"
            holders += 1
            served.append(time.perf_counter())
            try:
                await asyncio.sleep(0)
            finally:
                holders -= 1

    async with store.lock(name):
        tasks = [asyncio.create_task(wait()) for _ in range(waiters)]
        await asyncio.sleep(QUEUEING_SECONDS + waiters * QUEUEING_SECONDS_PER_WAITER)
        await store.read("k")
        holders, start = 0, time.perf_counter()
    await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    await asyncio.wait(tasks, timeout=seconds)
    result = (served[-1] - start, len(served)) if served else (0, 0)
    await _cancel(tasks)
    return result


async def _cancel(tasks: Iterable["asyncio.Task[None]"]) -> None:
    """Cancel tasks and wait for them. Raises the error of any that has failed."""
    pending = {*tasks}
    while pending:  # a library may absorb a cancellation that coincides with a response
        for task in pending:
            task.cancel()
        done, pending = await asyncio.wait(pending, timeout=1)
        for task in done:
            if not task.cancelled():
                task.result()


async def hand_over_beside(held: int, store: Store, seconds: float) -> Sample:
    """Measure `hand_over` with ten waiters while `held` other locks are held."""
    prefix = next(_lock_numbers)

    async def hold(n: int, acquired: asyncio.Barrier, release: asyncio.Event) -> None:
        async with store.lock(f"held-{prefix}-{n}"):
            await acquired.wait()
            await release.wait()

    async def take_some(start: int, stack: AsyncExitStack) -> None:
        """Acquire some locks. All of them at once would block the event loop for too long."""
        acquired, release = asyncio.Barrier(TASKS + 1), asyncio.Event()
        tasks = await stack.enter_async_context(asyncio.TaskGroup())
        stack.callback(release.set)
        for n in range(start, start + TASKS):
            tasks.create_task(hold(n, acquired, release))
        await acquired.wait()

    async with AsyncExitStack() as stack:
        for start in range(0, held, TASKS):
            await take_some(start, stack)
        return await hand_over(10, store, seconds)


async def fill(store: Store, _seconds: float) -> Sample:
    """Store `RECORDS` records. The caller measures the memory."""
    for start in range(0, RECORDS, RECORDS_PER_UPDATE):
        await store.update({f"s{n}": record(n) for n in range(start, start + RECORDS_PER_UPDATE)})
    return 0, RECORDS


def _rate(name: str, call: Call) -> Row:
    return Row(name, "/s", partial(rate, call))


def _latency(name: str, call: Call) -> Row:
    return Row(name, "µs", partial(latency, call))


MEMORY: Final = Row("memory per record", "B", fill, is_repeated=False)
HAND_OVER: Final = Row("lock hand-over, 10 waiters", "µs", partial(hand_over, 10))
TRANSFER: Final = Row(
    "transfer", "/s", partial(rate, lambda store, n: store.transfer(str(n % ACCOUNTS), "7", 1))
)
"""A contended transaction."""
JOB: Final = _rate("queue job", lambda store, n: store.run_job(n))
PUBLISHED_ROWS: Final = (
    _latency("one write", lambda store, _: store.set("k", "x" * 100)),
    _latency("linearizable read", lambda store, _: store.read("k")),
    _latency("lock and unlock", lock_and_unlock),
    _rate("set a string", lambda store, n: store.set(str(n % 1000), "x" * 100)),
    JOB,
)
ROWS: Final = (
    *PUBLISHED_ROWS,
    _rate("set a nested record", lambda store, n: store.set(str(n % 1000), record(n))),
    _rate("set 10 kB of bytes", lambda store, n: store.set(str(n % 100), bytes(10_000))),
    _rate("counter", lambda store, _: store.increment()),
    TRANSFER,
    MEMORY,
    HAND_OVER,
    Row("lock hand-over, 1,000 waiters", "µs", partial(hand_over, 1000), HAND_OVER.name),
    Row(
        "lock hand-over, 10,000 held locks",
        "µs",
        partial(hand_over_beside, 10_000),
        HAND_OVER.name,
        is_repeated=False,
    ),
)
