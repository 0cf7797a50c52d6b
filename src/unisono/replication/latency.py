"""The rates and latency of requests, commits and disk writes. The caller supplies the time."""

from bisect import bisect_left
from collections import deque
from dataclasses import dataclass
from math import inf
from typing import Final

BUCKET_SECONDS: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0)
"""The upper bounds of the histogram's buckets. One more bucket is unbounded."""
RECENT_SECONDS: Final = 60.0
RECENT_SAMPLES_MAX: Final = 256
RATE_SECONDS: Final = 10


@dataclass(frozen=True, slots=True)
class Latency:
    """A summary of the last minute, and a histogram since the start."""

    samples: int
    median_seconds: float
    max_seconds: float
    pending_seconds: float
    """The age of the operation in flight, or 0."""
    buckets: tuple[int, ...]
    total_seconds: float
    per_second: float
    """The rate of measurements during the last `RATE_SECONDS`."""


class LatencyMeter:
    """Times one operation with `started_at` and `stop`, or overlapping ones with `record`."""

    def __init__(self) -> None:
        self.started_at: float | None = None
        """Set by the caller when an operation begins."""
        self._buckets = [0] * (len(BUCKET_SECONDS) + 1)
        self._total_seconds = 0.0
        self._recent: deque[tuple[float, float]] = deque(maxlen=RECENT_SAMPLES_MAX)
        self._marks: deque[tuple[float, int]] = deque(maxlen=RATE_SECONDS + 1)
        """The time and the number of earlier measurements, at most once per second."""
        self._mark_due = -inf

    def stop(self, now: float) -> None:
        """Record that the operation has ended."""
        assert self.started_at is not None
        self.record(self.started_at, now)
        self.started_at = None

    def record(self, started_at: float, now: float) -> None:
        """Add a measurement."""
        if now >= self._mark_due:
            self._mark_due = now + 1
            self._marks.append((now, sum(self._buckets)))
        seconds = now - started_at
        self._buckets[bisect_left(BUCKET_SECONDS, seconds)] += 1
        self._total_seconds += seconds
        self._recent.append((now, seconds))

    def is_idle_since(self, time: float) -> bool:
        """Return True if no operation has been in flight since `time`."""
        return self.started_at is None and not (self._recent and self._recent[-1][0] > time)

    def summarize(self, now: float) -> Latency:
        """Return the measurements so far."""
        recent = sorted(seconds for at, seconds in self._recent if at > now - RECENT_SECONDS)
        count = sum(self._buckets)
        # The first mark in a period is half a second late on average.
        earlier = next((n for at, n in self._marks if at > now - RATE_SECONDS - 0.5), count)
        return Latency(
            samples=len(recent),
            median_seconds=recent[(len(recent) - 1) // 2] if recent else 0.0,
            max_seconds=max(recent, default=0.0),
            pending_seconds=0.0 if self.started_at is None else now - self.started_at,
            buckets=tuple(self._buckets),
            total_seconds=self._total_seconds,
            per_second=(count - earlier) / RATE_SECONDS,
        )
