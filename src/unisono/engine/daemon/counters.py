"""Per-event counters since the daemon started."""

import time

from unisono._base.log_events import Log, LogEvent


class Counters:
    """The number of occurrences of each log event, as shown by `unisono status`."""

    __slots__ = ("_started", "counts")

    def __init__(self) -> None:
        self.counts = dict.fromkeys(LogEvent, 0)
        """The count for each event. Hot paths increment it directly to save a call."""
        self._started = time.monotonic()

    def count(self, entry: Log) -> None:
        self.counts[entry.event] += 1

    def of(self, event: LogEvent) -> int:
        """Return the number of occurrences of `event`."""
        return self.counts[event]

    @property
    def uptime_seconds(self) -> float:
        """Seconds since the counters were created."""
        return time.monotonic() - self._started

    def snapshot(self) -> dict[str, int]:
        """Return the non-zero counts by lower-case event name, ordered by event number."""
        return {event.name.lower(): count for event, count in sorted(self.counts.items()) if count}
