"""Readiness and liveness notifications.

The invoking process is notified through a pipe, and the service manager through sd_notify(3).
Corosync (exec/main.c) notifies only systemd. Readiness is reported once. The invoking process is
released after a timeout even if the daemon is still not ready.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from unisono._base.limits import LOG_FLUSH_SECONDS_MAX
from unisono._os.linux.notify import Notifier
from unisono._os.linux.process import ReadyPipe

READY_TIMEOUT_SECONDS: Final = 60.0
"""Time after which the invoking process is told that the daemon is running but not ready."""
FLUSH_POLL_SECONDS: Final = 0.005
STATUS_STOPPED: Final = 1


class Readiness:
    """A reporter of one daemon's readiness. Call `watch` after start-up and `close` on exit.

    Args:
        name: The program name, used in messages.
        ready_state: What "ready" means for this daemon, used in messages.
        pipe: The pipe to the invoking process, or None in the foreground.
        notifier: The connection to the service manager.
        loop: The event loop for timers.
        flush: Waits up to the given seconds for the log to be written, and returns True if it is.
            Standard error is shared with the invoking process only until that is notified.
    """

    __slots__ = (
        "_keepalive_timer",
        "_flush",
        "_flush_timer",
        "_ready_state",
        "_loop",
        "_name",
        "_notifier",
        "_timeout_timer",
        "_pipe",
        "_status",
        "_is_stopping",
    )

    def __init__(
        self,
        name: str,
        ready_state: str,
        pipe: ReadyPipe | None,
        notifier: Notifier,
        loop: asyncio.AbstractEventLoop,
        *,
        flush: Callable[[float], bool],
    ) -> None:
        self._name = name
        self._ready_state = ready_state
        self._pipe = pipe
        self._flush = flush
        self._notifier = notifier
        self._loop = loop
        self._status = ""
        self._is_stopping = False
        self._timeout_timer: asyncio.TimerHandle | None = None
        self._flush_timer: asyncio.TimerHandle | None = None
        self._keepalive_timer: asyncio.TimerHandle | None = None

    def watch(self, is_ready: "asyncio.Future[str]") -> None:
        """Report readiness when `is_ready` resolves, and start pinging the watchdog."""
        is_ready.add_done_callback(self._on_ready)
        self._timeout_timer = self._loop.call_later(READY_TIMEOUT_SECONDS, self._on_timeout)
        self._send_keepalive()

    def update(self, status: str) -> None:
        """Replace the status line that the service manager shows."""
        self._status = status
        self._notifier.status(status)

    def stopping(self, reason: str) -> None:
        """Notify the service manager that the daemon is shutting down, and why."""
        self._is_stopping = True
        self._notifier.stopping(reason)

    def close(self, status: int) -> None:
        """Stop the timers. If the invoking process is still waiting, make it fail with `status`."""
        for timer in (self._timeout_timer, self._keepalive_timer, self._flush_timer):
            if timer is not None:
                timer.cancel()
        if self._pipe is not None:
            self._flush(LOG_FLUSH_SECONDS_MAX)
            text = f"{self._name}: stopped before it was {self._ready_state}"
            self._pipe.report_status(status or STATUS_STOPPED, text)

    def _on_ready(self, is_ready: "asyncio.Future[str]") -> None:
        if not (is_ready.cancelled() or self._is_stopping):
            self._notifier.ready(self._status or is_ready.result())
            self._report_running("")

    def _on_timeout(self) -> None:
        self._report_running(f"{self._name}: running, but not yet {self._ready_state}; see its log")

    def _report_running(self, text: str) -> None:
        if self._flush_timer is None:
            self._report_once_flushed(text, self._loop.time() + LOG_FLUSH_SECONDS_MAX)

    def _report_once_flushed(self, text: str, deadline: float) -> None:
        """Release the invoking process. Poll the log, since the loop must not wait for a target."""
        if self._pipe is None:
            return
        if self._flush(0) or self._loop.time() >= deadline:
            pipe, self._pipe = self._pipe, None
            pipe.report_status(0, text)
        else:
            self._flush_timer = self._loop.call_later(
                FLUSH_POLL_SECONDS, self._report_once_flushed, text, deadline
            )

    def _send_keepalive(self) -> None:
        """Send a watchdog keep-alive, and schedule the next after half the watchdog interval."""
        seconds = self._notifier.watchdog_seconds
        if seconds is not None:
            self._notifier.alive()
            self._keepalive_timer = self._loop.call_later(seconds / 2, self._send_keepalive)
