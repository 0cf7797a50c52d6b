"""An event loop in a background thread, for the embedded members of blocking programs.

`LoopThread.run` executes a coroutine on the loop and waits for its result. The loop holds a lock
except while it waits for I/O, so that a fork can wait for the end of its iteration.
"""

from __future__ import annotations

import asyncio
import atexit
import os
import selectors
import sys
from _thread import LockType
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final, TypeVar, TypeVarTuple

from unisono._base.errors import ConnectionLost, UsageError
from unisono._os import forks, native

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

EXIT_SECONDS_MAX: Final = 3.0
"""How long an exiting process waits for each node that it has not closed."""
FORK_SECONDS_MAX: Final = 2.0
"""How long a fork waits for the end of the loop's iteration."""
_MISSING: Final = object()
_FORKED: Final = "The call belongs to the parent process: open a new node after fork()"


class _FairLock:
    """A fair lock: a waiting thread acquires it before the releasing thread can do so again.

    It is reentrant, so that the loop's own thread can fork.
    """

    __slots__ = ("_gate", "_owner")

    def __init__(self) -> None:
        self._gate = native.new_rlock()
        self._owner: Any = native.new_rlock()

    def acquire(self, seconds: float = -1) -> bool:
        if self._owner._is_owned():  # another thread may be waiting for us in the gate
            return bool(self._owner.acquire())
        if not self._gate.acquire(timeout=seconds):
            return False
        try:
            return bool(self._owner.acquire(timeout=seconds))
        finally:
            self._gate.release()

    def release(self) -> None:
        self._owner.release()


def _create_selector(lock: _FairLock) -> selectors.BaseSelector:
    """Create the platform's selector, changed to release `lock` while it waits for I/O."""

    class Selector(selectors.DefaultSelector):  # gevent replaces the base class
        def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
            lock.release()
            try:
                return super().select(timeout)
            finally:
                lock.acquire()

    return Selector()


class _Call(native.Wakeup):
    """A call that is waiting for the loop. It is woken without an outcome if the loop ends."""

    __slots__ = ("error", "future", "result")

    def __init__(self) -> None:
        super().__init__()
        self.future: asyncio.Future[Any] | None = None
        self.result: Any = _MISSING
        self.error: BaseException | None = None

    def settle(self, future: asyncio.Future[Any]) -> None:
        try:
            self.result = future.result()
        except asyncio.CancelledError:
            pass
        except BaseException as error:  # noqa: BLE001  # re-raised in the caller
            self.error = error

    def abandon(self, undo: Callable[[Any], object] | None) -> None:
        def finish(future: asyncio.Future[Any]) -> None:
            if undo is not None and not future.cancelled() and future.exception() is None:
                undo(future.result())

        if self.future is not None:
            self.future.cancel()
            self.future.add_done_callback(finish)


class LoopThread:
    """A background thread that runs an event loop until `close` is called or the process exits."""

    _loop: asyncio.AbstractEventLoop
    _selector: selectors.BaseSelector

    def __init__(self, goodbye: Callable[[], Awaitable[object]] | None = None) -> None:
        """Start the thread. `goodbye` runs on the loop if the interpreter exits before `close`."""
        self._process = forks.current()
        self._goodbye = goodbye
        self._exiting_thread = 0
        self._lock = _FairLock()
        self._stop = asyncio.Event()
        self._has_ended = False
        self._thread_id = 0
        self._failure: BaseException | None = None
        self._calls: dict[_Call, bool] = {}
        """The calls that are blocked. Whichever thread removes one may wake it."""
        started = native.new_lock()
        started.acquire()
        forks.watch(self)
        # A daemon thread, so that the program can exit without calling `close`.
        self._thread = native.start_thread(lambda: self._run_loop(started), "unisono-loop")
        started.acquire()
        if self._failure is not None:
            raise self._failure

    @property
    def is_forked(self) -> bool:
        """Whether this is a forked child, in which the thread does not exist."""
        return self._process.is_ancestor()

    def _run_loop(self, started: LockType) -> None:
        self._thread_id = native.thread_id()
        try:
            self._selector = _create_selector(self._lock)  # under gevent it belongs to this thread
            self._loop = asyncio.SelectorEventLoop(self._selector)
            self._lock.acquire()
            _running.add(self)
        except Exception as error:  # noqa: BLE001  # re-raised by the constructor
            self._failure = error
            return
        finally:
            started.release()
        try:
            with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
                runner.run(self._stop.wait())
        finally:
            _running.discard(self)
            self._end()
            self._lock.release()

    def run(
        self,
        work: Callable[[*Ts], Awaitable[T]],
        *arguments: *Ts,
        undo: Callable[[T], object] | None = None,
    ) -> T:
        """Run `work(*arguments)` on the loop, and return its result or raise its exception.

        If the caller is interrupted, the work is cancelled. If it is too late for that, `undo` is
        called on the loop.
        """
        self._check_process()
        if self._has_ended or sys.is_finalizing():  # daemon threads no longer run then
            raise ConnectionLost("The node is closed")
        self.check_may_wait()
        call = self._add_call()
        try:
            self._schedule(self._start, call, work, arguments)
            self._wait(call)
        except BaseException:  # possibly from a signal handler; the caller is no longer waiting
            self._calls.pop(call, False)
            self._schedule(call.abandon, undo)
            raise
        self._check_process()
        if self._exiting_thread not in (0, native.thread_id()):
            raise SystemExit  # ends a daemon thread without a traceback
        if call.error is not None:
            raise call.error
        if call.result is _MISSING:
            raise ConnectionLost("The node was closed during the call")
        result: T = call.result
        return result

    def check_may_wait(self) -> None:
        """Raise UsageError if the caller keeps the loop from running, so that it could deadlock."""
        if native.thread_id() == self._thread_id and not self.is_forked:
            problem = "cannot wait for the node from a callback that the node is running"
            raise UsageError(
                f"{problem}: only read in the callback, and make other calls after it has returned"
            )

    def close(self) -> None:
        """Stop the loop, cancel its tasks and wait for the thread. This is idempotent."""
        if self.is_forked or sys.is_finalizing():
            return
        ended = self._add_call()
        self._schedule(self._stop.set)
        self._wait(ended)
        if self._thread is not None:
            self._thread.join()

    def say_goodbye(self) -> None:
        """Leave cleanly as the interpreter exits, so that nobody has to wait for a timeout."""
        if self._goodbye is not None:
            self._exiting_thread = native.thread_id()
            call = self._add_call()
            self._schedule(self._start, call, self._goodbye, ())
            self._wait(call, EXIT_SECONDS_MAX)  # a loop that is stuck could not enforce a deadline

    def disown(self) -> None:
        """Fail all calls in a forked child, and keep it away from the parent's selector."""
        _inherited.append(self)
        _running.discard(self)
        self._end()
        if hasattr(self, "_selector"):
            self._selector.close()

    def _add_call(self) -> _Call:
        call = _Call()
        self._calls[call] = True
        return call

    def _schedule(self, callback: Callable[[*Ts], object], *arguments: *Ts) -> None:
        if not (self.is_forked or self._has_ended):
            with suppress(RuntimeError):  # the loop has just closed, and `_end` follows
                self._loop.call_soon_threadsafe(callback, *arguments)

    def _wait(self, call: _Call, seconds: float | None = None) -> None:
        if self._has_ended:  # the loop may have ended before it saw this call
            self._wake(call)
        call.wait(seconds)

    def _start(
        self, call: _Call, work: Callable[..., Awaitable[Any]], arguments: tuple[Any, ...]
    ) -> None:
        def finish(future: asyncio.Future[Any]) -> None:
            call.settle(future)
            self._wake(call)

        try:
            call.future = asyncio.ensure_future(work(*arguments))  # a future needs no task
        except Exception as error:  # noqa: BLE001  # re-raised in the caller
            call.error = error
            self._wake(call)
        else:
            call.future.add_done_callback(finish)

    def _wake(self, call: _Call) -> None:
        if self._calls.pop(call, False):
            call.send()

    def _end(self) -> None:
        self._has_ended = True
        for call in [*self._calls]:
            self._wake(call)

    def _check_process(self) -> None:
        if self.is_forked:
            raise ConnectionLost(_FORKED)


_running: Final[set[LoopThread]] = set()
_inherited: Final[list[LoopThread]] = []
"""Kept alive, since collecting their tasks would run the parent's cleanup code in the child."""
_paused_for_fork: Final[dict[int, list[_FairLock]]] = {}


def _pause_for_fork() -> None:
    """Keep the child from inheriting a half-finished import, or a socket that is not yet known."""
    forks.check()
    locks = [each._lock for each in [*_running]]
    _paused_for_fork[native.thread_id()] = [x for x in locks if x.acquire(FORK_SECONDS_MAX)]


def _resume_after_fork() -> None:
    for lock in _paused_for_fork.pop(native.thread_id(), ()):
        lock.release()


@atexit.register
def _say_goodbye() -> None:
    forks.check()
    for each in [*_running]:
        each.say_goodbye()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_pause_for_fork,
        after_in_parent=_resume_after_fork,
        after_in_child=_paused_for_fork.clear,
    )
