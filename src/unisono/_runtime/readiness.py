"""Readiness and liveness notifications.

The invoking process is notified through a pipe, and the service manager through sd_notify(3).
Corosync (exec/main.c) notifies only systemd. Readiness is reported once. The invoking process is
released after a timeout even if the daemon is still not ready.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from unisono._linux.notify import Notifier
from unisono._linux.process import ReadyPipe

STARTER_SECONDS_MAX: Final = 60.0
"""Time after which the invoking process is told that the daemon is running but not ready."""
STATUS_STOPPED: Final = 1


class Readiness:
    """A reporter of one daemon's readiness. Call `watch` after start-up and `close` on exit.

    Args:
        name: The program name, used in messages.
        ready_state: What "ready" means for this daemon, used in messages.
        pipe: The pipe to the invoking process, or None in the foreground.
        notifier: The connection to the service manager.
        loop: The event loop for timers.
        flush: Flushes the log. It is called before the invoking process is notified, because
            standard error is shared with that process only until then.
    """

    __slots__ = (
        "_alive_timer",
        "_flush",
        "_goal",
        "_is_told",
        "_loop",
        "_name",
        "_notifier",
        "_patience_timer",
        "_pipe",
    )

    def __init__(
        self,
        name: str,
        goal: str,
        pipe: ReadyPipe | None,
        notifier: Notifier,
        loop: asyncio.AbstractEventLoop,
        *,
        flush: Callable[[], object],
    ) -> None:
        self._name = name
        self._goal = goal
        self._pipe = pipe
        self._flush = flush
        self._notifier = notifier
        self._loop = loop
        self._is_told = False
        self._patience_timer: asyncio.TimerHandle | None = None
        self._alive_timer: asyncio.TimerHandle | None = None

    def follow(self, formed: "asyncio.Future[str]") -> None:
        """Report readiness when `formed` resolves, and start sending watchdog keep-alives."""
        formed.add_done_callback(self._on_formed)
        self._patience_timer = self._loop.call_later(STARTER_SECONDS_MAX, self._on_patience)
        self._live()

    def stopping(self) -> None:
        """Notify the service manager that the daemon is shutting down."""
        self._notifier.stopping()

    def close(self, status: int) -> None:
        """Stop the timers. If the invoking process is still waiting, make it fail with `status`."""
        for timer in (self._patience_timer, self._alive_timer):
            if timer is not None:
                timer.cancel()
        text = f"{self._name}: stopped before it was {self._goal}"
        self._tell(status or STATUS_STOPPED, text)

    def _on_formed(self, formed: "asyncio.Future[str]") -> None:
        if not formed.cancelled():
            self._notifier.ready(formed.result())
            self._tell(0)

    def _on_patience(self) -> None:
        self._tell(0, f"{self._name}: running, but not yet {self._goal}; see its log")

    def _tell(self, status: int, text: str = "") -> None:
        if self._pipe is not None and not self._is_told:
            self._is_told = True
            self._flush()
            self._pipe.report_status(status, text)

    def _live(self) -> None:
        """Send a watchdog keep-alive, and schedule the next after half the watchdog interval."""
        seconds = self._notifier.watchdog_seconds
        if seconds is not None:
            self._notifier.alive()
            self._alive_timer = self._loop.call_later(seconds / 2, self._live)
