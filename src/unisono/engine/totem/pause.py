"""Detection of process pauses, after which unread input may be stale.

A process that was suspended for longer than the token timeout has been excluded by the other
members. It must handle the token loss before it reads any buffered datagram. See pause_flush in
Corosync's exec/totemsrp.c.
"""

from typing import Final

from unisono._base.ids import MS, Nanos
from unisono._base.log_events import Log, LogEvent
from unisono.engine.ring_interface import Discard
from unisono.engine.totem.context import NEVER, Context, Timer

TICKS_PER_TOKEN_TIMEOUT: Final = 5


class PauseDetector:
    """Detects that the process was not running, by means of a periodic timer that fires late."""

    __slots__ = ("_context", "_ticked_at", "is_flushing", "resumed_at")

    def __init__(self, context: Context) -> None:
        self._context = context
        self._ticked_at = 0
        self.resumed_at = -NEVER
        """When a pause was last noticed."""
        self.is_flushing = False
        """Whether the driver has yet to see `Discard`, so that input may be as old as the pause."""

    def tick(self, now: Nanos) -> None:
        """Record that the process is running and schedule the next tick."""
        self._ticked_at = now
        interval = self._context.settings.token_timeout_ns // TICKS_PER_TOKEN_TIMEOUT
        self._context.timers.deadlines[Timer.PAUSE_TICK] = now + interval

    def reconfigure(self, now: Nanos) -> None:
        """Restart a pending tick, which would look like a pause under a shorter token timeout."""
        if now < self._context.timers.deadlines[Timer.PAUSE_TICK] != NEVER:
            self.tick(now)

    def was_paused(self, now: Nanos) -> bool:
        """Return True if the last tick was more than half a token timeout ago."""
        return now - self._ticked_at > self._context.settings.token_timeout_ns // 2

    def has_missed_token(self, now: Nanos) -> bool:
        """Return True if the token timeout expired while the process was paused."""
        return self._context.timers.deadlines[Timer.TOKEN] <= now and self.was_paused(now)

    def extend(self, timer: Timer, now: Nanos) -> None:
        """Postpone a running timer by the length of the pause."""
        deadlines = self._context.timers.deadlines
        if deadlines[timer] != NEVER:
            deadlines[timer] += now - self._ticked_at

    def flush_stale_input(self, now: Nanos) -> None:
        """Log the pause and ask the driver to discard all unread datagrams."""
        effects = self._context.effects
        effects.append(Log(LogEvent.PAUSE_DETECTED, (now - self._ticked_at) // MS))
        self._ticked_at = self.resumed_at = now
        self.is_flushing = True
        effects.append(Discard())
