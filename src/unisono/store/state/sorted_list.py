"""A sorted list for indexes that can be rebuilt. It has no undo records and is in no snapshot."""

from bisect import bisect_left, insort
from collections.abc import Iterator
from itertools import chain, islice
from typing import TYPE_CHECKING, Final, Generic, TypeVar

from unisono.store.state.containers import BlockList, containers
from unisono.store.state.heap import new_block

if TYPE_CHECKING:
    from _typeshed import SupportsRichComparison

Item = TypeVar("Item", bound="SupportsRichComparison")

BLOCK_ITEMS_MAX: Final = 1_024


class SortedList(Generic[Item]):
    """Distinct, mutually comparable items in ascending order. They must not refer to the list.

    It is a list of short sorted lists, so that updates take little time at any size.
    """

    __slots__ = ("_blocks", "_bounds")

    def __init__(self) -> None:
        self._blocks: BlockList[list[Item]] = containers.get().new_blocks([])
        self._bounds: list[Item] = []
        """For each block but the last, an upper bound that is below all items of the next one."""

    def __bool__(self) -> bool:
        return bool(self._bounds or self._blocks[0])

    def add(self, item: Item) -> None:
        """Insert an item that is not in the list."""
        number = bisect_left(self._bounds, item)
        block = self._blocks[number]
        insort(block, item)
        if len(block) > BLOCK_ITEMS_MAX:
            half = len(block) // 2
            self._blocks[number : number + 1] = new_block(block[:half]), new_block(block[half:])
            self._bounds.insert(number, block[half - 1])

    def remove(self, item: Item) -> None:
        """Remove an item that is in the list."""
        number = bisect_left(self._bounds, item)
        block = self._blocks[number]
        del block[bisect_left(block, item)]
        if not block and self._bounds:
            del self._blocks[number], self._bounds[min(number, len(self._bounds) - 1)]

    def add_many(self, items: list[Item]) -> None:
        """Insert one or more ascending, new items, in one step if they will be adjacent."""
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

    def remove_many(self, items: list[Item]) -> None:
        """Remove items that are in the list, a block at a time while they are adjacent."""
        done = 0
        while done + 1 < len(items):
            block = self._blocks[bisect_left(self._bounds, items[done])]
            start = bisect_left(block, items[done])
            run = block[start : start + len(items) - done]
            if run != items[done : done + len(run)]:
                break
            del block[start + 1 : start + len(run)]
            self.remove(items[done])  # this also drops the block if that empties it
            done += len(run)
        for item in items[done:]:
            self.remove(item)

    def starting_at(self, low: Item | tuple[()]) -> Iterator[Item]:
        """Iterate over the items that are not less than `low`. The list must not change."""
        number = bisect_left(self._bounds, low)
        block = self._blocks[number]
        later = map(self._blocks.__getitem__, range(number + 1, len(self._blocks)))
        return chain(islice(block, bisect_left(block, low), None), chain.from_iterable(later))
