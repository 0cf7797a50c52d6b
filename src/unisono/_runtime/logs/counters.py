"""Counters: how often each log event was made since the daemon started.

Invariants:  one entry per log event, so the memory is bounded by the table of log events.
"""

import time

from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log


class Counters:
    """Counts log events; `snapshot` is what `unisono status` shows."""

    __slots__ = ("_started", "counts")

    def __init__(self) -> None:
        self.counts = dict.fromkeys(LogEvent, 0)
        """By log event, for who counts so often that a call for it is too much."""
        self._started = time.monotonic()

    def count(self, entry: Log) -> None:
        """Count one log event."""
        self.counts[entry.event] += 1

    def of(self, event: LogEvent) -> int:
        """How often `event` was made."""
        return self.counts[event]

    @property
    def uptime_seconds(self) -> float:
        """Seconds since the counting began."""
        return time.monotonic() - self._started

    def snapshot(self) -> dict[str, int]:
        """Every log event made at least once, by its name in small letters, in numerical order."""
        return {event.name.lower(): count for event, count in sorted(self.counts.items()) if count}
