"""Process-local timers (TMR), which need no daemon."""

from __future__ import annotations

from typing import Self

from unisono._base.ids import SECOND
from unisono._os.wall_clock import wall_time
from unisono.ais.client.aio.backend import now, sleep
from unisono.ais.client.values import nanoseconds
from unisono.ais.services.tmr import Clocks, Expired, Timers, Timing


class Timer:
    """A one-shot or periodic timer. Iterate over it to wait for its expirations.

    Expirations do not queue up. If the caller falls behind, the next value's `missed` attribute
    says how many it has missed.

    Args:
        after: Time until the first expiration, in seconds.
        period: Time between expirations, in seconds, or 0 for a one-shot timer.

    Raises:
        ClusterError: With code INVALID_PARAM, if a time is negative.

    Example:
        >>> async for expiration in ais.Timer(0.001):
        ...     print(expiration.missed)
        0
    """

    def __init__(self, after: float, period: float = 0.0) -> None:
        self._timers = Timers()
        timing = Timing(nanoseconds(after), nanoseconds(period))
        self._number = self._timers.start(timing, None, _clocks())

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Expired:
        while True:
            clocks = _clocks()
            for expired in self._timers.expire(clocks):
                return expired
            deadline = self._timers.deadline(clocks)
            if deadline is None:
                raise StopAsyncIteration
            await sleep((deadline - clocks.monotonic) / SECOND)

    @property
    def remaining(self) -> float:
        """The time until the next expiration, in seconds.

        Raises:
            ClusterError: With code NOT_EXIST, if the timer has finished or been cancelled.
        """
        return self._timers.remaining(self._number, _clocks()) / SECOND

    def reschedule(self, after: float, period: float = 0.0) -> None:
        """Change the timer's schedule. A wait in progress notices this only when it next wakes.

        Args:
            after: Time from now until the next expiration, in seconds.
            period: Time between expirations, in seconds, or 0 for a one-shot timer.

        Raises:
            ClusterError: With code INVALID_PARAM on an attempt to switch between one-shot and
                periodic, or NOT_EXIST if the timer has finished.
        """
        timing = Timing(nanoseconds(after), nanoseconds(period))
        self._timers.reschedule(self._number, timing, _clocks())

    def skip(self) -> None:
        """Skip the next expiration.

        Raises:
            ClusterError: With code NOT_EXIST, if the timer is not periodic or has been cancelled.
        """
        self._timers.skip(self._number)

    def cancel(self) -> None:
        """Stop the timer, which ends the iteration.

        Raises:
            ClusterError: With code NOT_EXIST, if the timer has already finished.
        """
        self._timers.cancel(self._number)


def _clocks() -> Clocks:
    return Clocks(int(now() * SECOND), wall_time())
