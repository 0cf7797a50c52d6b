"""Cancellation of an `async with` block whose lock is lost, for replicated and AIS locks."""

import asyncio
from collections.abc import Awaitable
from typing import Final

from unisono._base.errors import LockLost

STALL_CHECKS: Final = 20
"""Clock checks per stall limit. This sets the resolution of stall detection."""


class LossGuard:
    """Cancels the current task when a lock is lost, in the manner of `asyncio.timeout`.

    Losses that can be detected from the clock alone have their own timers. When a suspended process
    resumes, timers fire before the task's next step, whereas news from the network arrives later.
    """

    def __init__(self, loss: Awaitable[str]) -> None:
        """Start watching `loss`, which returns the reason once the lock is lost."""
        task = asyncio.current_task()
        assert task is not None
        self._task = task
        self._cancelling = task.cancelling()
        self._reason = ""
        self._is_closed = False
        self._loop = asyncio.get_running_loop()
        self._timers: list[asyncio.TimerHandle] = []
        self._watch = asyncio.ensure_future(loss)
        self._watch.add_done_callback(self._on_loss)

    def cancel_at(self, when: float, reason: str) -> None:
        """Treat the lock as lost at event loop time `when`."""
        self._timers.append(self._loop.call_at(when, self._cancel, reason))

    def cancel_on_stall(self, seconds_max: float) -> None:
        """Treat the lock as lost if the event loop stalls for more than `seconds_max`."""
        before = self._loop.time()

        def check_clock() -> None:
            if self._loop.time() - before > seconds_max:
                self._cancel("this process stalled for long enough to be evicted")
            else:
                self._timers.remove(timer)
                self.cancel_on_stall(seconds_max)

        timer = self._loop.call_later(seconds_max / STALL_CHECKS, check_clock)
        self._timers.append(timer)

    def _on_loss(self, watch: asyncio.Future[str]) -> None:
        if not watch.cancelled():
            self._cancel(watch.result())

    def _cancel(self, reason: str) -> None:
        if not self._reason and not self._is_closed:
            self._reason = reason
            self._task.cancel()

    def stop(self) -> None:
        """Stop watching. `close` still reports a loss that has already cancelled the task."""
        self._is_closed = True  # the watcher's callback may already be scheduled
        self._watch.cancel()
        for timer in self._timers:
            timer.cancel()

    def close(self, description: str, error: BaseException | None) -> None:
        """Stop watching, and raise LockLost if the lock was lost.

        `error` is the exception that ended the block, if any. An unrelated exception or an outside
        cancellation takes precedence.
        """
        self.stop()
        if self._reason and self._task.uncancel() <= self._cancelling:
            if error is None or isinstance(error, asyncio.CancelledError):
                raise LockLost(f"lost {description}: {self._reason}") from error
