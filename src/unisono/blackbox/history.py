"""The history: a second, small recorder for the events that explain an outage.

A busy ring overwrites the main recorder within seconds. The history omits routine events and
rate-limits each of the others, so that it still covers the last minute.
"""

import time
from collections.abc import Callable
from typing import Final

from unisono._base.ids import SECOND
from unisono._base.log_events import LOG_MESSAGES, Level, Log, LogEvent
from unisono.blackbox.recorder import Blackbox

HISTORY_CELLS: Final = 8_192
BURST_MAX: Final = 64
"""The number of events of one kind after which only one per second is recorded."""
NOTABLE_EVENTS: Final = frozenset(
    (
        *(event for event, message in LOG_MESSAGES.items() if message.level >= Level.INFO),
        LogEvent.CONSENSUS_TIMEOUT,
        LogEvent.NODE_LEAVING,
        LogEvent.PEER_GONE,
        LogEvent.STATE_ENTERED,
        LogEvent.TIMER_LATE,
    )
)
"""The events that belong in the history, whatever the log level is."""


class History:
    """A recorder with a token bucket for each kind of event, and one for all log lines."""

    __slots__ = ("_full_at", "recorder")

    def __init__(self, node_id: int, report: Callable[[Log], None]) -> None:
        self.recorder = Blackbox(node_id, cells=HISTORY_CELLS, report=report)
        self._full_at: dict[LogEvent | None, int] = {}

    def record(self, entry: Log) -> None:
        """Record one of `NOTABLE_EVENTS`."""
        if self._admit(entry.event):
            self.recorder.record(entry.event, entry.a, entry.b, entry.text)

    def log(self, priority: int, subsystem: str, text: str) -> None:
        """Record a log line."""
        if self._admit(None):
            self.recorder.log(priority, subsystem, text)

    def _admit(self, kind: LogEvent | None) -> bool:
        now = time.monotonic_ns()
        full_at = max(self._full_at.get(kind, now), now) + SECOND
        if full_at > now + BURST_MAX * SECOND:
            return False
        self._full_at[kind] = full_at
        return True
