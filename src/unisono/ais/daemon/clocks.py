"""The daemon's readings of the cluster's clocks, and a timer for the state's next deadline.

`unisono.ais.services.context` describes the clocks.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from unisono._base.ids import SECOND
from unisono._os.wall_clock import wall_time
from unisono.ais.services.context import CLOCK_TOLERANCE_NS, ClusterClock, Context
from unisono.ais.wire.objects import END

_SLACK_SECONDS: Final = 0.001
"""A margin for event loop timers, which can fire slightly early."""


class Clocks:
    """Estimates the cluster time and the steady time between operations."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._cluster = ClusterClock(wall_time(), self._monotonic())
        self._cluster.pause(self._monotonic())
        self._steady: ClusterClock | None = None
        self._has_announced = False
        self._announced_offset = 0
        """The wall clock's distance from the monotonic clock at the last announcement."""

    @property
    def has_steady_time(self) -> bool:
        """Whether `start_steady_time` has been called."""
        return self._steady is not None

    @property
    def was_wall_clock_set(self) -> bool:
        """Whether the wall clock has jumped since the last announcement."""
        return abs(wall_time() - self._monotonic() - self._announced_offset) > CLOCK_TOLERANCE_NS

    def now(self) -> int:
        """Return the current cluster time, in nanoseconds."""
        return self._cluster.read(self._monotonic())

    def announce(self) -> tuple[int, int]:
        """Return the wall-clock time and the steady time for an `Announcement`."""
        wall, monotonic = wall_time(), self._monotonic()
        self._has_announced, self._announced_offset = True, wall - monotonic
        return wall, self._steady.read(monotonic) if self._steady else 0

    def to_steady_time(self, wall: int) -> int:
        """Convert a local wall-clock time."""
        assert self._steady is not None
        return self._steady.convert(wall, wall_time(), self._monotonic())

    def start_steady_time(self, context: Context) -> None:
        """Take the steady time from a state that has counted the last outage."""
        self._steady = ClusterClock(self.now() + context.downtime, self._monotonic())

    def follow(self, context: Context) -> None:
        """Follow the state's time. A daemon that has just started discards its own wall clock."""
        monotonic = self._monotonic()
        if self._has_announced or not context.now:
            self._cluster.follow(context.now, monotonic)
        else:
            self._cluster.adopt(context.now, monotonic)
        if self._steady is not None:
            self._steady.follow(context.steady_time, monotonic)

    def pause(self) -> None:
        """Stop the cluster time."""
        self._cluster.pause(self._monotonic())

    def resume(self, context: Context) -> None:
        """Let the cluster time continue, or start it at the wall clock if the state is new."""
        self._cluster.resume(self._monotonic())
        if not context.now:
            self._cluster.adopt(wall_time(), self._monotonic())

    def _monotonic(self) -> int:
        return int(self._loop.time() * SECOND)


class DeadlineTimer:
    """Calls `on_due` once the cluster time, which `now` returns, reaches a deadline."""

    def __init__(self, now: Callable[[], int], on_due: Callable[[], None]) -> None:
        self._now = now
        self._on_due = on_due
        self._due = END
        self._handle: asyncio.TimerHandle | None = None

    def set(self, due: int) -> None:
        """Replace the deadline. `END` means that there is none."""
        if due == self._due:
            return
        self.cancel()
        if due < END:
            seconds = max(0, due - self._now()) / SECOND + _SLACK_SECONDS
            self._due, self._handle = (
                due,
                asyncio.get_running_loop().call_later(seconds, self._fire),
            )

    def cancel(self) -> None:
        """Remove the deadline. This is idempotent."""
        if self._handle is not None:
            self._handle.cancel()
        self._due, self._handle = END, None

    def _fire(self) -> None:
        self.cancel()
        self._on_due()
