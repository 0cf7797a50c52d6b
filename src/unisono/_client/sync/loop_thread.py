"""Loop thread: an event loop in a thread of its own, for programs that have none.

Interface:   `run` waits for what the loop does; in `alone` the loop stands still, so that what
             belongs to it can be read.
Invariants:  a thread that wants to read is next when the loop has finished its turn; the loop never
             waits for a thread that waits for the loop.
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
from unisono._client.sync.deadline import find_deadline
from unisono._linux import forks

T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class _Turns:
    """Whose turn it is. Who waits has it before the one who gives it away.

    A signal handler can read in the middle of a call: what its thread has, it has as well.
    """

    __slots__ = ("_next", "_now")

    def __init__(self) -> None:
        self._next = threading.RLock()
        self._now = threading.RLock()

    def take(self) -> None:
        with self._next:
            self._now.acquire()

    def give(self) -> None:
        self._now.release()


class _Selector(EpollSelector):
    """Gives the turn away while the loop waits."""

    def __init__(self, turns: _Turns) -> None:
        super().__init__()
        self._turns = turns

    def select(self, timeout: float | None = None) -> list[tuple[SelectorKey, int]]:
        self._turns.give()
        try:
            return super().select(timeout)
        finally:
            self._turns.take()


class LoopThread:
    """One loop, which runs until `close`."""

    def __init__(self) -> None:
        self._turns = _Turns()
        self._loop = asyncio.SelectorEventLoop(_Selector(self._turns))
        self._end = asyncio.Event()
        self._is_forked = False
        self._has_ended = threading.Event()
        self._awaited: set[Future[Any]] = set()
        """What threads wait for."""
        self._reader = 0
        """The thread in `alone`."""
        # A daemon thread: a program that ends without `close` does not wait for it.
        self._thread = threading.Thread(target=self._work, name="unisono-loop", daemon=True)
        self._thread.start()
        forks.watch(self)

    def _work(self) -> None:
        self._turns.take()
        try:
            with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
                runner.run(self._end.wait())
        finally:
            self._has_ended.set()
            for future in list(self._awaited):
                future.cancel()
            self._turns.give()

    def run(self, work: Callable[[*Ts], Awaitable[T]], *arguments: *Ts) -> T:
        """Let the loop do `work`, and wait for its result or its error."""
        self._check_process()
        if self._has_ended.is_set() or self._loop.is_closed():
            raise ConnectionLost("The node is closed")
        if self._is_own:
            what = "the node waits for this function, which cannot wait for the node"
            raise UsageError(f"{what}: let it only read, and do the rest afterwards")
        doing = _within(find_deadline(), work, *arguments)
        future = asyncio.run_coroutine_threadsafe(doing, self._loop)
        self._awaited.add(future)
        if self._has_ended.is_set():  # perhaps before it saw the future
            future.cancel()
        try:
            return future.result()
        except CancelledError:
            raise ConnectionLost("The node was closed meanwhile") from None
        except BaseException:  # a signal handler's, perhaps: then nobody waits any longer
            future.cancel()
            raise
        finally:
            self._awaited.discard(future)

    @contextmanager
    def alone(self) -> Iterator[None]:
        """The loop does nothing meanwhile: be quick, and do not wait. It can have ended."""
        if self._is_own:
            yield
            return
        self._check_process()
        self._turns.take()
        self._reader = threading.get_ident()
        try:
            yield
        finally:
            self._reader = 0
            self._turns.give()

    def iterate(self, source: AsyncIterator[T]) -> Iterator[T]:
        """What an asynchronous iterator gives."""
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
        """End the loop and what runs in it. Twice is harmless."""
        if not self._is_forked and self._thread.is_alive():
            self._loop.call_soon_threadsafe(self._end.set)
            self._thread.join()

    def disown(self) -> None:
        """This process was forked: the thread exists in its parent only."""
        self._is_forked = True

    @property
    def _is_own(self) -> bool:
        """Whether the loop cannot go on before this thread does."""
        return threading.get_ident() in (self._thread.ident, self._reader)

    def _check_process(self) -> None:
        if self._is_forked:
            what = "This process was forked from the one that opened the node"
            raise ConnectionLost(f"{what}: open a node after the fork")


async def _within(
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
