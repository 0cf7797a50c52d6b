"""An asyncio event loop that runs in virtual time.

When no task is runnable, the scheduler's clock jumps to the next event. The loop never sleeps,
polls a file descriptor or starts a thread. Tasks and futures hash by creation order, so that sets
of them iterate identically in every run.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import Executor
from contextvars import Context, ContextVar, copy_context
from functools import partial
from itertools import count
from math import ceil
from selectors import SelectorKey, SelectSelector
from types import CoroutineType
from typing import TYPE_CHECKING, Any, Final, TypeVar, TypeVarTuple, Unpack
from weakref import WeakSet

from unisono._base.errors import UsageError
from unisono._base.ids import MS, SECOND, Nanos
from unisono._os.peer_guard import PEER_KEY
from unisono.store.embedded.loop_monitor import LIBRARY_PATHS
from unisono.testing.ipc_server import WatchableSocket
from unisono.testing.simulator.scheduler import Scheduler

if TYPE_CHECKING:
    from _typeshed import FileDescriptorLike

_T = TypeVar("_T")
_Ts = TypeVarTuple("_Ts")

task_owner: Final[ContextVar[WeakSet[asyncio.Task[Any]] | None]] = ContextVar(
    "unisono_task_owner", default=None
)
"""The task set of the current simulated process. Its tasks are cancelled when it is killed."""
JUMP_NS_MAX: Final = SECOND
"""The longest time jump before the loop checks for other work, such as a keyboard interrupt."""
ITERATIONS_PER_MS: Final = 100
"""The number of busy loop iterations per virtual millisecond, so that spinning advances time."""

CANCEL_ATTEMPTS_MAX: Final = 3
"""The number of times that remaining tasks are cancelled after the run has ended."""
_NO_DESCRIPTORS: Final = (
    "real sockets and pipes are not supported in virtual time: use a test double"
)


class Deadlock(Exception):
    """Raised by `Cluster.run` when the test can make no progress or exceeds its virtual time limit.

    The exception's notes show where each of the test's tasks was waiting.

    Example:
        >>> from unisono.testing import Cluster, Deadlock
        >>> async def main():
        ...     await asyncio.Event().wait()  # never set
        >>> try:
        ...     Cluster(1).run(main(), hours=0.01)
        ... except Deadlock:
        ...     print("the test hung")
        the test hung
    """


def waiting_location(task: asyncio.Task[Any]) -> str:
    """Return the innermost "file:line" of user code at which `task` waits, or "" if none."""
    location = ""
    awaitable: object = task.get_coro()
    while isinstance(awaitable, CoroutineType):
        frame = awaitable.cr_frame
        if frame is not None and not frame.f_code.co_filename.startswith(LIBRARY_PATHS):
            location = f"{frame.f_code.co_filename}:{frame.f_lineno}"
        awaitable = awaitable.cr_await
    return location


class _Task(asyncio.Task[Any]):
    """A task that hashes by creation order."""

    def __init__(
        self,
        coroutine: Coroutine[Any, Any, Any] | Generator[Any, None, Any],
        *,
        ordinal: int,
        **kwargs: Any,
    ) -> None:
        self._ordinal = ordinal
        super().__init__(coroutine, **kwargs)

    def set_name(self, value: object) -> None:
        # Python 3.13 calls this with None for every unnamed task from a task factory.
        if value is not None:
            super().set_name(value)

    def __hash__(self) -> int:
        return self._ordinal


class _Future(asyncio.Future[Any]):
    """A future that hashes by creation order."""

    __slots__ = ("ordinal",)
    ordinal: int

    def __hash__(self) -> int:
        return self.ordinal


class _AutojumpSelector(SelectSelector):
    """A selector that advances virtual time instead of waiting for I/O."""

    def __init__(self, wait: Callable[[float | None], None]) -> None:
        super().__init__()
        self._wait = wait

    def register(self, fileobj: Any, events: int, data: Any = None) -> SelectorKey:
        """Register the loop's self-pipe, which comes first, and reject any other descriptor."""
        if self.get_map():
            raise UsageError(_NO_DESCRIPTORS)
        return super().register(fileobj, events, data)

    def select(self, timeout: float | None = None) -> list[tuple[SelectorKey, int]]:
        """Advance virtual time. No descriptor ever becomes ready."""
        self._wait(timeout)
        return []


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop driven by `scheduler`. It raises Deadlock once time passes `end_ns`."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.end_ns = 0
        self.is_stopped = False
        """Whether the simulation has stopped, leaving only the tasks' clean-up to run."""
        self._scheduler = scheduler
        self._woken = False
        self._busy_iterations = 0
        self._cancel_attempts = 0
        self._peer_errors: list[Exception] = []
        self._ordinals = count(1)
        super().__init__(_AutojumpSelector(self._wait))
        self.set_task_factory(self._create_task)

    # -- event loop interface ----------------------------------------------------------------------

    def time(self) -> float:
        """Return the virtual time in seconds."""
        return self._scheduler.now / SECOND

    def call_soon(
        self,
        callback: Callable[[Unpack[_Ts]], object],
        *args: *_Ts,
        context: Context | None = None,
    ) -> asyncio.Handle:
        """Schedule a callback, and stop virtual time from advancing until it has run."""
        self._woken = True
        return super().call_soon(callback, *args, context=context)

    def call_at(
        self,
        when: float,
        callback: Callable[[Unpack[_Ts]], object],
        *args: *_Ts,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        """Set a timer, and end any jump in progress, which could otherwise pass it."""
        self._woken = True
        return super().call_at(when, callback, *args, context=context)

    def create_future(self) -> asyncio.Future[Any]:
        """Return a future that hashes by creation order."""
        future = _Future(loop=self)
        future.ordinal = next(self._ordinals)
        return future

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        """Fail the run for an exception that a listener has confined, which retries would hide."""
        if PEER_KEY in context:
            self._peer_errors.append(context["exception"])
        super().default_exception_handler(context)

    def run_in_executor(
        self,
        executor: Executor | None,
        func: Callable[[Unpack[_Ts]], _T],
        *args: *_Ts,
    ) -> asyncio.Future[_T]:
        """Call `func` inline, because threads would make the run non-deterministic."""
        future = self.create_future()
        try:
            future.set_result(func(*args))
        except Exception as error:  # noqa: BLE001  # The awaiting task receives the exception.
            future.set_exception(error)
        return future

    def _create_task(
        self,
        loop: asyncio.AbstractEventLoop,
        coroutine: Coroutine[Any, Any, Any] | Generator[Any, None, Any],
        **kwargs: Any,
    ) -> _Task:
        task = _Task(coroutine, ordinal=next(self._ordinals), loop=loop, **kwargs)
        if (tasks := task_owner.get()) is not None:
            tasks.add(task)
        return task

    def add_reader(
        self, fd: FileDescriptorLike, callback: Callable[[Unpack[_Ts]], Any], *args: *_Ts
    ) -> None:
        """Call `callback` whenever the simulated socket `fd` is readable."""
        _simulated(fd).watch_readable(partial(copy_context().run, callback, *args))

    def remove_reader(self, fd: FileDescriptorLike) -> bool:
        """Stop watching the simulated socket `fd` for readability."""
        _simulated(fd).watch_readable(None)
        return True

    def add_writer(
        self, fd: FileDescriptorLike, callback: Callable[[Unpack[_Ts]], Any], *args: *_Ts
    ) -> None:
        """Call `callback` whenever the simulated socket `fd` is writable."""
        _simulated(fd).watch_writable(partial(copy_context().run, callback, *args))

    def remove_writer(self, fd: FileDescriptorLike) -> bool:
        """Stop watching the simulated socket `fd` for writability."""
        _simulated(fd).watch_writable(None)
        return True

    # -- time --------------------------------------------------------------------------------------

    def _wait(self, timeout: float | None) -> None:
        """Advance virtual time by up to `timeout` seconds, in place of blocking in select."""
        scheduler = self._scheduler
        self._woken = False
        if self._peer_errors and not self.is_stopped:
            raise self._peer_errors[0]
        if timeout is not None and timeout <= 0:
            self._busy_iterations += 1
            self._advance(MS if self._busy_iterations % ITERATIONS_PER_MS == 0 else 0)
            return
        self._busy_iterations = 0
        if timeout is None and self.is_stopped and self._cancel_attempts < CANCEL_ATTEMPTS_MAX:
            self._cancel_remaining()
            return
        if timeout is None and (self.is_stopped or not scheduler.waiting):
            raise Deadlock("deadlock: all tasks are blocked and no event is scheduled")
        if scheduler.now >= self.end_ns and not self.is_stopped:
            seconds = self.end_ns // SECOND
            raise Deadlock(
                f"the test is still running after {seconds} virtual seconds: raise the limit "
                "with `run(..., hours=N)`"
            )
        self._advance(JUMP_NS_MAX if timeout is None else min(ceil(timeout * SECOND), JUMP_NS_MAX))

    def _cancel_remaining(self) -> None:
        """Cancel the remaining tasks again, since nothing else can wake them."""
        self._cancel_attempts += 1
        for task in sorted(asyncio.all_tasks(self), key=hash):
            task.cancel()

    def _advance(self, duration_ns: int) -> None:
        """Advance virtual time by `duration_ns`, stopping early if a callback becomes ready."""
        scheduler = self._scheduler
        if self.is_stopped:
            scheduler.now = Nanos(scheduler.now + duration_ns)
            return
        # Reset the call counter, so that the scheduler's limit applies per jump, not per run.
        scheduler.calls = 0
        scheduler.run_until(scheduler.now + duration_ns, lambda: self._woken)


def _simulated(fd: FileDescriptorLike) -> WatchableSocket:
    if not isinstance(fd, WatchableSocket):
        raise UsageError(_NO_DESCRIPTORS)
    return fd
