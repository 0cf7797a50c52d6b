"""The state machines of `Set` and `Counter`."""

from itertools import accumulate
from typing import Final

from unisono._base.errors import UsageError
from unisono.store.state.commands import ObjectState, command, query
from unisono.store.state.leases import LeaseTable
from unisono.store.state.tables import KeyTable
from unisono.store.wire.calls import CounterCalls, ScanPage, SetCalls, as_row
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
    def scan(self, prefix: str, start: StoredKey) -> ScanPage[StoredKey]:
        """Return a page of elements, the start of the next page or None, and 0 for a revision."""
        check_stored_key(start)
        return as_row((*self._items.read_page(check_prefix(prefix), start), 0))

    @command(SetCalls.add)
    def add(self, member: StoredKey) -> bool:
        """Add an element, and return True if it was absent."""
        check_stored_key(member)
        if member in self._items:
            return False
        self._require_room(self._items.overhead_bytes)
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

    def export(self) -> list[object]:
        """Return the elements as plain values. One that is malformed remains encoded."""
        return [*map(decode_key_for_display, self._items)]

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
        self._require_room(self._context.creation_bytes)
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

    def export(self) -> int:
        """Return the value."""
        return self._value
