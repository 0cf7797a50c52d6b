"""The state machines of `Set` and `Counter`."""

from itertools import accumulate
from typing import Any, Final

from unisono._base.errors import UsageError
from unisono.store.state.commands import ObjectState, command, query
from unisono.store.state.leases import LeaseTable
from unisono.store.state.tables import KeyTable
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

    kind = "Set"

    def __init__(self, leases: LeaseTable, floor: int) -> None:
        super().__init__(leases, floor)
        self._items = KeyTable(self._journal)

    @query()
    def contains(self, member: StoredKey) -> bool:
        """Return True if the element is in the set."""
        check_stored_key(member)
        return member in self._items

    @query()
    def count(self) -> int:
        """Return the number of elements."""
        return len(self._items)

    @query()
    def scan(self, prefix: str, start: StoredKey) -> list[Any]:
        """Return a page of elements, the start of the next page or None, and 0 for a revision."""
        check_stored_key(start)
        return [*self._items.read_page(check_prefix(prefix), start), 0]

    @command()
    def add(self, member: Any) -> bool:
        """Add an element, and return True if it was absent."""
        check_stored_key(member)
        if member in self._items:
            return False
        self._require_room(self._items.overhead_bytes)
        self._items[member] = b""
        return True

    @command()
    def discard(self, member: Any) -> bool:
        """Remove an element, and return True if it was present."""
        check_stored_key(member)
        if member not in self._items:
            return False
        del self._items[member]
        return True

    @command()
    def clear(self) -> None:
        """Remove all elements."""
        self._items = KeyTable(self._journal)

    def export(self) -> list[Any]:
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

    kind = "Counter"

    def __init__(self, leases: LeaseTable, floor: int) -> None:
        super().__init__(leases, floor)
        self._value = 0

    @query()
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

    @command(bulk=_add_all)
    def add(self, amount: int = 1) -> int:
        """Add `amount`, which may be negative, and return the new value.

        Raises:
            UsageError: If `amount` is not an int, or its magnitude exceeds 2**256.
        """
        return self._add_all([amount])[0]

    def export(self) -> int:
        """Return the value."""
        return self._value
