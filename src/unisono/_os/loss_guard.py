"""Cancellation of an `async with` block whose lock is lost, for replicated and AIS locks."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from unisono._base.errors import LeaseLost


def call_on(loop: asyncio.AbstractEventLoop, action: Callable[[], object]) -> None:
    """Run `action` now if `loop` is the caller's, or else as soon as that loop can."""
    if loop is asyncio._get_running_loop():
        action()
    else:
        with suppress(RuntimeError):  # the loop is closed, so nothing is waiting on it
            loop.call_soon_threadsafe(action)


class LossGuard:
    """Cancels the current task when a lock is lost, in the manner of `asyncio.timeout`."""

    def __init__(self, loss: Awaitable[str] | None = None) -> None:
        """Start watching `loss`, which returns the reason once the lock is lost.

        Without it, the owner calls `cancel`. Doing so directly from a timer cancels the task before
        its next step, even if the event loop has stalled.
        """
        task = asyncio.current_task()
        assert task is not None
        self._task = task
        self._cancelling = task.cancelling()
        self._reason = ""
        self._is_closed = False
        self._watch = None if loss is None else asyncio.ensure_future(loss)
        if self._watch is not None:
            self._watch.add_done_callback(self._on_loss)

    def _on_loss(self, watch: asyncio.Future[str]) -> None:
        if not watch.cancelled():
            self.cancel(watch.result())

    def cancel(self, reason: str) -> None:
        """Cancel the task, from any thread, unless that has been done or the guard has stopped."""
        loop = self._task.get_loop()
        if loop is asyncio._get_running_loop() and asyncio.current_task() is self._task:
            # If the block ends without another `await`, the cancellation must not hit what follows.
            loop.call_soon(self._cancel, reason)
        else:
            call_on(loop, lambda: self._cancel(reason))

    def _cancel(self, reason: str) -> None:
        if not self._reason and not self._is_closed:
            self._reason = reason
            self._task.cancel()

    def stop(self) -> None:
        """Stop watching. `close` still reports a loss that has already cancelled the task."""
        self._is_closed = True  # the watcher's callback may already be scheduled
        if self._watch is not None:
            self._watch.cancel()

    def close(self, description: str, error: BaseException | None) -> None:
        """Stop watching, and raise LeaseLost if the lock was lost.

        `error` is the exception that ended the block, if any. An unrelated exception or an outside
        cancellation takes precedence.
        """
        self.stop()
        if self._reason and self._task.uncancel() <= self._cancelling:
            if error is None or isinstance(error, asyncio.CancelledError):
                raise LeaseLost(f"lost {description}: {self._reason}") from error
