"""The base class of the built-in types that have timers. `timers` explains their clock."""

from itertools import islice, takewhile
from typing import Any, cast

from unisono.replicated._limits import KEYS_PER_STEP_MAX
from unisono.replicated._state.keys.timers import Schedule, Timer, encode_unstarted
from unisono.replicated._state.operations import Tick
from unisono.replicated._state.replicated_object import Replicated
from unisono.replicated._state.tracked_values import TrackedDict


class TimerIndexes:
    """What each replica derives from the timers. A failed command does not roll it back."""

    __slots__ = ("schedule",)

    def __init__(self) -> None:
        self.schedule = Schedule()

    def load(self, attribute: str, keys: list[Any], values: list[Any]) -> None:
        """Add items that have been loaded from an image."""
        if attribute == "_key_timers":
            for item in zip(values, keys, strict=True):
                self.schedule.add(item)


class Clocked(Replicated):
    """An object with a logical clock, and at most one timer for each of its keys."""

    def __init__(self) -> None:
        super().__init__()
        self._link.indexes = TimerIndexes()
        self._key_timers: dict[Any, bytes] = {}
        self._serial = 0
        """The last number that was given to a timer."""
        self._clock_ms = 0
        self._tick_id = 0
        """The fencing token of the log entry that last advanced the clock."""
        self._ticked_by = ""
        self._ticked_at_ns = 0
        """That member's wall-clock time, for diagnosis only."""

    def _on_due(self, keys: list[Any]) -> None:
        """Handle the keys whose timers have run out and been removed."""
        raise NotImplementedError

    @property
    def _schedule(self) -> Schedule:
        return cast("Schedule", self._link.indexes.schedule)

    def _set_timer(self, key: Any, ttl_ms: int | None) -> None:
        """Replace the timer of `key`, or remove it. The command must not fail afterwards."""
        self._replace_timer(key, None if ttl_ms is None else self._new_timer(ttl_ms))

    def _add_timers(self, keys: list[Any], ttl_ms: int) -> None:
        """Do what `_set_timer` does for each of some keys that have no timer."""
        first = max(self._serial, self._context.token_base) + 1
        timers = encode_unstarted(range(first, first + len(keys)), ttl_ms)
        self._serial = first + len(keys) - 1
        cast("TrackedDict", self._key_timers).set_many(keys, timers)
        self._schedule.add_many([*zip(timers, keys, strict=True)])

    def _remove_timers(self, keys: list[Any]) -> None:
        timers = cast("TrackedDict", self._key_timers)
        keys = [*filter(timers.__contains__, keys)]
        self._schedule.remove_many([*zip(timers.pop_many(keys), keys, strict=True)])

    def _new_timer(self, ttl_ms: int) -> Timer:
        self._serial = max(self._serial, self._context.token_base) + 1
        return Timer(0, self._serial, ttl_ms)

    def _replace_timer(self, key: Any, timer: Timer | None) -> None:
        if key in self._key_timers:
            self._schedule.remove((self._key_timers.pop(key),))
        if timer is not None:
            self._key_timers[key] = data = timer.encode()
            self._schedule.add((data, key))

    def _advance_clock(self, tick: Tick, member: str) -> None:
        """Execute a tick, unless another one has overtaken it."""
        if tick.previous != self._tick_id or tick.clock_ms < self._clock_ms:
            return
        context = self._context
        self._clock_ms, self._tick_id = tick.clock_ms, context.token_base + context.index
        self._ticked_by, self._ticked_at_ns = member, tick.time_ns
        unstarted = self._schedule.list_timers(is_started=False)
        seen = takewhile(lambda each: each[0].serial <= tick.serial, unstarted)
        self._start_timers([*islice(seen, KEYS_PER_STEP_MAX)])
        started = self._schedule.list_timers(is_started=True)
        due = takewhile(lambda each: each[0].due_ms <= tick.clock_ms, started)
        self._end_timers([*islice(due, KEYS_PER_STEP_MAX)])

    def _start_timers(self, timers: list[tuple[Timer, Any]]) -> None:
        keys = [key for _, key in timers]
        started = [timer.started(self._clock_ms).encode() for timer, _ in timers]
        self._remove_timers(keys)
        cast("TrackedDict", self._key_timers).set_many(keys, started)
        self._schedule.add_many(sorted(zip(started, keys, strict=True)))

    def _end_timers(self, due: list[tuple[Timer, Any]]) -> None:
        keys = []
        for timer, key in due:
            if timer.serial <= self._context.token_base:  # a renewal may have been lost
                self._set_timer(key, timer.ttl_ms)
            else:
                self._set_timer(key, None)
                keys.append(key)
        self._on_due(keys)
