"""Measuring the CPU time of short steps without a system call for each."""

from collections.abc import Callable
from time import perf_counter, thread_time
from typing import Final

from unisono._base.inline_calls import run_inline

SAMPLE_SECONDS: Final = 0.01
"""The minimum time between two readings of the thread's CPU clock, and so the maximum error."""


class Stopwatch:
    """Uses elapsed time, capped by CPU time so that no client is blamed for a pause of the member.

    Steps must not be nested. In a simulation, which must be deterministic, they take no time.
    """

    def __init__(self) -> None:
        self.start: Callable[[], float] = float if run_inline.get() else perf_counter
        """Returns the argument for `stop`."""
        self.cpu_time: Callable[[], float] = float if run_inline.get() else thread_time
        self._sample = self.cpu_time()
        self._sample_due = 0.0

    def stop(self, started_at: float) -> float:
        """Return the seconds that a step has taken."""
        now = self.start()
        if now < self._sample_due:
            return now - started_at
        previous, self._sample = self._sample, self.cpu_time()
        self._sample_due = now + SAMPLE_SECONDS
        return min(now - started_at, self._sample - previous)
