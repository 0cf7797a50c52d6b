"""A node's monotonic clock, which can drift, jump forward or stop.

It models CLOCK_MONOTONIC, the only time source that the state machines see, so wall-clock steps
cannot affect them. It never runs backwards, and equals the scheduler's global time until a fault is
injected.
"""

from typing import Final

from unisono._base.ids import Nanos
from unisono.testing.simulator.scheduler import Scheduler

MILLION: Final = 1_000_000


class NodeClock:
    """The monotonic clock of one node."""

    __slots__ = ("_ppm", "_scheduler", "_since", "_skew", "_stopped_at", "is_skewed")

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self.is_skewed = False
        """Whether this clock may differ from global time."""
        self._skew = 0
        self._ppm = 0
        self._since = 0
        self._stopped_at: int | None = None

    @property
    def now(self) -> Nanos:
        """The current reading of this clock."""
        if not self.is_skewed:
            return self._scheduler.now
        if self._stopped_at is not None:
            return Nanos(self._stopped_at)
        return Nanos(self._running())

    def _running(self) -> int:
        world = self._scheduler.now
        return world + self._skew + (world - self._since) * self._ppm // MILLION

    def to_global_time(self, due: int) -> int:
        """Return the global time at which this clock will have reached `due`."""
        ahead = due - self.now
        if ahead <= 0:
            return self._scheduler.now
        return self._scheduler.now + ahead * MILLION // (MILLION + self._ppm) + 1

    def drift(self, parts_per_million: int) -> None:
        """Make the clock run faster than global time by the given rate, or slower if negative."""
        world = self._scheduler.now
        self._skew += (world - self._since) * self._ppm // MILLION
        self._since = world
        self._ppm = parts_per_million
        self.is_skewed = True

    def leap(self, nanoseconds: int) -> None:
        """Jump the clock forward."""
        self._skew += max(0, nanoseconds)
        self.is_skewed = True

    def stop(self) -> None:
        """Stop the clock until `run` is called."""
        if self._stopped_at is None:
            self._stopped_at = self.now
            self.is_skewed = True

    def run(self) -> None:
        """Restart a stopped clock from the time at which it stopped."""
        if self._stopped_at is not None:
            self._skew -= self._running() - self._stopped_at
            self._stopped_at = None
