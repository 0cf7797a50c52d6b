# Generated from src/unisono/ais/_client/aio/timers.py by tools/generate_blocking.py: edit that file.
"""Timers of this program: nobody else knows them, and no daemon is needed."""

from __future__ import annotations

from typing import Self

from unisono._base.ids import SECOND
from unisono._linux.wall_clock import wall_time
from unisono.ais._client.sync.backend import now, sleep
from unisono.ais._client.values import nanoseconds
from unisono.ais._services.tmr import Clocks, Expired, Timers, Timing


class Timer:
    """Expires after some seconds, perhaps again and again: `for expired in Timer(1.0)`.

    Who comes late is told how many expirations he missed; none is made up for.
    """

    def __init__(self, after: float, period: float = 0.0) -> None:
        self._timers = Timers()
        timing = Timing(nanoseconds(after), nanoseconds(period))
        self._number = self._timers.start(timing, None, _clocks())

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Expired:
        while True:
            clocks = _clocks()
            for expired in self._timers.expire(clocks):
                return expired
            deadline = self._timers.deadline(clocks)
            if deadline is None:
                raise StopIteration
            sleep((deadline - clocks.monotonic) / SECOND)

    @property
    def remaining(self) -> float:
        """Seconds until the next expiration. ClusterError NOT_EXIST after the last one."""
        return self._timers.remaining(self._number, _clocks()) / SECOND

    def reschedule(self, after: float, period: float = 0.0) -> None:
        """Other times from now on; who waits already notices it when he wakes."""
        timing = Timing(nanoseconds(after), nanoseconds(period))
        self._timers.reschedule(self._number, timing, _clocks())

    def skip(self) -> None:
        """Leave out the next expiration of a periodic timer."""
        self._timers.skip(self._number)

    def cancel(self) -> None:
        """It does not expire any more."""
        self._timers.cancel(self._number)


def _clocks() -> Clocks:
    return Clocks(int(now() * SECOND), wall_time())
