"""The state machines of `Set` and `Counter`.

They are built from commands, just like user-defined types. Their names, versions and command
signatures are stored with each object, and their attribute names appear in snapshots; changing any
of these breaks compatibility. A new command belongs to a new format level: see `builtin_types`.
"""

from collections.abc import Mapping
from itertools import accumulate
from typing import Any, Final, Self

from unisono._base.errors import UsageError
from unisono.replicated._state.key_encoding import check_stored_key, decode_key_for_display
from unisono.replicated._state.keys.records import KEY_OVERHEAD_BYTES, measure_key
from unisono.replicated._state.keys.sorted_list import SortedKeys
from unisono.replicated._state.observed_remove import ObservedRemoveMap
from unisono.replicated._state.replicated_object import (
    Replicated,
    command,
    together,
)

AMOUNT_MAX: Final = 2**256
"""Each result is a copy of a counter, so a huge one would multiply a batch's size by hundreds."""


class SetState(ObservedRemoveMap, stored_name="Set", version=2):
    """A `Set` as the members see it. Its elements are encoded like the keys of a `Dict`."""

    def __init__(self) -> None:
        super().__init__()
        self._item_bytes = 0
        self._link.indexes = SortedKeys()

    @staticmethod
    def _measure(attributes: Mapping[str, Any]) -> int:
        return int(attributes["_item_bytes"])

    @command
    def _add(self, member: Any) -> bool:
        check_stored_key(member)
        if self._is_mergeable:
            self._record_writes([member])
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
        if member in self._items:
            self._item_bytes -= KEY_OVERHEAD_BYTES + measure_key(member)
            self._link.indexes.remove(member)
        return self._remove(member)

    @command
    def clear(self) -> None:
        """Remove all elements."""
        self._remove_all()
        self._item_bytes = 0
        self._link.indexes = SortedKeys()

    def merge(self, other: Self) -> None:
        """Absorb another partition's changes. Called automatically when partitions merge.

        Args:
            other: The other partition's replica.
        """
        super().merge(other)
        self._item_bytes = sum(KEY_OVERHEAD_BYTES + measure_key(each) for each in self._items)
        self._link.indexes = SortedKeys()
        self._link.indexes.load("_items", [*self._items], [])

    def _export(self) -> list[Any]:
        """Return the elements as plain values. One that is malformed remains encoded."""
        return [*map(decode_key_for_display, self._items)]


class CounterState(Replicated, stored_name="Counter", version=1):
    """A `Counter` as the members see it."""

    def __init__(self) -> None:
        self._value = 0
        self._by_writer: dict[str, tuple[int, int]] | None = None
        """The last request number and the sum of each writer's additions, if partitions merge.

        Every replica has executed a prefix of each writer's requests, so the higher number includes
        the lower. That is not true of a node, whose processes can restart without their state.
        """

    def _enable_merging(self) -> None:
        self._by_writer = {}

    def _add_all(self, amounts: list[int]) -> list[int]:
        for amount in amounts:
            if type(amount) is not int:
                raise UsageError(f"amount must be an int, got {type(amount).__name__}")
        if not -AMOUNT_MAX <= min(amounts) <= max(amounts) <= AMOUNT_MAX:
            raise UsageError("amount must be between -2**256 and 2**256")
        self._require_room(self._context.creation_bytes)
        before, *values = accumulate(amounts, initial=self._value)
        if self._by_writer is not None:
            context = self._context
            _, total = self._by_writer.get(context.writer_name, (0, 0))
            self._by_writer[context.writer_name] = context.number, total + values[-1] - before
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

    def merge(self, other: Self) -> None:
        """Absorb another partition's additions. Called automatically when partitions merge.

        Args:
            other: The other partition's replica.
        """
        ours, theirs = self._by_writer, other._by_writer
        assert ours is not None
        assert theirs is not None
        for writer, added in theirs.items():
            ours[writer] = max(added, ours.get(writer, added))
        self._value = sum(total for _, total in ours.values())
