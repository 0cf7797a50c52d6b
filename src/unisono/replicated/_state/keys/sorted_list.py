"""A sorted collection whose updates take little time at any size.

It is a list of short sorted lists, that is, a B+ tree of height two.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from itertools import chain, islice, takewhile
from operator import itemgetter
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

    def count_prefix(self, prefix: str) -> int:
        """Return the number of items that start with `prefix`, without visiting them."""
        head, blocks = itemgetter(slice(len(prefix))), self._blocks
        first = bisect_left(self._bounds, prefix)
        last = bisect_right(self._bounds, prefix, key=head)
        end = sum(map(len, blocks[first:last])) + bisect_right(blocks[last], prefix, key=head)
        return end - bisect_left(blocks[first], prefix)


class SortedKeys:
    """Stored keys in the order of a scan: first the strings, then the encodings of all others."""

    __slots__ = ("_others", "strings")

    def __init__(self) -> None:
        self.strings = SortedList()
        self._others = SortedList()

    def add(self, key: str | bytes) -> None:
        """Insert a key that is absent."""
        (self.strings if type(key) is str else self._others).add(key)

    def remove(self, key: str | bytes) -> None:
        """Remove a key that is present."""
        (self.strings if type(key) is str else self._others).remove(key)

    def load(self, attribute: str, keys: list[Any], _values: list[Any]) -> None:
        """Add items that have been loaded from an image."""
        if attribute == "_items":
            for key in keys:
                self.add(key)

    def scan(self, prefix: str, start: str | bytes = "") -> Iterator[Any]:
        """Iterate over the keys from `start` on that have `prefix`. All have the empty one."""
        if isinstance(start, bytes):
            return iter(()) if prefix else self._others.starting_at(start)
        strings = self.strings.starting_at(max(prefix, start))
        if prefix:
            return takewhile(lambda key: key.startswith(prefix), strings)
        return chain(strings, self._others.starting_at(b""))
