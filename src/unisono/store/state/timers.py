"""The timers of a `Dict`'s keys and a `Queue`'s jobs, and the logical clock that they run on.

Replicas read no clock. The logical clock advances when a member submits a `Tick`, by no more than
the time that the member's monotonic clock has measured since the previous tick was created. Time in
which no member runs counts only if that clock has kept running, that is, until the host reboots.

Between ticks the logical clock is out of date, so a command cannot compute a deadline from it. It
leaves the timer *unstarted*. A tick starts those timers that its member had already seen when it
read its clock. A timer therefore starts after its command was sent, and cannot run out early.

Below format level 6, members tick each object. From then on, `store_clock` relays one tick to all.
"""

from abc import abstractmethod
from array import array
from collections.abc import Sequence
from itertools import islice, takewhile
from typing import Final, Generic, NamedTuple, Protocol, Self

from unisono.store.limits import CLOCK_BYTES, SCHEDULE_BYTES, TIMERS_PER_STEP_MAX
from unisono.store.state.operations import Tick
from unisono.store.state.tables import UNSET, K, NumberTable, Table
from unisono.store.state.tracked_values import Journal, Tracked

DUE, SERIAL, _TTL = range(3)
"""The columns with the fields of a `Timer`. The table must rank the first."""
TIMER_COLUMNS: Final = 3
_NO_TIMER: Final = array("Q", [UNSET] * TIMER_COLUMNS)


def _find_margin_ms(ttl_ms: int) -> int:
    """Return the allowance for clocks that run fast: 0.1%, which is twice NTP's maximum slew."""
    return 1 + ttl_ms // 1000


class Timer(NamedTuple):
    """The expiry of a key."""

    due_ms: int
    """The logical time at which it runs out, or UNSET if it is unstarted."""
    serial: int
    """A number that is higher for each timer that is set, including by a renewal."""
    ttl_ms: int

    @classmethod
    def from_cells(cls, cells: Sequence[int]) -> Self | None:
        """Return the timer in the columns of a key, if there is one."""
        return None if cells[SERIAL] == UNSET else tuple.__new__(cls, cells[:TIMER_COLUMNS])

    def remaining_ms(self, clock_ms: float) -> float:
        """Return what is left of the TTL at `clock_ms`."""
        if self.due_ms == UNSET:
            return self.ttl_ms
        return min(self.ttl_ms, max(0, self.due_ms - _find_margin_ms(self.ttl_ms) - clock_ms))


class Clock:
    """A logical clock, as the members that tick it see it."""

    def __init__(self, serial: int) -> None:
        self.count = 0
        """Zero if it needs no ticks."""
        self.serial = serial
        """The last number that was given to a timer."""
        self.clock_ms = 0
        self.tick_id = 0
        """The fencing token of the log entry that last advanced the clock."""
        self.ticked_by = ""
        self.ticked_at_ns, self.boot, self.uptime_ms = 0, "", 0
        """That member's clocks, as in its `Tick`."""
        self.serial_seen = 0
        """The last timer that had been set when that member read its clock."""

    @property
    @abstractmethod
    def first_unstarted(self) -> int:
        """The lowest serial number of an unstarted timer, or UNSET."""

    @property
    @abstractmethod
    def first_due_ms(self) -> int:
        """The time at which the first started timer runs out, or UNSET."""

    @property
    def is_behind(self) -> bool:
        """Whether the last tick has left timers to start or to handle."""
        return self.first_unstarted <= self.serial_seen or self.first_due_ms <= self.clock_ms

    def accept(self, tick: Tick, member: str, tick_id: int) -> bool:
        """Advance the clock, or return False if another tick has overtaken this one.

        The same time would otherwise count twice.
        """
        if is_next := tick.previous == self.tick_id and tick.clock_ms >= self.clock_ms:
            self.clock_ms, self.tick_id = tick.clock_ms, tick_id
            self.ticked_by, self.ticked_at_ns = member, tick.time_ns
            self.boot, self.uptime_ms = tick.boot, tick.uptime_ms
            self.serial_seen = min(tick.serial, self.serial)
        return is_next


class SharedClock(Protocol):
    """What an object's commands need of the store's clock."""

    is_active: bool
    serial: int


class Timers(Tracked, Clock, Generic[K]):
    """An object's logical clock, and at most one timer for each of its keys.

    A timer is stored in the first columns of its key, in the table of its object.
    """

    __slots__ = ("_table", "has_own_clock", "shared", "step_size")

    def __init__(self, journal: Journal, floor: int, table: Table[K]) -> None:
        Tracked.__init__(self, journal)
        Clock.__init__(self, floor)
        self._table = table
        self._unstarted = NumberTable(journal)
        """The head of each key whose timer is unstarted, by the timer's serial number."""
        self.shared: SharedClock | None = None
        self.has_own_clock = False
        """Whether the last entry has left it with timers that do not follow the store's clock."""
        self.step_size = 0
        """The number of timers that the last `advance` has started or returned."""

    def measure(self) -> int:
        """Return the approximate memory of the clock and of the timers that wait for a tick."""
        if not self.count:
            return 0
        is_shared = self.shared and self.shared.is_active and not self.has_own_clock
        return (SCHEDULE_BYTES if is_shared else CLOCK_BYTES) + self._unstarted.memory_bytes

    def _number(self, count: int, token_base: int) -> int:
        """Return the first of `count` new serial numbers.

        Objects share one sequence, or the store's tick would start timers that it had not seen.
        """
        first = max(self.serial, token_base) + 1
        if (shared := self.shared) and shared.is_active:
            first = max(first, shared.serial + 1)
            shared.serial = first + count - 1
        return first

    def find(self, key: K) -> Timer | None:
        """Return the timer of a key, if it has one."""
        return Timer.from_cells(self._table.read_cells(key))

    @property
    def first_unstarted(self) -> int:
        """The lowest serial number of an unstarted timer, or UNSET."""
        return next(iter(self._unstarted)) if self._unstarted else UNSET

    @property
    def first_due_ms(self) -> int:
        """The time at which the first started timer runs out, or UNSET."""
        return self._table.find_minimum(DUE)

    def set(self, key: K, ttl_ms: int | None, token_base: int) -> None:
        """Replace the timer of `key` with an unstarted one, or cancel it if `ttl_ms` is None.

        The command must not fail afterwards, since the counters have no undo records.
        """
        cells, fields = self._table.read_cells(key), self.__dict__
        if had_timer := cells[SERIAL] != UNSET:
            fields["count"] -= 1
            if cells[DUE] == UNSET:
                del self._unstarted[cells[SERIAL]]
        if ttl_ms is not None:
            fields["serial"] = serial = self._number(1, token_base)
            fields["count"] += 1
            self._table.write_cells(key, array("Q", (UNSET, serial, ttl_ms)))
            self._unstarted.append(serial, self._table.pack(key))
        elif had_timer:
            self._table.write_cells(key, _NO_TIMER)

    def add_many(self, keys: list[K], ttl_ms: int, token_base: int) -> None:
        """Give an unstarted timer to keys that have none, in a table without further columns."""
        first = self._number(len(keys), token_base)
        serials = [*range(first, first + len(keys))]
        cells = array("Q", (UNSET, UNSET, ttl_ms)) * len(keys)
        cells[SERIAL::TIMER_COLUMNS] = array("Q", serials)
        self._table.replace_cells(keys, cells)
        self._unstarted.extend(serials, [*map(self._table.pack, keys)])
        self.serial, self.count = first + len(keys) - 1, self.count + len(keys)

    def on_deleted(self, cells: Sequence[int]) -> None:
        """Cancel the timers in the columns that `Table.delete_many` has returned."""
        if self.count:
            dues, serials = cells[DUE :: self._table.width], cells[SERIAL :: self._table.width]
            if dues.count(UNSET) > (without := serials.count(UNSET)):
                pairs = zip(dues, serials, strict=True)
                self._unstarted.delete_many([x for due, x in pairs if due == UNSET != x])
            self.count -= len(serials) - without

    def reset(self, table: Table[K]) -> None:
        """Cancel all timers in constant time, and continue with an empty table."""
        self._table, self._unstarted, self.count = table, NumberTable(self._journal), 0

    def advance(self, tick: Tick, member: str, tick_id: int) -> list[tuple[Timer, K]]:
        """Execute a tick, and return one step's worth of the timers that are due, with their keys.

        A tick that another one has overtaken only continues the work of that one.
        """
        self.accept(tick, member, tick_id)
        seen = takewhile(self.serial_seen.__ge__, self._unstarted)
        self._start(serials := [*islice(seen, TIMERS_PER_STEP_MAX)])
        due = [*islice(self._table.list_at_most(DUE, self.clock_ms), TIMERS_PER_STEP_MAX)]
        self.step_size = len(serials) + len(due)
        return [(timer, key) for cells, key in due if (timer := Timer.from_cells(cells))]

    def _start(self, serials: list[int]) -> None:
        table = self._table
        for key in map(table.unpack, self._unstarted.read_many(serials)):
            cells = table.read_cells(key)
            cells[DUE] = self.clock_ms + cells[_TTL] + _find_margin_ms(cells[_TTL])
            table.write_cells(key, cells)
        self._unstarted.delete_many(serials)

    def check_invariants(self) -> None:
        """Assert that the count and the list of unstarted timers agree with the columns."""
        timers = {self._table.pack(key): each for key in self._table if (each := self.find(key))}
        unstarted = {each.serial: head for head, each in timers.items() if each.due_ms == UNSET}
        assert self._unstarted == unstarted, "a key would expire early, or never"
        assert self.count == len(timers), "the clock would stop too soon, or never"
