"""Measurement of the times during which this process did not run.

A pause shows as a timer that fires late, so its measured length is a lower bound. An idle node has
few timers. After a pause it therefore ticks rapidly for a while, to measure the next ones exactly.
"""

from collections import deque
from typing import Final

from unisono._base.ids import MS, SECOND, Nanos
from unisono.engine.diagnosis.history import History, Subject
from unisono.engine.incidents import Kind
from unisono.engine.limits import PAUSE_NS_MIN

LONG_PAUSE_NS: Final = SECOND
TICK_NS: Final = 40 * MS
STUTTER_WINDOW_NS: Final = 5 * SECOND
STUTTER_PAUSES_MIN: Final = 4
STUTTER_PERCENT_MIN: Final = 35
RECENT_NS: Final = 60 * SECOND


class Pauses:
    """The recent pauses of the local process."""

    __slots__ = ("_history", "_node", "_recent", "count", "total_ns")

    def __init__(self, node: int, history: History) -> None:
        self._node = node
        self._history = history
        self._recent: deque[tuple[Nanos, int]] = deque(maxlen=RECENT_NS // PAUSE_NS_MIN)
        """The end and the length of each pause, oldest first."""
        self.count = 0
        self.total_ns = 0

    def on_late(self, late_ns: int, now: Nanos) -> None:
        """Account for a timer that fired `late_ns` late. Several may reveal the same pause."""
        if late_ns < PAUSE_NS_MIN:
            return
        if self._recent and now - late_ns < self._recent[-1][0] - TICK_NS:
            return
        self._recent.append((now, late_ns))
        self.count += 1
        self.total_ns += late_ns
        kind = Kind.PAUSED if late_ns >= LONG_PAUSE_NS else Kind.SHORT_PAUSE
        detail = f"the process did not run for at least {late_ns / SECOND:.1f} s"
        self._history.record(Subject(kind, self._node), now, detail, late_ns // MS, late_ns)

    def next_tick(self, now: Nanos) -> Nanos | None:
        """Return when a timer should fire in order to measure further pauses, or None."""
        is_alert = self._recent and now - self._recent[-1][0] < STUTTER_WINDOW_NS
        return Nanos(now + TICK_NS) if is_alert else None

    def check_stuttering(self, now: Nanos) -> None:
        """Begin or end the incident of a process that pauses again and again."""
        subject = Subject(Kind.STUTTERING, self._node)
        lengths = self.lengths(now, STUTTER_WINDOW_NS)
        percent = min(100, 100 * sum(lengths) // STUTTER_WINDOW_NS)
        if len(lengths) >= STUTTER_PAUSES_MIN and percent >= STUTTER_PERCENT_MIN:
            detail = f"the process was paused {percent}% of the time"
            self._history.begin(subject, now - STUTTER_WINDOW_NS, detail, percent)
        elif self._recent:
            self._history.end(subject, self._recent[-1][0])

    def lengths(self, now: Nanos, window_ns: int = RECENT_NS) -> list[int]:
        """Return the lengths of the pauses that ended within the last `window_ns`."""
        return [length for end, length in self._recent if now - end < window_ns]
