"""Corosync's warnings about a late token, a daemon that was not scheduled and a failed member.

The ring does not act on any of them, so they are derived from outside it and cost nothing per
token. See timer_function_orf_token_warning in Corosync's exec/totemsrp.c and
timer_function_scheduler_timeout in its exec/main.c.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Final

from unisono._base.ids import MS, SECOND, Nanos
from unisono._base.log_events import Log, LogEvent
from unisono.engine.config.settings import RingSettings
from unisono.engine.core import parse_membership
from unisono.engine.totem import State, Totem

CHECKS_PER_TOKEN_TIMEOUT: Final = 3
NOT_SCHEDULED_PERCENT: Final = 80
"""The longest acceptable gap between two checks, as a percentage of the token timeout."""


class RingWarnings:
    """Watches the ring with one timer, and follows its log events."""

    def __init__(
        self,
        totem: Callable[[], Totem],
        *,
        on_log: Callable[[Log], None],
        clock: Callable[[], int],
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self._totem = totem
        self._on_log = on_log
        self._clock = clock
        self._loop = loop
        self._timer: asyncio.TimerHandle | None = None
        self._warned_at = 0
        self.leaving: set[int] = set()
        """The nodes that have announced their departure since the last ring was formed."""

    def watch(self, settings: RingSettings) -> None:
        """Start the timer, or restart it with the thresholds of reloaded settings."""
        self.close()
        self._check(settings, self._clock())

    def close(self) -> None:
        """Stop the timer."""
        if self._timer is not None:
            self._timer.cancel()

    def on_log(self, entry: Log) -> None:
        """Name the members that a new ring has lost although they did not announce it."""
        if entry.event is LogEvent.NODE_LEAVING:
            self.leaving.add(entry.a)
        elif entry.event is LogEvent.VIEW_INSTALLED:
            _, left = parse_membership(entry.text)
            if failed := " ".join(str(node) for node in left if node not in self.leaving):
                self._on_log(Log(LogEvent.MEMBERS_FAILED, text=failed))
            self.leaving.clear()

    def _check(self, settings: RingSettings, checked_at: int) -> None:
        now = Nanos(self._clock())
        limit_ms = settings.token_timeout_ns * NOT_SCHEDULED_PERCENT / 100 / MS
        if (gap_ms := (now - checked_at) // MS) > limit_ms:
            self._on_log(
                Log(LogEvent.NOT_SCHEDULED, gap_ms, time.time_ns() // MS, f"{limit_ms:.4f}")
            )
        wait_ns = settings.token_timeout_ns // CHECKS_PER_TOKEN_TIMEOUT
        if settings.token_warning_percent:
            wait_ns = min(wait_ns, self._check_token(settings, now))
        self._timer = self._loop.call_later(wait_ns / SECOND, self._check, settings, now)

    def _check_token(self, settings: RingSettings, now: Nanos) -> int:
        """Warn if the token is late, and return the time until the next warning can be due."""
        # An idle ring holds the token for most of the retransmit timeout, which is no delay.
        interval_ns = max(
            settings.token_timeout_ns * settings.token_warning_percent // 100,
            settings.token_retransmit_ns,
        )
        if self._totem().state is not State.OPERATIONAL:
            return interval_ns
        silence_ns = self._totem().statistics(now)["token_silence_ns"]
        wait_ns = interval_ns - min(silence_ns, now - self._warned_at)
        if wait_ns > 0:
            return wait_ns
        self._warned_at = now
        self._on_log(Log(LogEvent.TOKEN_LATE, silence_ns // MS))
        return interval_ns
