"""The timers of a `Dict`'s keys and a `Queue`'s jobs, and the logical clock that they run on.

Replicas read no clock. The logical clock advances when a member submits a `Tick`, by no more than
the time that the member's monotonic clock has measured since the previous tick was created. Time in
which no member runs does not count, as with etcd's lease checkpoints.

Between ticks the logical clock is out of date, so a command cannot compute a deadline from it. It
leaves the timer *unstarted*. A tick starts those timers that its member had already seen when it
read its clock. A timer therefore starts after its command was sent, and cannot run out early.
"""

from collections.abc import Iterator
from itertools import repeat
from struct import Struct
from typing import Any, Final, NamedTuple, Self

from unisono.replicated._state.keys.sorted_list import SortedList

TIMER_BYTES: Final = 300
"""The approximate memory that a timer occupies."""
_LAYOUT: Final = Struct(">QQQ")
"""Big-endian, so that encoded timers sort like decoded ones."""


class Timer(NamedTuple):
    """The expiry of a key."""

    due_ms: int
    """The logical time at which it runs out, or 0 if it is unstarted."""
    serial: int
    """A number that is higher for each timer that is set, including by a renewal."""
    ttl_ms: int

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Return the timer that `encode` has encoded."""
        return tuple.__new__(cls, _LAYOUT.unpack(data))

    def encode(self) -> bytes:
        """Return the timer as it is stored."""
        return _LAYOUT.pack(*self)

    @property
    def margin_ms(self) -> int:
        """The allowance for clocks that run fast: 0.1%, which is twice NTP's maximum slew."""
        return 1 + self.ttl_ms // 1000

    def started(self, clock_ms: int) -> Self:
        """Return this timer as it is when it starts at `clock_ms`."""
        return tuple.__new__(type(self), (clock_ms + self.ttl_ms + self.margin_ms, *self[1:]))

    def remaining_ms(self, clock_ms: float) -> float:
        """Return what is left of the TTL at `clock_ms`."""
        if not self.due_ms:
            return self.ttl_ms
        return min(self.ttl_ms, max(0, self.due_ms - self.margin_ms - clock_ms))


def encode_unstarted(serials: range, ttl_ms: int) -> list[bytes]:
    """Return an encoded, unstarted timer for each serial number."""
    return [*map(_LAYOUT.pack, repeat(0), serials, repeat(ttl_ms))]


class Schedule(SortedList):
    """Items of `(encoded timer, key)`. Unstarted timers come first."""

    __slots__ = ()

    def list_timers(self, *, is_started: bool) -> Iterator[tuple[Timer, Any]]:
        """Iterate over the started or the unstarted timers, in the order in which they are due."""
        for data, key in self.starting_at((Timer(int(is_started), 0, 0).encode(),)):
            timer = Timer.decode(data)
            if timer.due_ms and not is_started:
                return
            yield timer, key
