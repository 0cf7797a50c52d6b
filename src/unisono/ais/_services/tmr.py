"""TMR: timers of one program, single or periodic, by the duration or by the wall clock.

Interface:   `Timers`, within the program itself: `start`, `reschedule`, `skip`, `cancel`;
             `deadline` says when to call `expire`, which says what has expired.
Invariants:  the next expiration lies ahead; what was missed is counted, not made up for; a single
             timer is gone when it has expired.
Must not:    reads a clock: each call brings the time.
"""

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from unisono._base.errors import ClusterError, CsError
from unisono._base.event import event
from unisono.ais._limits import AIS_TIMERS_MAX

_NEVER: Final = (1 << 63) - 1


class Clocks(NamedTuple):
    """Nanoseconds of both clocks at one moment."""

    monotonic: int
    wall: int


class Timing(NamedTuple):
    """When a timer expires."""

    first: int
    """A duration, or a time of the wall clock."""
    period: int = 0
    """0: once."""
    is_absolute: bool = False
    """Follow the wall clock when somebody sets it: then ask for the deadline again."""


class Expired(NamedTuple):
    """A timer has expired."""

    timer: int
    data: Any
    times: int
    """How often in all, with those that were missed."""
    missed: int
    """Expirations since the last one that was told."""


@event
class _Timer:
    timing: Timing
    data: Any
    due: int
    """By its clock."""
    count: int
    skips: int


class Timers:
    """All timers of one program."""

    def __init__(self) -> None:
        self._timers: dict[int, _Timer] = {}
        self._last = 0

    def start(self, timing: Timing, data: Any, now: Clocks) -> int:
        """The new timer's number. ClusterError INVALID_PARAM, NO_RESOURCES."""
        if len(self._timers) >= AIS_TIMERS_MAX:
            raise ClusterError(CsError.NO_RESOURCES, f"{AIS_TIMERS_MAX} timers run: cancel some")
        due = _first_due(timing, now)
        self._last += 1
        self._timers[self._last] = _Timer(timing, data, due, 0, 0)
        return self._last

    def reschedule(self, timer: int, timing: Timing, now: Clocks) -> None:
        """Expire at other times from now on. It stays single or periodic."""
        found = self._find(timer)
        due = _first_due(timing, now)
        if bool(timing.period) != bool(found.timing.period):
            raise ClusterError(
                CsError.INVALID_PARAM, "a single timer stays single, a periodic one periodic"
            )
        if due < _clock(timing, now):
            raise ClusterError(CsError.INVALID_PARAM, "this time is over")
        found.timing, found.due, found.skips = timing, due, 0

    def cancel(self, timer: int) -> Any:
        """It does not expire any more; its data."""
        self._find(timer)
        return self._timers.pop(timer).data

    def skip(self, timer: int) -> None:
        """Leave out the next expiration of a periodic timer; twice: the next two."""
        found = self._find(timer)
        if not found.timing.period:
            raise ClusterError(CsError.NOT_EXIST, "a single timer has nothing to skip: cancel it")
        found.skips += 1

    def timing(self, timer: int) -> Timing:
        """As it was started or rescheduled."""
        return self._find(timer).timing

    def remaining(self, timer: int, now: Clocks) -> int:
        """Until the next expiration."""
        found = self._find(timer)
        return max(0, found.due - _clock(found.timing, now))

    @property
    def follow_wall_clock(self) -> bool:
        """Whether `deadline` changes when somebody sets that clock."""
        return any(each.timing.is_absolute for each in self._timers.values())

    def deadline(self, now: Clocks) -> int | None:
        """When `expire` has something to do, by the monotonic clock; None: never."""
        waits = (each.due - _clock(each.timing, now) for each in self._timers.values())
        return min((now.monotonic + max(0, wait) for wait in waits), default=None)

    def expire(self, now: Clocks) -> Iterator[Expired]:
        """Those whose time has come, the earliest first."""
        due = [
            (found.due - _clock(found.timing, now), timer)
            for timer, found in self._timers.items()
            if found.due <= _clock(found.timing, now)
        ]
        for _, timer in sorted(due):
            if timer in self._timers and (expired := self._expire(timer, now)):
                yield expired

    def _expire(self, timer: int, now: Clocks) -> Expired | None:
        found = self._timers[timer]
        period = found.timing.period
        if not period:
            del self._timers[timer]
            return Expired(timer, found.data, 1, 0)
        times = (_clock(found.timing, now) - found.due) // period + 1
        found.due += times * period
        found.count += times
        skipped = min(times, found.skips)
        found.skips -= skipped
        if times == skipped:
            return None
        return Expired(timer, found.data, found.count, times - skipped - 1)

    def _find(self, timer: int) -> _Timer:
        if timer not in self._timers:
            raise ClusterError(CsError.NOT_EXIST, "there is no such timer, or it has expired")
        return self._timers[timer]


def _clock(timing: Timing, now: Clocks) -> int:
    return now.wall if timing.is_absolute else now.monotonic


def _first_due(timing: Timing, now: Clocks) -> int:
    if timing.first < 0 or timing.period < 0:
        raise ClusterError(CsError.INVALID_PARAM, "times are not negative")
    first = timing.first if timing.is_absolute else now.monotonic + timing.first
    return min(first, _NEVER)
