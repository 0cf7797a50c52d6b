"""The state machines of `Set` and `Counter`."""

from itertools import accumulate
from typing import Any, Final

from unisono._base.errors import UsageError
from unisono.replicated._state.commands import ObjectState, command, query
from unisono.replicated._state.leases import LeaseTable
from unisono.replicated._state.sorted_list import SortedKeys
from unisono.replicated._wire.keys import (
    KEY_OVERHEAD_BYTES,
    StoredKey,
    check_prefix,
    check_stored_key,
    decode_key_for_display,
    measure_key,
)

AMOUNT_MAX: Final = 2**256
"""Each result is a copy of a counter, so a huge one would multiply a batch's size by hundreds."""


class SetState(ObjectState):
    """A `Set` as the members see it. Its elements are encoded like the keys of a `Dict`."""

    __slots__ = ("_keys",)
    kind = "Set"

    def __init__(self, leases: LeaseTable, floor: int) -> None:
        super().__init__(leases, floor)
        self._items: dict[Any, None] = {}
        self._item_bytes = 0
        self._keys = SortedKeys()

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
        return [*self._keys.read_page(check_prefix(prefix), start, measure_key), 0]

    @command(level=3)
    def add(self, member: Any) -> bool:
        """Add an element, and return True if it was absent."""
        check_stored_key(member)
        if member in self._items:
            return False
        self._require_room(size := KEY_OVERHEAD_BYTES + measure_key(member))
        self._items[member] = None
        self._item_bytes += size
        self._keys.add(member)
        return True

    @command(level=3)
    def discard(self, member: Any) -> bool:
        """Remove an element, and return True if it was present."""
        check_stored_key(member)
        if member not in self._items:
            return False
        del self._items[member]
        self._item_bytes -= KEY_OVERHEAD_BYTES + measure_key(member)
        self._keys.remove(member)
        return True

    @command(level=3)
    def clear(self) -> None:
        """Remove all elements."""
        self._items = {}
        self._item_bytes = 0
        self._keys = SortedKeys()

    def export(self) -> list[Any]:
        """Return the elements as plain values. One that is malformed remains encoded."""
        return [*map(decode_key_for_display, self._items)]

    def measure(self) -> int:
        """Return the approximate memory of the elements."""
        return self._item_bytes

    def check_invariants(self) -> None:
        """Assert that the size and the index agree with the elements."""
        size = sum(KEY_OVERHEAD_BYTES + measure_key(each) for each in self._items)
        assert self._item_bytes == size, "the quota would drift"
        assert {*self._keys.scan("")} == self._items.keys(), "a scan would miss an element"

    def index_loaded(self, attribute: str, keys: list[Any], values: list[Any]) -> None:
        """Sort elements that have been loaded from an image."""
        for key in keys:
            self._keys.add(key)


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

    @command(level=3, bulk=_add_all)
    def add(self, amount: int = 1) -> int:
        """Add `amount`, which may be negative, and return the new value.

        Raises:
            UsageError: If `amount` is not an int, or its magnitude exceeds 2**256.
        """
        return self._add_all([amount])[0]

    def export(self) -> int:
        """Return the value."""
        return self._value
