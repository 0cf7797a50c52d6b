"""A discrete-event scheduler whose virtual time jumps to the next deadline.

Calls that are due at the same time run in the order in which they were scheduled. The scheduler
never sleeps, reads a real clock or uses randomness.
"""

from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any, Final

from unisono._base.ids import Nanos

CALLS_PER_INSTANT_MAX: Final = 50_000
"""The maximum number of calls at one instant. More indicate that a state machine is spinning."""
CALLS_MAX: Final = 600_000
"""The maximum number of calls per run. A typical run needs a few thousand."""


class Livelock(Exception):
    """Raised when the simulation keeps executing calls while virtual time barely advances."""


class Scheduler:
    """A priority queue of calls, ordered by virtual time in nanoseconds."""

    __slots__ = ("_heap", "_ordinal", "calls", "calls_max", "instant_calls_max", "now")

    def __init__(self, calls_max: int = CALLS_MAX) -> None:
        self.now: Nanos = Nanos(0)
        self.calls = 0
        self.calls_max = calls_max
        self.instant_calls_max = CALLS_PER_INSTANT_MAX
        self._heap: list[tuple[Nanos, int, Callable[..., None], tuple[Any, ...]]] = []
        self._ordinal = 0

    def at(self, time: int, call: Callable[..., None], *arguments: Any) -> None:
        """Schedule `call(*arguments)` at `time`, or at the current time if that has passed."""
        self._ordinal += 1
        due = Nanos(time) if time > self.now else self.now  # `max` takes four times as long
        heappush(self._heap, (due, self._ordinal, call, arguments))

    def after(self, delay: int, call: Callable[..., None], *arguments: Any) -> None:
        """Schedule `call(*arguments)` to run `delay` nanoseconds from now."""
        self.at(self.now + delay, call, *arguments)

    def run_until(self, time: int, stop: Callable[[], bool] | None = None) -> bool:
        """Run all calls that are due by `time`. Return True if `stop()` ended the loop early.

        Raises:
            Livelock: If more than `instant_calls_max` calls run at one instant, or more than
                `calls_max` in total.
        """
        heap = self._heap
        spins = 0
        while heap and heap[0][0] <= time:
            due, _, call, arguments = heappop(heap)
            if due > self.now:
                self.now = due
                spins = 0
            spins += 1
            if spins > self.instant_calls_max:
                raise Livelock(
                    f"time is stuck at {self.now} ns after {spins} calls; last call: "
                    f"{call.__qualname__}"
                )
            self.calls += 1
            if self.calls > self.calls_max:
                raise Livelock(
                    f"exceeded the limit of {self.calls_max} calls, with {spins} of them at "
                    f"{self.now} ns"
                )
            call(*arguments)
            if stop is not None and stop():
                return True
        if time > self.now:
            self.now = Nanos(time)
        return False

    @property
    def waiting(self) -> int:
        """The number of scheduled calls that have not run yet."""
        return len(self._heap)
