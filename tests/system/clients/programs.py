"""What every client promises: `python programs.py NAME store|ais|group ADDRESS [OPTION]`.

Each program sends numbers to itself through a mailbox: a job queue, a message queue or a group.
"""

# ruff: noqa: E402  # gevent may patch before Unisono is imported
import sys

PROGRAM, CLIENT, ADDRESS, OPTION = (*sys.argv[1:], "")[:4]


def patch_if(when: str) -> None:
    if when == OPTION:
        __import__("gevent.monkey").monkey.patch_all()


patch_if("before-import")

import asyncio
import faulthandler
import logging
import os
import signal
import threading
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

import unisono
from unisono import ais, blocking

PACKAGE = str(Path(unisono.__file__).parent)
SECONDS_MAX = 40
END = -1
CROWD = 140
"""More callers than fit in the request window of AIS."""


class Mailbox(NamedTuple):
    put: Callable[[int], Any]
    take: Callable[[], Any]
    close: Callable[[], Any]

    def drain(self) -> list[int]:
        """Return all that has been put, and not yet taken."""
        self.put(END)
        return [*iter(self.take, END)]


@contextmanager
def open_mailbox() -> Iterator[Mailbox]:
    if CLIENT == "store":
        with blocking.connect(ADDRESS, timeout=SECONDS_MAX) as cluster:
            jobs = cluster.open("box", blocking.Queue[int])

            def take_job() -> int:
                with jobs.reserve() as job:
                    return job.value

            yield Mailbox(jobs.put, take_job, cluster.close)
    elif CLIENT == "ais":
        with ais.blocking.connect(ADDRESS, reconnect=False) as session:
            (queue := session.queue("box")).open()
            yield Mailbox(
                lambda number: session.send("box", b"%d" % number),
                lambda: int(queue.get().data),
                session.close,
            )
    else:
        with blocking.connect(ADDRESS) as cluster, cluster.group("box") as group:
            group.next()
            yield Mailbox(
                lambda number: group.send(b"%d" % number),
                lambda: int(bytes(group.next().data)),
                cluster.close,
            )


@asynccontextmanager
async def open_async_mailbox() -> AsyncIterator[Mailbox]:
    if CLIENT == "store":
        async with unisono.connect(ADDRESS, timeout=SECONDS_MAX) as cluster:
            jobs = await cluster.open("box", unisono.Queue[int])

            async def take_job() -> int:
                (job,) = await jobs.take()  # it stays reserved
                return job.value

            yield Mailbox(jobs.put, take_job, cluster.close)
    elif CLIENT == "ais":
        async with ais.connect(ADDRESS, reconnect=False) as session:
            await (queue := session.queue("box")).open()

            async def take_message() -> int:
                return int((await queue.get()).data)

            yield Mailbox(lambda n: session.send("box", b"%d" % n), take_message, session.close)
    else:
        async with unisono.connect(ADDRESS) as cluster, cluster.group("box") as group:

            async def take_event() -> int:
                return int(bytes((await group.next()).data))

            await group.next()
            yield Mailbox(lambda number: group.send(b"%d" % number), take_event, cluster.close)


def check_senders(received: list[int], senders: int, each: int) -> None:
    """Check that each sender's numbers have arrived once, and in order."""
    assert sorted(received, key=lambda number: number // each) == [*range(senders * each)], received


# -- threads, greenlets and forks ------------------------------------------------------------------


def threads(box: Mailbox) -> None:
    """One thread waits throughout, and so often reads for the others."""
    with ThreadPoolExecutor(5) as pool:
        taking = pool.submit(lambda: [box.take() for _ in range(40)])
        [*pool.map(lambda first: [box.put(first + n) for n in range(10)], range(0, 40, 10))]
        check_senders(taking.result(), 4, 10)
        waiting = pool.submit(box.take)
        time.sleep(0.05)  # the result is the same if it is not waiting yet
        box.close()
        assert isinstance(waiting.exception(), unisono.UnisonoError)


def greenlets(box: Mailbox) -> None:
    import gevent

    patch_if("after-open")
    with gevent.Timeout(0.05, False):
        box.take()
        sys.exit("took a message from an empty mailbox")
    taker = gevent.spawn(lambda: [box.take() for _ in range(CROWD)])
    gevent.sleep(0.05)
    senders = [gevent.spawn(box.put, number) for number in range(CROWD)]
    gevent.joinall([taker, *senders], raise_error=True)
    assert sorted(taker.value) == [*range(CROWD)]


def forks(box: Mailbox) -> None:
    """A child either has a connection of its own, or is told that this one is its parent's."""
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(lambda: [*iter(box.take, END)])
        time.sleep(0.05)
        if (child := os.fork()) == 0:
            try:
                box.put(1)
            except unisono.UnisonoError as error:
                os._exit(2 if "parent" in str(error) else 1)
            box.close()
            os._exit(0)
        status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        box.put(2)
        box.put(END)
        assert (status, waiting.result()) == ((2, [2]) if CLIENT == "group" else (0, [1, 2]))


# -- signals ---------------------------------------------------------------------------------------


def at_each_point(call: Callable[[int], object], handler: Callable[[int], object]) -> list[int]:
    """Repeat a call, with the handler one point later each time. Return the calls that returned."""

    def profile(frame: Any, event: str, function: Any) -> None:
        # Python 3.15 also reports the return of a mutex's `__enter__`, where no signal can arrive.
        is_entering = event == "c_return" and function.__name__ == "__enter__"
        is_ours = frame.f_code.co_filename.startswith((PACKAGE, threading.__file__))
        if event != "c_call" and is_ours and not is_entering and next(passed) == point:
            handler(point)

    returned: list[int] = []
    for point in count():
        passed = count()
        with suppress(KeyboardInterrupt, TimeoutError):
            sys.setprofile(profile)
            try:
                call(point)
            finally:
                sys.setprofile(None)
            returned.append(point)
        if next(passed) <= point:
            break
    assert point > 20
    return returned


def interrupt(*_arguments: object) -> None:
    raise TimeoutError if OPTION == "TimeoutError" else KeyboardInterrupt


def interrupted_calls(box: Mailbox) -> None:
    """Each takes effect at most once, and costs neither another thread's call nor a mutex."""
    logging.disable(logging.WARNING)  # a store's client reconnects so often that it sees an outage
    with ThreadPoolExecutor(1) as pool:

        def put(number: int) -> None:
            try:
                box.put(number)
            finally:
                sys.setprofile(None)
                received.extend(pool.submit(box.drain).result())

        received: list[int] = []
        returned = at_each_point(put, interrupt)
    assert received == sorted({*received, *returned}), received


def interrupted_wait(box: Mailbox) -> None:
    signal.signal(signal.SIGALRM, interrupt)
    with suppress(KeyboardInterrupt, TimeoutError):
        signal.setitimer(signal.ITIMER_REAL, 0.2)
        box.take()
        sys.exit("took a message from an empty mailbox")
    box.put(1)
    assert box.drain() == [1]


def calls_from_a_handler(box: Mailbox) -> None:
    """Each either works, or raises `UsageError` and has no effect."""

    def handle(point: int) -> None:
        with suppress(unisono.UsageError):
            box.put(10_000 + point)
            served.append(10_000 + point)

    served: list[int] = []
    returned = at_each_point(box.put, handle)
    assert sorted(box.drain()) == returned + served


def handler_ends_a_wait(box: Mailbox) -> None:
    def handle(*_arguments: object) -> None:
        try:
            box.put(1)
        except unisono.UsageError:  # the other call was not waiting yet
            signal.setitimer(signal.ITIMER_REAL, 0.1)

    signal.signal(signal.SIGALRM, handle)
    signal.setitimer(signal.ITIMER_REAL, 0.1)
    assert box.take() == 1


# -- asyncio ---------------------------------------------------------------------------------------


async def cancel_after(steps: int, call: Coroutine[Any, Any, Any]) -> list[Any]:
    """Cancel a call after some iterations of the loop. Return its result if that was too late."""
    task = asyncio.create_task(call)
    for _ in range(steps):
        await asyncio.sleep(0)
    task.cancel()
    await asyncio.wait([task])
    return [] if task.cancelled() else [task.result()]


async def cancellation() -> None:
    """A cancelled write takes effect at most once, and a cancelled read loses nothing."""
    delays = [*range(8), *[2**power for power in range(3, 10)]]
    async with open_async_mailbox() as box:
        returned = [steps for steps in delays if await cancel_after(steps, box.put(steps))]
        await box.put(END)
        received = []
        while (number := await box.take()) != END:
            received.append(number)
        assert received == sorted({*received, *returned}), received
        for steps in delays:
            assert not await cancel_after(steps, box.take())
            await box.put(steps)
            assert (await cancel_after(steps, box.take()) or [await box.take()]) == [steps]


faulthandler.register(signal.SIGTERM, chain=True)
patch_if("after-import")
if PROGRAM == "cancellation":
    asyncio.run(cancellation())
else:
    with open_mailbox() as mailbox:
        globals()[PROGRAM](mailbox)
