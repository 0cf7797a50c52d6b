"""What the facades need from threads or greenlets. `aio.primitives` offers the same for tasks."""

import operator
import threading
from collections.abc import Callable
from contextvars import Context
from functools import partial

from unisono._base.errors import LeaseLost
from unisono._os import native

IS_BLOCKING: bool = True
defer = run_blocking = operator.call


class Event:
    """A flag for which threads and greenlets can wait, and which any thread may set."""

    def __init__(self) -> None:
        self._is_set = False
        self._waiters: dict[native.Wakeup, bool] = {}
        """Whichever thread removes a waiter may wake it."""

    def is_set(self) -> bool:
        """Return the flag."""
        return self._is_set

    def set(self) -> None:
        """Set the flag, and wake the waiters."""
        self._is_set = True
        for waiter in [*self._waiters]:
            if self._waiters.pop(waiter, False):
                waiter.send()

    def clear(self) -> None:
        """Reset the flag."""
        self._is_set = False

    def wait(self, seconds: float | None = None) -> bool:
        """Wait until the flag is set. Return False if `seconds` pass first."""
        waiter = native.Wakeup()
        self._waiters[waiter] = True
        try:
            if not self._is_set:
                waiter.wait(seconds and min(max(seconds, 0), threading.TIMEOUT_MAX))
        finally:
            is_woken = not self._waiters.pop(waiter, False)
        return is_woken or self._is_set


class LossGuard:
    """Reports a loss at the end of a block, since a thread cannot be cancelled."""

    def __init__(self) -> None:
        self._reason = ""
        self._is_closed = False

    def cancel(self, reason: str) -> None:
        """Record a loss, unless the guard has stopped."""
        if not self._is_closed:
            self._reason = self._reason or reason

    def stop(self) -> None:
        """Ignore further losses."""
        self._is_closed = True

    def close(self, description: str, error: BaseException | None) -> None:
        """Raise LeaseLost after a loss, unless `error` has ended the block."""
        self.stop()
        if self._reason and error is None:
            raise LeaseLost(f"lost {description}: {self._reason}")


def current_owner() -> object:
    """Return the calling thread or greenlet."""
    return threading.current_thread()


def sleep(seconds: float) -> None:
    """Pause the calling thread or greenlet."""
    Event().wait(seconds)


def spawn(work: Callable[[], object], name: str) -> None:
    """Run `work` in the background, outside of any `timeout` block, until it returns."""
    native.start_thread(partial(Context().run, work), name)


def track_leftovers(_is_inside: Callable[[Context], bool]) -> Callable[[], bool]:
    """Return a test of whether its caller may be work that an aborted block has left running."""
    return lambda: True
