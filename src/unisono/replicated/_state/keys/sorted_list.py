"""A sorted collection whose updates take little time at any size.

It is a list of short sorted lists, that is, a B+ tree of height two.
"""

from bisect import bisect_left, insort
from collections.abc import Iterator
from itertools import chain, islice
from typing import Any, Final

BLOCK_ITEMS_MAX: Final = 1_024


class SortedList:
    """Distinct, mutually comparable items in ascending order."""

    __slots__ = ("_blocks", "_bounds")

    def __init__(self) -> None:
        self._blocks: list[list[Any]] = [[]]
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
            self._blocks[number : number + 1] = block[:half], block[half:]
            self._bounds.insert(number, block[half - 1])

    def remove(self, item: Any) -> None:
        """Remove an item that is in the list."""
        number = bisect_left(self._bounds, item)
        block = self._blocks[number]
        del block[bisect_left(block, item)]
        if not block and self._bounds:
            del self._blocks[number], self._bounds[min(number, len(self._bounds) - 1)]

    def starting_at(self, low: Any) -> Iterator[Any]:
        """Iterate over the items that are not less than `low`. The list must not change."""
        number = bisect_left(self._bounds, low)
        block = self._blocks[number]
        later = chain.from_iterable(islice(self._blocks, number + 1, None))
        return chain(islice(block, bisect_left(block, low), None), later)
