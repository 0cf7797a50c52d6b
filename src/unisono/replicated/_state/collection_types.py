"""The state machines of `Set` and `Counter`.

Their command signatures appear in the log and their attribute names in snapshots, so changing any
of these breaks compatibility. A new command belongs to a new format level: see `builtin_types`.
"""

from collections.abc import Mapping
from itertools import accumulate
from typing import Any, Final

from unisono._base.errors import UsageError
from unisono.replicated._state.key_encoding import check_stored_key, decode_key_for_display
from unisono.replicated._state.keys.records import KEY_OVERHEAD_BYTES, measure_key
from unisono.replicated._state.keys.sorted_list import SortedKeys
from unisono.replicated._state.replicated_object import (
    Replicated,
    command,
    together,
)

AMOUNT_MAX: Final = 2**256
"""Each result is a copy of a counter, so a huge one would multiply a batch's size by hundreds."""


class SetState(Replicated, stored_name="Set"):
    """A `Set` as the members see it. Its elements are encoded like the keys of a `Dict`."""

    def __init__(self) -> None:
        self._items: dict[Any, None] = {}
        self._item_bytes = 0
        self._link.indexes = SortedKeys()

    @staticmethod
    def _measure(attributes: Mapping[str, Any]) -> int:
        return int(attributes["_item_bytes"])

    @command
    def _add(self, member: Any) -> bool:
        check_stored_key(member)
        if member in self._items:
            return False
        self._require_room(size := KEY_OVERHEAD_BYTES + measure_key(member))
        self._items[member] = None
        self._item_bytes += size
        self._link.indexes.add(member)
        return True

    @command
    def _discard(self, member: Any) -> bool:
        check_stored_key(member)
        if member not in self._items:
            return False
        del self._items[member]
        self._item_bytes -= KEY_OVERHEAD_BYTES + measure_key(member)
        self._link.indexes.remove(member)
        return True

    @command
    def clear(self) -> None:
        """Remove all elements."""
        self._items = {}
        self._item_bytes = 0
        self._link.indexes = SortedKeys()

    def _export(self) -> list[Any]:
        """Return the elements as plain values. One that is malformed remains encoded."""
        return [*map(decode_key_for_display, self._items)]


class CounterState(Replicated, stored_name="Counter"):
    """A `Counter` as the members see it."""

    def __init__(self) -> None:
        self._value = 0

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

    @together(_add_all)
    @command
    def add(self, amount: int = 1) -> int:
        """Add `amount`, which may be negative, and return the new value.

        Raises:
            UsageError: If `amount` is not an int, or its magnitude exceeds 2**256.
        """
        return self._add_all([amount])[0]

    def _export(self) -> int:
        return self._value
