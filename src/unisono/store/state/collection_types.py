"""The state machines of `Set` and `Counter`."""

from collections.abc import Iterator
from itertools import accumulate
from typing import Any, Final, cast

from unisono._base.errors import UsageError
from unisono.store.state.commands import ObjectState, clock_query, command, query
from unisono.store.state.leases import LeaseTable
from unisono.store.state.tables import KeyTable
from unisono.store.wire.calls import (
    Columns,
    CounterCalls,
    DumpPage,
    ScanPage,
    SetCalls,
    Wire,
    from_wire,
    to_wire,
)
from unisono.store.wire.import_rows import DIFFERENT, NEW, SAME, read_rows, select_rows
from unisono.store.wire.keys import (
    StoredKey,
    check_prefix,
    check_stored_key,
    decode_key_for_display,
)

AMOUNT_MAX: Final = 2**256
"""Each result is a copy of a counter, so a huge one would multiply a batch's size by hundreds."""


class SetState(ObjectState):
    """A `Set` as the members see it. Its elements are encoded like the keys of a `Dict`."""

    kind = SetCalls.kind

    def __init__(self, leases: LeaseTable, floor: int) -> None:
        super().__init__(leases, floor)
        self._items = KeyTable(self._journal)

    @query(SetCalls.contains)
    def contains(self, member: StoredKey) -> bool:
        """Return True if the element is in the set."""
        check_stored_key(member)
        return member in self._items

    @query(SetCalls.count)
    def count(self) -> int:
        """Return the number of elements."""
        return len(self._items)

    @query(SetCalls.scan)
    def scan(self, prefix: str, start: StoredKey) -> Wire[ScanPage[StoredKey]]:
        """Return a page of elements. A `Set` has no revisions."""
        check_stored_key(start)
        members, following = self._items.read_page(check_prefix(prefix), start)
        return to_wire(ScanPage(members, following, revision=0))

    def _add_all(self, members: list[StoredKey]) -> list[bool]:
        if not {*map(type, members)} <= {str, bytes} or self._context.is_full:
            raise UsageError("each command has to be checked")
        return self._items.add_many(members)

    @command(SetCalls.add, bulk=_add_all)
    def add(self, member: StoredKey) -> bool:
        """Add an element, and return True if it was absent."""
        check_stored_key(member)
        if member in self._items:
            return False
        self._context.require_room(self._items.overhead_bytes)
        self._items[member] = b""
        return True

    @command(SetCalls.discard)
    def discard(self, member: StoredKey) -> bool:
        """Remove an element, and return True if it was present."""
        check_stored_key(member)
        if member not in self._items:
            return False
        del self._items[member]
        return True

    @command(SetCalls.clear)
    def clear(self) -> None:
        """Remove all elements."""
        self._items = KeyTable(self._journal)

    @clock_query(SetCalls.dump)
    def dump(self, _clock_ms: float, start: StoredKey | None) -> Wire[DumpPage]:
        """Return a page of elements."""
        page = from_wire(ScanPage, self.scan("", start or ""))
        rows = [[each] for each in page.rows]
        return to_wire(DumpPage(rows, page.following, len(self._items), limits={}))

    @query(SetCalls.compare)
    def compare(self, columns: Columns) -> bytes:
        """Return whether each element is new."""
        return bytes(SAME if self.contains(x) else NEW for (x,) in read_rows(columns, tuple[Any]))

    @command(SetCalls.restore)
    def restore(self, columns: Columns, _policy: str) -> bytes:
        """Add elements, and return as `compare` does."""
        verdicts = []
        for (member,) in read_rows(columns, tuple[Any]):
            is_new = self.add(member)
            verdicts.append(NEW if is_new else SAME)
        return bytes(verdicts)

    def export(self) -> Iterator[object]:
        """Return the elements as plain values. One that is malformed remains encoded."""
        return map(decode_key_for_display, self._items)

    def measure(self) -> int:
        """Return the approximate memory of the elements."""
        return self._items.memory_bytes

    def check_invariants(self) -> None:
        """Assert that the table is consistent."""
        self._items.check_invariants()


class CounterState(ObjectState):
    """A `Counter` as the members see it."""

    kind = CounterCalls.kind

    def __init__(self, leases: LeaseTable, floor: int) -> None:
        super().__init__(leases, floor)
        self._value = 0

    @query(CounterCalls.get)
    def get(self) -> int:
        """Return the value."""
        return self._value

    def _add_all(self, amounts: list[int]) -> list[int]:
        for amount in amounts:
            if type(amount) is not int:
                raise UsageError(f"amount must be an int, got {type(amount).__name__}")
        if not -AMOUNT_MAX <= min(amounts) <= max(amounts) <= AMOUNT_MAX:
            raise UsageError("amount must be between -2**256 and 2**256")
        self._context.require_room(self._context.creation_bytes)
        _, *values = accumulate(amounts, initial=self._value)
        self._value = values[-1]
        return values

    @command(CounterCalls.add, bulk=_add_all)
    def add(self, amount: int = 1) -> int:
        """Add `amount`, which may be negative, and return the new value.

        Raises:
            UsageError: If `amount` is not an int, or its magnitude exceeds 2**256.
        """
        return self._add_all([amount])[0]

    @clock_query(CounterCalls.dump)
    def dump(self, _clock_ms: float, _start: None) -> Wire[DumpPage]:
        """Return the value as the only row."""
        return to_wire(DumpPage([[self._value]], following=None, length=1, limits={}))

    @query(CounterCalls.compare)
    def compare(self, columns: Columns) -> bytes:
        """Compare the only row with the value. A counter at 0 has nothing to overwrite."""
        rows = read_rows(columns, tuple[int])
        if len(rows) != 1 or abs(rows[0][0]) > AMOUNT_MAX**2:
            raise UsageError("the value must be one int between -2**512 and 2**512")
        ((value,),) = rows
        if value == self._value:
            return bytes([SAME])
        return bytes([DIFFERENT if self._value else NEW])

    @command(CounterCalls.restore)
    def restore(self, columns: Columns, policy: str) -> bytes:
        """Set the value if `policy` allows that, and return as `compare` does."""
        verdicts = self.compare(columns)
        for value in select_rows(cast("list[int]", columns[0]), verdicts, policy):
            self._context.require_room(self._context.creation_bytes)
            self._value = value
        return verdicts

    def export(self) -> int:
        """Return the value."""
        return self._value
