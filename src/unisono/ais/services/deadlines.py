"""A priority queue of deadlines in cluster time.

Keys contain an object ID, which is never reused, so a stale deadline cannot affect another object.
Ties are broken by key. The queue is derived data and is rebuilt from the objects after a state
transfer.
"""

from heapq import heapify, heappop, heappush
from typing import Final, TypeAlias

from unisono.ais.wire.objects import END

Key: TypeAlias = tuple[int, int, int, bytes]
"""The object's kind and ID, followed by two service-specific values."""
_STALE_MIN: Final = 64


class Deadlines:
    """A priority queue with at most one deadline per key."""

    __slots__ = ("_heap", "_times")

    def __init__(self) -> None:
        self._times: dict[Key, int] = {}
        self._heap: list[tuple[int, Key]] = []
        """The heap, which may contain entries that have been cancelled or replaced."""

    def set(self, key: Key, time: int) -> None:
        """Set or replace the deadline of `key`. `END` removes it."""
        self.cancel(key)
        if time < END:
            self._times[key] = time
            heappush(self._heap, (time, key))
        if len(self._heap) > 2 * len(self._times) + _STALE_MIN:
            self._heap = [(time, key) for key, time in self._times.items()]
            heapify(self._heap)

    def cancel(self, key: Key) -> None:
        self._times.pop(key, None)

    def next(self) -> int:
        """Return the earliest deadline, or `END` if there is none."""
        while self._heap:
            time, key = self._heap[0]
            if self._times.get(key) == time:
                return time
            heappop(self._heap)
        return END

    def is_due(self, now: int) -> bool:
        """Return True if a deadline may be due. It is cheap enough to call per operation."""
        return bool(self._heap) and self._heap[0][0] <= now

    def take_due(self, now: int) -> Key | None:
        """Remove and return the earliest key that is due, or None."""
        if self.next() > now:
            return None
        _, key = heappop(self._heap)
        del self._times[key]
        return key
