"""What the facades need from asyncio. `sync.primitives` offers the same with threads.

A command is submitted when it is called, whether or not its result is ever awaited. The result is
nevertheless a coroutine, because `asyncio.create_task` and its relatives accept nothing else, and
because type checkers report a coroutine that is not awaited.
"""

import asyncio
import gc
from asyncio import sleep
from collections.abc import Callable, Coroutine, Generator
from contextvars import Context
from functools import partial
from typing import (
    Any,
    Final,
    Generic,
    Never,
    NoReturn,
    Protocol,
    Self,
    TypeAlias,
    TypeVar,
    TypeVarTuple,
)

from unisono._os import native
from unisono._os.loss_guard import LossGuard, call_on
from unisono.store.client.fences import context_without_deadline
from unisono.store.client.remote.requests import Convert, Outcome

__all__ = ["IS_BLOCKING", "Call", "Event", "LossGuard", "current_owner", "defer", "sleep", "spawn"]

IS_BLOCKING: bool = False
_tasks: Final[set[asyncio.Task[object]]] = set()


class Event:
    """A flag for which the tasks of any loop can wait, and which any thread may set."""

    def __init__(self) -> None:
        self._is_set = False
        self._waiters: dict[asyncio.Event, asyncio.AbstractEventLoop] = {}

    def is_set(self) -> bool:
        """Return the flag."""
        return self._is_set

    def set(self) -> None:
        """Set the flag, and wake the waiters."""
        self._is_set = True
        for waiter, loop in self._waiters.copy().items():
            call_on(loop, waiter.set)

    async def wait(self, seconds: float | None = None) -> bool:
        """Wait until the flag is set. Return False if `seconds` pass first."""
        self._waiters[waiter := asyncio.Event()] = asyncio.get_running_loop()
        try:
            async with asyncio.timeout(seconds):
                return self._is_set or await waiter.wait()
        except TimeoutError:
            return self._is_set
        finally:
            del self._waiters[waiter]


run_blocking: Final = asyncio.to_thread
"""Calls a function that may block, such as one that reads a file, without holding up the loop."""


def current_owner() -> object:
    """Return the calling task, if there is one."""
    return asyncio._get_running_loop() and asyncio.current_task()


def spawn(work: Callable[[], Coroutine[object, Never, object]], name: str) -> None:
    """Run `work` in the background, outside of any `timeout` block, until it returns."""
    if asyncio._get_running_loop() is None:
        native.start_thread(lambda: asyncio.run(work()), name)
        return
    task = asyncio.create_task(work(), name=name, context=context_without_deadline())
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)


def track_leftovers(is_inside: Callable[[Context], bool]) -> Callable[[], bool]:
    """Return a test of whether its caller may be work that an aborted block has left running.

    Any other thread may be. On this loop, nothing is once the tasks of the block have finished.
    """
    if (loop := asyncio._get_running_loop()) is None:
        return lambda: True
    others = asyncio.all_tasks() - {current_owner()}
    tasks = [each for each in others if any(map(is_inside, _list_contexts(each)))]
    return lambda: asyncio._get_running_loop() is not loop or not all(x.done() for x in tasks)


def _list_contexts(task: asyncio.Task[object]) -> list[Context]:
    if hasattr(task, "get_context"):  # Python 3.12
        return [task.get_context()]
    candidates = getattr(task, "_context", None), *gc.get_referents(task)
    return [each for each in candidates if isinstance(each, Context)]


R = TypeVar("R")
T = TypeVar("T")
Ts = TypeVarTuple("Ts")

Call: TypeAlias = Coroutine[Any, Any, R]
"""The return type of a method that submits a command. An `async def` has the same one."""


class Deferred(Coroutine[object, object, R]):
    """A coroutine that is created only when it is awaited, and so can be dropped silently."""

    __slots__ = ("_arguments", "_function", "_running")

    def __init__(self, function: Callable[[*Ts], Call[R]], *arguments: *Ts) -> None:
        self._function: Callable[..., Call[R]] = function
        self._arguments = arguments
        self._running: Call[R] | None = None

    def __await__(self) -> Generator[object, None, R]:
        return self._function(*self._arguments).__await__()

    def _start(self) -> Call[R]:
        if self._running is None:
            self._running = self._function(*self._arguments)
        return self._running

    def send(self, value: object, /) -> object:
        """Resume the coroutine."""
        return self._start().send(value)

    def throw(self, *error: Any) -> object:
        """Raise an exception in the coroutine."""
        return self._start().throw(*error)

    def close(self) -> None:
        """Stop waiting for the result."""
        self._start().close()


defer: Final = Deferred
"""Calls a function with the given arguments once the result is awaited."""


class _ReceivingLoop(Protocol):
    is_receiving: bool


class _PlainFuture(asyncio.Future[R | T], Generic[R, T]):
    """The outcome of a call. Its parameters are the result before and after `convert`."""

    __slots__ = ("call", "convert", "poller")
    call: Outcome | None
    """The call, until it has an outcome."""
    convert: Convert[R, T]
    poller: _ReceivingLoop | None
    """The driver's watch on the loop, if any. Asking asyncio for the loop takes a system call."""

    def notify(self, call: Outcome) -> None:
        """Pass on the outcome of the call. Any thread may do this."""
        self.call, result = None, call.result
        if call.error is None and self.convert is not None:
            try:
                result = self.convert(result)
            except Exception as error:  # noqa: BLE001  # re-raised in the caller
                call.fail(error, is_silent=False)
                return
        if call.error is None and self.poller and self.poller.is_receiving and not self.done():
            self.set_result(result)
        else:
            call_on(self.get_loop(), partial(self._settle, call, result))

    def _settle(self, call: Outcome, result: R | T) -> None:
        if self.done():
            return
        if call.error is None:
            self.set_result(result)
        else:
            self.set_exception(call.error)
            if call.is_silent:
                self.exception()

    def cancel(self, msg: object = None) -> bool:
        """Stop waiting for the result. A call that has not been sent never will be."""
        if (call := self.call) is not None:
            call.is_done, self.call = True, None
        return super().cancel(msg)


class _RunningFuture(_PlainFuture[R, T]):
    """A future that also implements the coroutine protocol, so that a task can run it."""

    __slots__ = ()

    def send(self, _value: None, /) -> Self:
        """Take one step of `Future.__await__`."""
        if self.done():
            raise StopIteration(self.result())
        self._asyncio_future_blocking = True
        return self

    def throw(self, error: BaseException | type[BaseException], /, *_legacy: object) -> NoReturn:
        """Stop waiting for the result, and raise `error`."""
        self.cancel()
        raise error

    def close(self) -> None:
        """Stop waiting for the result."""
        self.cancel()


class CommandFuture(_RunningFuture[R, T]):
    """A future or a coroutine, whichever it is first taken for.

    `create_task` accepts only coroutines, and `gather` would be much slower with them. But
    `asyncio.wait` refuses them, also if `ensure_future` has returned them as futures.
    """

    __slots__ = ()

    @property
    def _asyncio_future_blocking(self) -> bool:  # type: ignore[override]  # `isfuture` reads it
        self.__class__ = _PlainFuture  # type: ignore[assignment]  # the layout is the same
        return self._asyncio_future_blocking

    def send(self, value: None, /) -> Self:
        """Take the first step as a coroutine."""
        self.__class__ = _RunningFuture  # type: ignore[assignment]  # likewise
        return self.send(value)
