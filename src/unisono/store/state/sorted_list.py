"""A sorted collection whose updates take little time at any size.

It is a list of short sorted lists, that is, a B+ tree of height two.
"""

from bisect import bisect_left, insort
from collections.abc import Iterator
from itertools import chain, islice
from typing import Any, Final

from unisono.store.state.heap import Blocks, new_block

BLOCK_ITEMS_MAX: Final = 1_024


class SortedList:
    """Distinct, mutually comparable items in ascending order. They must not refer to the list."""

    __slots__ = ("_blocks", "_bounds")

    def __init__(self) -> None:
        self._blocks: list[list[Any]] = Blocks([[]])
        self._bounds: list[Any] = []
        """For each block but the last, an upper bound that is below all items of the next one."""

    def __bool__(self) -> bool:
        return bool(self._bounds or self._blocks[0])

    def add(self, item: Any) -> None:
        """Insert an item that is not in the list."""
        number = bisect_left(self._bounds, item)
        block = self._blocks[number]
        insort(block, item)
        if len(block) > BLOCK_ITEMS_MAX:
            half = len(block) // 2
            self._blocks[number : number + 1] = new_block(block[:half]), new_block(block[half:])
            self._bounds.insert(number, block[half - 1])

    def remove(self, item: Any) -> None:
        """Remove an item that is in the list."""
        number = bisect_left(self._bounds, item)
        block = self._blocks[number]
        del block[bisect_left(block, item)]
        if not block and self._bounds:
            del self._blocks[number], self._bounds[min(number, len(self._bounds) - 1)]

    def add_many(self, items: list[Any]) -> None:
        """Insert ascending items that are not in the list, in one step if they will be adjacent."""
        if not items:
            return
        number = bisect_left(self._bounds, items[0])
        block = self._blocks[number]
        start = bisect_left(block, items[0])
        has_room = len(block) + len(items) <= BLOCK_ITEMS_MAX
        last = bisect_left(self._bounds, items[-1]), bisect_left(block, items[-1])
        if has_room and last == (number, start):
            block[start:start] = items
        else:
            for item in items:
                self.add(item)

    def remove_many(self, items: list[Any]) -> None:
        """Remove items that are in the list, in one step if they are adjacent and ascending."""
        if len(items) > 1:
            block = self._blocks[bisect_left(self._bounds, items[0])]
            start = bisect_left(block, items[0])
            if block[start : start + len(items)] == items:
                del block[start + 1 : start + len(items)]
                items = items[:1]  # `remove` also drops the block if that empties it
        for item in items:
            self.remove(item)

    def starting_at(self, low: Any) -> Iterator[Any]:
        """Iterate over the items that are not less than `low`. The list must not change."""
        number = bisect_left(self._bounds, low)
        block = self._blocks[number]
        later = chain.from_iterable(islice(self._blocks, number + 1, None))
        return chain(islice(block, bisect_left(block, low), None), later)
