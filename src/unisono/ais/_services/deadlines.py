"""What is due when, by agreed time.

Interface:   `set`, `cancel`, `next`, `take_due`.
Invariants:  a deadline belongs to an object's number, which is never used again, so that no late
             one can meet another object; equal times go by key. The objects hold the truth: after
             a state transfer these are made again from them.
"""

from heapq import heapify, heappop, heappush
from typing import Final, TypeAlias

from unisono.ais._wire.objects import END

Key: TypeAlias = tuple[int, int, int, bytes]
"""Kind of object, its number, and what of it."""
_STALE_MIN: Final = 64


class Deadlines:
    """One time for each key."""

    __slots__ = ("_heap", "_times")

    def __init__(self) -> None:
        self._times: dict[Key, int] = {}
        self._heap: list[tuple[int, Key]] = []
        """May have entries that do not hold any more."""

    def set(self, key: Key, time: int) -> None:
        """Replace the deadline of `key`; `END`: it has none."""
        self.cancel(key)
        if time < END:
            self._times[key] = time
            heappush(self._heap, (time, key))
        if len(self._heap) > 2 * len(self._times) + _STALE_MIN:
            self._heap = [(time, key) for key, time in self._times.items()]
            heapify(self._heap)

    def cancel(self, key: Key) -> None:
        """It has none."""
        self._times.pop(key, None)

    def next(self) -> int:
        """The earliest; `END` without any."""
        while self._heap:
            time, key = self._heap[0]
            if self._times.get(key) == time:
                return time
            heappop(self._heap)
        return END

    def is_due(self, now: int) -> bool:
        """Whether `take_due` may have something: a quick look that all operations begin with."""
        return bool(self._heap) and self._heap[0][0] <= now

    def take_due(self, now: int) -> Key | None:
        """The first that is due, removed; None if there is none."""
        if self.next() > now:
            return None
        _, key = heappop(self._heap)
        del self._times[key]
        return key
