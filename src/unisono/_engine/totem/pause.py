"""Pause: notices that this process stood still, so that what it reads now may be out of date.

Corosync:    corosync exec/totemsrp.c (pause_flush).
Invariants:  a process that slept past the token time-out acts on that before it reads anything that
             waited for it: the others have formed a ring without it.
"""

from typing import Final

from unisono._base.ids import MS, Nanos
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Discard, Log
from unisono._engine.totem.context import Context
from unisono._engine.totem.timers import Timer

TICKS_PER_TOKEN_TIMEOUT: Final = 5


class PauseDetector:
    """A timer that should tick often; when it has not, nobody was there to look at it."""

    __slots__ = ("_context", "_ticked_at")

    def __init__(self, context: Context) -> None:
        self._context = context
        self._ticked_at = 0

    def tick(self, now: Nanos) -> None:
        """The process runs; look again soon."""
        self._ticked_at = now
        pause = self._context.settings.token_timeout_ns // TICKS_PER_TOKEN_TIMEOUT
        self._context.timers.row[Timer.PAUSE_TICK] = now + pause

    def was_paused(self, now: Nanos) -> bool:
        """Whether the process stood still until now."""
        return now - self._ticked_at > self._context.settings.token_timeout_ns // 2

    def has_missed_token(self, now: Nanos) -> bool:
        """Whether it did so past the token time-out."""
        return self._context.timers.row[Timer.TOKEN] <= now and self.was_paused(now)

    def flush_stale_input(self, now: Nanos) -> None:
        """What waits unread was sent to a member that the others have given up meanwhile."""
        effects = self._context.effects
        effects.append(Log(LogEvent.PAUSE_DETECTED, (now - self._ticked_at) // MS))
        self._ticked_at = now
        effects.append(Discard())
