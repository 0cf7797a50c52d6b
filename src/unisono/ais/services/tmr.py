"""The timer service (TMR): one-shot and periodic timers within one process.

Missed expirations of a periodic timer are counted rather than delivered, and a one-shot timer is
removed when it expires. This module reads no clock: the caller passes in the time and calls
`Timers.expire` at `Timers.deadline`.
"""

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from unisono._base.errors import ClusterError, CsError
from unisono._base.event import event
from unisono.ais.limits import AIS_TIMERS_MAX

_NEVER: Final = (1 << 63) - 1


class Clocks(NamedTuple):
    """Simultaneous readings of the monotonic and wall clocks, in nanoseconds."""

    monotonic: int
    wall: int


class Timing(NamedTuple):
    """The schedule of a timer."""

    first: int
    """The first expiration in nanoseconds: a duration, or a wall-clock time if `is_absolute`."""
    period: int = 0
    """The period in nanoseconds, or 0 for a one-shot timer."""
    is_absolute: bool = False
    """Whether the timer follows the wall clock. If that is set, recompute the deadline."""


class Expired(NamedTuple):
    """The report of a timer's expiration."""

    timer: int
    data: Any
    times: int
    """The total number of expirations, including missed ones."""
    missed: int
    """The number of expirations missed since the previous report."""


@event
class _Timer:
    timing: Timing
    data: Any
    due: int
    """The next expiration, on the clock that the timer follows."""
    count: int
    skips: int


class Timers:
    """The timers of one process."""

    def __init__(self) -> None:
        self._timers: dict[int, _Timer] = {}
        self._last = 0

    def start(self, timing: Timing, data: Any, now: Clocks) -> int:
        """Start a timer and return its ID.

        Raises:
            ClusterError: With INVALID_PARAM for a negative time, or NO_RESOURCES for too many
                timers.
        """
        if len(self._timers) >= AIS_TIMERS_MAX:
            raise ClusterError(CsError.NO_RESOURCES, f"too many timers (maximum {AIS_TIMERS_MAX})")
        due = _first_due(timing, now)
        self._last += 1
        self._timers[self._last] = _Timer(timing, data, due, 0, 0)
        return self._last

    def reschedule(self, timer: int, timing: Timing, now: Clocks) -> None:
        """Change a timer's schedule. It cannot switch between one-shot and periodic."""
        entry = self._find(timer)
        due = _first_due(timing, now)
        if bool(timing.period) != bool(entry.timing.period):
            raise ClusterError(
                CsError.INVALID_PARAM,
                "cannot reschedule a one-shot timer as periodic, or vice versa",
            )
        if due < _clock(timing, now):
            raise ClusterError(CsError.INVALID_PARAM, f"expiration time {due} is in the past")
        entry.timing, entry.due, entry.skips = timing, due, 0

    def cancel(self, timer: int) -> Any:
        """Cancel a timer and return its data."""
        self._find(timer)
        return self._timers.pop(timer).data

    def skip(self, timer: int) -> None:
        """Skip the next expiration of a periodic timer. Repeated calls accumulate."""
        entry = self._find(timer)
        if not entry.timing.period:
            raise ClusterError(
                CsError.NOT_EXIST,
                "cannot skip an expiration of a one-shot timer: cancel it instead",
            )
        entry.skips += 1

    def timing(self, timer: int) -> Timing:
        """Return the timer's current schedule."""
        return self._find(timer).timing

    def remaining(self, timer: int, now: Clocks) -> int:
        """Return the time until the next expiration, in nanoseconds."""
        entry = self._find(timer)
        return max(0, entry.due - _clock(entry.timing, now))

    @property
    def follow_wall_clock(self) -> bool:
        """Whether setting the wall clock changes `deadline`."""
        return any(entry.timing.is_absolute for entry in self._timers.values())

    def deadline(self, now: Clocks) -> int | None:
        """Return the monotonic time at which to call `expire`, or None if there are no timers."""
        waits = (entry.due - _clock(entry.timing, now) for entry in self._timers.values())
        return min((now.monotonic + max(0, wait) for wait in waits), default=None)

    def expire(self, now: Clocks) -> Iterator[Expired]:
        """Yield the timers that are due, earliest first."""
        due = [
            (entry.due - _clock(entry.timing, now), timer)
            for timer, entry in self._timers.items()
            if entry.due <= _clock(entry.timing, now)
        ]
        for _, timer in sorted(due):
            if timer in self._timers and (expired := self._expire(timer, now)):
                yield expired

    def _expire(self, timer: int, now: Clocks) -> Expired | None:
        entry = self._timers[timer]
        period = entry.timing.period
        if not period:
            del self._timers[timer]
            return Expired(timer, entry.data, 1, 0)
        times = (_clock(entry.timing, now) - entry.due) // period + 1
        entry.due += times * period
        entry.count += times
        skipped = min(times, entry.skips)
        entry.skips -= skipped
        if times == skipped:
            return None
        return Expired(timer, entry.data, entry.count, times - skipped - 1)

    def _find(self, timer: int) -> _Timer:
        if timer not in self._timers:
            raise ClusterError(CsError.NOT_EXIST, f"timer {timer} does not exist or has expired")
        return self._timers[timer]


def _clock(timing: Timing, now: Clocks) -> int:
    return now.wall if timing.is_absolute else now.monotonic


def _first_due(timing: Timing, now: Clocks) -> int:
    if timing.first < 0 or timing.period < 0:
        raise ClusterError(
            CsError.INVALID_PARAM,
            f"timer times must not be negative, got first={timing.first} and "
            f"period={timing.period}",
        )
    first = timing.first if timing.is_absolute else now.monotonic + timing.first
    return min(first, _NEVER)
