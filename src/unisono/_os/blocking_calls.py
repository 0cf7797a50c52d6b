"""A small thread pool for calling blocking libraries from the event loop.

A call that hangs ties up one thread and nothing else: its caller can cancel the wait, and the
process does not join the thread on exit.
"""

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final, TypeVar

from unisono._base.errors import UnisonoError
from unisono._base.inline_calls import run_inline

WAITING_MAX: Final = 1_024
_Result = TypeVar("_Result")


class TooManyCalls(UnisonoError):
    """A call was refused, because the queue is full or no thread can be started for it."""


class BlockingCalls:
    """A pool of worker threads that start on demand and run until `close` or process exit."""

    def __init__(self, name: str, threads_max: int, *, waiting_max: int = WAITING_MAX) -> None:
        self._name = name
        self._threads_max = threads_max
        self._waiting_max = waiting_max
        self._loop = asyncio.get_running_loop()
        self._condition = threading.Condition()
        self._calls: deque[Callable[[], None]] = deque()
        self._threads = 0
        self._idle = 0
        self._is_closed = False
        self._clean_up: Callable[[], None] | None = None

    async def run(self, function: Callable[..., _Result], *arguments: Any) -> _Result:
        """Call `function` in a worker thread and return its result or raise its exception.

        Cancelling the caller does not cancel the call.

        Raises:
            TooManyCalls: If the queue of pending calls is full, or if the call needs a new thread
                and none can be started.
        """
        if run_inline.get():
            return function(*arguments)
        future: asyncio.Future[_Result] = self._loop.create_future()
        with self._condition:
            if len(self._calls) >= self._waiting_max:
                raise TooManyCalls(
                    f"{self._name}: too many pending calls (maximum {self._waiting_max})"
                )
            if self._idle > len(self._calls):
                self._condition.notify()
            elif self._threads < self._threads_max:
                self._start_worker()
            # This comes last, so that a call which is reported as failed never runs later.
            self._calls.append(partial(self._call, future, function, arguments))
        return await future

    def close(self, clean_up: Callable[[], None] | None = None) -> None:
        """Discard pending calls. Each thread finishes its call, runs `clean_up` and exits."""
        with self._condition:
            self._is_closed, self._clean_up = True, clean_up
            self._calls.clear()
            self._condition.notify_all()

    # -- worker threads ----------------------------------------------------------------------------

    def _start_worker(self) -> None:
        try:
            # Use a daemon thread, because an executor's threads are joined at exit.
            threading.Thread(target=self._worker, name=self._name, daemon=True).start()
        except RuntimeError as error:
            raise TooManyCalls(f"{self._name}: {error}") from error
        self._threads += 1

    def _worker(self) -> None:
        while True:
            with self._condition:
                self._idle += 1
                while not (self._calls or self._is_closed):
                    self._condition.wait()
                self._idle -= 1
                if self._is_closed:
                    break
                call = self._calls.popleft()
            call()
        if self._clean_up is not None:
            self._clean_up()

    def _call(
        self,
        future: "asyncio.Future[_Result]",
        function: Callable[..., _Result],
        arguments: tuple[Any, ...],
    ) -> None:
        try:
            result: Any = function(*arguments)
            resolve = partial(_resolve_future, future, future.set_result, result)
        except Exception as error:  # noqa: BLE001  # re-raised in the caller
            resolve = partial(_resolve_future, future, future.set_exception, error)
        try:
            self._loop.call_soon_threadsafe(resolve)
        except RuntimeError:
            return  # the loop is closed, so the caller is gone


def _resolve_future(
    future: "asyncio.Future[Any]", setter: Callable[[Any], None], value: Any
) -> None:
    if not future.done():
        setter(value)
