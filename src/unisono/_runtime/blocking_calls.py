"""Blocking calls: a few threads for libraries that know no event loop.

Invariants:  a call that never comes back costs one thread and nothing else: nobody waits for it at
             the end, and whoever asked may go on earlier.
"""

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any, Final, TypeVar

from unisono._base.errors import UnisonoError

WAITING_MAX: Final = 1_024
at_once: Final[ContextVar[bool]] = ContextVar("unisono_calls_at_once", default=False)
"""Where machines are simulated: threads would bring their own order of events."""
_Answer = TypeVar("_Answer")


class TooManyCalls(UnisonoError):
    """All threads are busy, and enough calls wait already."""


class BlockingCalls:
    """Threads that are started when they are needed, and end with `close` or the process."""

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

    async def run(self, function: Callable[..., _Answer], *arguments: Any) -> _Answer:
        """What `function` returns or raises. TooManyCalls; cancelled, the call still goes on."""
        if at_once.get():
            return function(*arguments)
        answer: asyncio.Future[_Answer] = self._loop.create_future()
        with self._condition:
            if len(self._calls) >= self._waiting_max:
                raise TooManyCalls(f"{self._name}: {len(self._calls)} calls wait")
            self._calls.append(partial(self._call, answer, function, arguments))
            if self._idle >= len(self._calls):
                self._condition.notify()
            elif self._threads < self._threads_max:
                # A daemon thread: an executor would be waited for when the process ends.
                threading.Thread(target=self._work, name=self._name, daemon=True).start()
                self._threads += 1
        return await answer

    def close(self) -> None:
        """Let the threads end as soon as they can; what waits is not called any more."""
        with self._condition:
            self._is_closed = True
            self._calls.clear()
            self._condition.notify_all()

    # -- in the threads ----------------------------------------------------------------------------

    def _work(self) -> None:
        while True:
            with self._condition:
                self._idle += 1
                while not (self._calls or self._is_closed):
                    self._condition.wait()
                self._idle -= 1
                if self._is_closed:
                    return
                call = self._calls.popleft()
            call()

    def _call(
        self,
        answer: "asyncio.Future[_Answer]",
        function: Callable[..., _Answer],
        arguments: tuple[Any, ...],
    ) -> None:
        try:
            result: Any = function(*arguments)
            tell = partial(_set, answer, answer.set_result, result)
        except Exception as error:  # noqa: BLE001  it belongs to whoever has called
            tell = partial(_set, answer, answer.set_exception, error)
        try:
            self._loop.call_soon_threadsafe(tell)
        except RuntimeError:
            return  # the loop was closed meanwhile: nobody wants to know


def _set(answer: "asyncio.Future[Any]", setter: Callable[[Any], None], value: Any) -> None:
    if not answer.done():
        setter(value)
