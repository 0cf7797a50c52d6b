"""The timers of a `Dict`'s keys and a `Queue`'s jobs, and the logical clock that they run on.

Replicas read no clock. The logical clock advances when a member submits a `Tick`, by no more than
the time that the member's monotonic clock has measured since the previous tick was created. Time in
which no member runs does not count, as with etcd's lease checkpoints.

Between ticks the logical clock is out of date, so a command cannot compute a deadline from it. It
leaves the timer *unstarted*. A tick starts those timers that its member had already seen when it
read its clock. A timer therefore starts after its command was sent, and cannot run out early.
"""

from collections.abc import Iterator
from itertools import islice, repeat, takewhile
from struct import Struct
from typing import Any, Final, NamedTuple, Self, cast

from unisono.replicated._limits import CLOCK_BYTES, KEYS_PER_STEP_MAX
from unisono.replicated._state.operations import Tick
from unisono.replicated._state.sorted_list import SortedList
from unisono.replicated._state.tracked_values import Journal, Tracked, TrackedDict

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


class Timers(Tracked):
    """An object's logical clock, and at most one timer for each of its keys.

    The schedule is not rolled back, so a command must not fail after it has changed a timer.
    """

    __slots__ = ("_schedule",)

    def __init__(self, journal: Journal, floor: int) -> None:
        super().__init__(journal)
        self.by_key: dict[Any, bytes] = {}
        """The encoded timers."""
        self.serial = floor
        """The last number that was given to a timer."""
        self.clock_ms = 0
        self.tick_id = 0
        """The fencing token of the log entry that last advanced the clock."""
        self.ticked_by = ""
        self.ticked_at_ns = 0
        """That member's wall-clock time, for diagnosis only."""
        self._schedule = SortedList()
        """Items of `(encoded timer, key)`. Unstarted timers come first."""

    def index_loaded(self, attribute: str, keys: list[Any], values: list[Any]) -> None:
        """Schedule timers that have been loaded from an image."""
        for item in zip(values, keys, strict=True):
            self._schedule.add(item)

    def measure(self) -> int:
        """Return the approximate memory of the timers and the clock, if there are any timers."""
        return TIMER_BYTES * len(self.by_key) + CLOCK_BYTES if self.by_key else 0

    def list_timers(self, *, is_started: bool) -> Iterator[tuple[Timer, Any]]:
        """Iterate over the started or the unstarted timers, in the order in which they are due."""
        for data, key in self._schedule.starting_at((Timer(int(is_started), 0, 0).encode(),)):
            timer = Timer.decode(data)
            if timer.due_ms and not is_started:
                return
            yield timer, key

    def set(self, key: Any, ttl_ms: int | None, token_base: int) -> None:
        """Replace the timer of `key` with an unstarted one, or cancel it if `ttl_ms` is None."""
        if key in self.by_key:
            self._schedule.remove((self.by_key.pop(key),))
        if ttl_ms is not None:
            self.serial = max(self.serial, token_base) + 1
            self.by_key[key] = data = Timer(0, self.serial, ttl_ms).encode()
            self._schedule.add((data, key))

    def add_many(self, keys: list[Any], ttl_ms: int, token_base: int) -> None:
        """Give an unstarted timer to each of some keys that have none."""
        first = max(self.serial, token_base) + 1
        timers = [*map(_LAYOUT.pack, repeat(0), range(first, first + len(keys)), repeat(ttl_ms))]
        self.serial = first + len(keys) - 1
        cast("TrackedDict", self.by_key).set_many(keys, timers)
        self._schedule.add_many([*zip(timers, keys, strict=True)])

    def cancel_many(self, keys: list[Any]) -> None:
        """Cancel the timers of those keys that have one."""
        timers = cast("TrackedDict", self.by_key)
        keys = [*filter(timers.__contains__, keys)]
        self._schedule.remove_many([*zip(timers.pop_many(keys), keys, strict=True)])

    def clear(self) -> None:
        """Cancel all timers, in constant time."""
        self.by_key, self._schedule = {}, SortedList()

    def advance(self, tick: Tick, member: str, tick_id: int) -> list[tuple[Timer, Any]]:
        """Execute a tick, and return one step's worth of the timers that are due, with their keys.

        A tick that another one has overtaken is ignored, or the same time would count twice.
        """
        if tick.previous != self.tick_id or tick.clock_ms < self.clock_ms:
            return []
        self.clock_ms, self.tick_id = tick.clock_ms, tick_id
        self.ticked_by, self.ticked_at_ns = member, tick.time_ns
        unstarted = self.list_timers(is_started=False)
        seen = takewhile(lambda each: each[0].serial <= tick.serial, unstarted)
        self._start([*islice(seen, KEYS_PER_STEP_MAX)])
        started = self.list_timers(is_started=True)
        due = takewhile(lambda each: each[0].due_ms <= tick.clock_ms, started)
        return [*islice(due, KEYS_PER_STEP_MAX)]

    def _start(self, timers: list[tuple[Timer, Any]]) -> None:
        keys = [key for _, key in timers]
        started = [timer.started(self.clock_ms).encode() for timer, _ in timers]
        self.cancel_many(keys)
        cast("TrackedDict", self.by_key).set_many(keys, started)
        self._schedule.add_many(sorted(zip(started, keys, strict=True)))

    def check_invariants(self) -> None:
        """Assert that the schedule has exactly the timers of the state."""
        expected = {(data, key) for key, data in self.by_key.items()}
        assert {*self._schedule.starting_at(())} == expected, "a key would expire early, or never"
