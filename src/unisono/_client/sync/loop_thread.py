"""An event loop in a background thread, for blocking programs that use replicated objects.

`LoopThread.run` executes a coroutine on the loop and waits for its result. `LoopThread.paused`
suspends the loop, so that another thread can read the objects that belong to it. Such a reader runs
as soon as the current loop iteration ends. The loop never waits for a thread that is waiting for
the loop.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from concurrent.futures import CancelledError, Future
from contextlib import contextmanager, suppress
from selectors import EpollSelector, SelectorKey
from typing import Any, TypeVar, TypeVarTuple

from unisono._base.errors import ClusterTimeout, ConnectionLost, UsageError
from unisono._client.sync.deadline import current_deadline
from unisono._os import forks

T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class _FairLock:
    """A fair lock: a waiting thread acquires it before the releasing thread can do so again.

    It is reentrant, so that a signal handler can read an object in the middle of a call.
    """

    __slots__ = ("_gate", "_owner")

    def __init__(self) -> None:
        self._gate = threading.RLock()
        self._owner = threading.RLock()

    def acquire(self) -> None:
        with self._gate:
            self._owner.acquire()

    def release(self) -> None:
        self._owner.release()


class _Selector(EpollSelector):
    """A selector that releases the loop's lock while it waits for I/O."""

    def __init__(self, lock: _FairLock) -> None:
        super().__init__()
        self._lock = lock

    def select(self, timeout: float | None = None) -> list[tuple[SelectorKey, int]]:
        self._lock.release()
        try:
            return super().select(timeout)
        finally:
            self._lock.acquire()


class LoopThread:
    """A background thread that runs an event loop until `close` is called."""

    def __init__(self) -> None:
        self._lock = _FairLock()
        self._loop = asyncio.SelectorEventLoop(_Selector(self._lock))
        self._stop = asyncio.Event()
        self._is_forked = False
        self._has_ended = threading.Event()
        self._awaited: set[Future[Any]] = set()
        """The futures on which other threads are blocked."""
        self._reader = 0
        """The ID of the thread that has paused the loop, or 0."""
        # A daemon thread, so that the program can exit without calling `close`.
        self._thread = threading.Thread(target=self._run_loop, name="unisono-loop", daemon=True)
        self._thread.start()
        forks.watch(self)

    def _run_loop(self) -> None:
        self._lock.acquire()
        try:
            with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
                runner.run(self._stop.wait())
        finally:
            self._has_ended.set()
            for future in list(self._awaited):
                future.cancel()
            self._lock.release()

    def run(self, work: Callable[[*Ts], Awaitable[T]], *arguments: *Ts) -> T:
        """Run `work(*arguments)` on the loop, and return its result or raise its exception."""
        self._check_process()
        if self._has_ended.is_set() or self._loop.is_closed():
            raise ConnectionLost("The node is closed")
        if self._holds_loop:
            problem = "cannot wait for the node from a callback that the node is running"
            raise UsageError(
                f"{problem}: only read in the callback, and make other calls after it has returned"
            )
        coroutine = _run_with_deadline(current_deadline(), work, *arguments)
        future = asyncio.run_coroutine_threadsafe(coroutine, self._loop)
        self._awaited.add(future)
        if self._has_ended.is_set():  # the loop may have ended before it saw this future
            future.cancel()
        try:
            return future.result()
        except CancelledError:
            raise ConnectionLost("The node was closed during the call") from None
        except BaseException:  # possibly from a signal handler; the caller is no longer waiting
            future.cancel()
            raise
        finally:
            self._awaited.discard(future)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Suspend the loop for the duration of the block, which must be short and must not block.

        This also works after the loop has ended.
        """
        if self._holds_loop:
            yield
            return
        self._check_process()
        self._lock.acquire()
        self._reader = threading.get_ident()
        try:
            yield
        finally:
            self._reader = 0
            self._lock.release()

    def iterate(self, source: AsyncIterator[T]) -> Iterator[T]:
        """Iterate over an asynchronous iterator by running each step on the loop."""
        try:
            while True:
                try:
                    item = self.run(source.__anext__)
                except StopAsyncIteration:
                    return
                yield item
        finally:
            if hasattr(source, "aclose"):
                with suppress(ConnectionLost):
                    self.run(source.aclose)

    def close(self) -> None:
        """Stop the loop, cancel its tasks and join the thread. This is idempotent."""
        if not self._is_forked and self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._stop.set)
            self._thread.join()

    def disown(self) -> None:
        """Record that this is a forked child, in which the thread does not exist."""
        self._is_forked = True

    @property
    def _holds_loop(self) -> bool:
        """Whether the calling thread is running the loop or has paused it."""
        return threading.get_ident() in (self._thread.ident, self._reader)

    def _check_process(self) -> None:
        if self._is_forked:
            problem = "The node belongs to the parent process"
            raise ConnectionLost(f"{problem}: open a new node after fork()")


async def _run_with_deadline(
    deadline: float | None, work: Callable[[*Ts], Awaitable[T]], *arguments: *Ts
) -> T:
    scope = asyncio.timeout_at(deadline)
    try:
        async with scope:
            return await work(*arguments)
    except TimeoutError:
        if scope.expired():
            raise ClusterTimeout("the deadline set by blocking.timeout() has passed") from None
        raise
