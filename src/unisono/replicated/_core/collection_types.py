"""The built-in replicated types: `Set`, `Queue` and `Counter`. `Dict` is in the package `keys`.

They are built from commands, just like user-defined types. Their class names, versions and command
signatures are stored with each object, and their attribute names appear in snapshots; changing any
of these breaks compatibility.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import accumulate, count
from typing import Any, Final, Self

from unisono._base.errors import UnisonoError, UsageError
from unisono.replicated._core.keys.records import KEY_OVERHEAD_BYTES, measure_key
from unisono.replicated._core.observed_remove import ObservedRemoveMap
from unisono.replicated._core.plain_values import walk_levels
from unisono.replicated._core.replicated_object import Replicated, command, together


class Set(ObservedRemoveMap, version=1):
    """A replicated set that preserves insertion order.

    Elements may be of any type that is valid as a `Dict` key. `in`, `len` and iteration read the
    local replica. The modifying methods are commands and must be awaited.

    When partitions merge (`writes="always"`), the additions and removals of both sides are kept. If
    one side added an element and the other removed it, the addition wins.

    Example:
        >>> seen = await node.replicated("seen", replicated.Set)
        >>> await seen.add("job-1"), await seen.add("job-1")
        (True, False)
        >>> list(seen)
        ['job-1']
    """

    def __init__(self) -> None:
        super().__init__()
        self._item_bytes = 0

    @staticmethod
    def _measure(attributes: Mapping[str, Any]) -> int:
        return int(attributes["_item_bytes"])

    @command
    def add(self, member: Any) -> bool:
        """Add `member`, and return True if it was absent.

        If several clients add the same element concurrently, only one gets True.
        """
        if self._is_mergeable:
            self._record_writes([member])
        if member in self._items:
            return False
        self._require_room(size := KEY_OVERHEAD_BYTES + measure_key(member))
        self._items[member] = None
        self._item_bytes += size
        return True

    @command
    def discard(self, member: Any) -> bool:
        """Remove `member`, and return True if it was present."""
        if member in self._items:
            self._item_bytes -= KEY_OVERHEAD_BYTES + measure_key(member)
        return self._remove(member)

    @command
    def clear(self) -> None:
        """Remove all elements."""
        self._remove_all()
        self._item_bytes = 0

    def merge(self, other: Self) -> None:
        """Absorb another partition's changes. Called automatically when partitions merge.

        Args:
            other: The other partition's replica.
        """
        super().merge(other)
        self._item_bytes = sum(KEY_OVERHEAD_BYTES + measure_key(each) for each in self._items)

    def __contains__(self, member: object) -> bool:
        return member in self._items

    def __iter__(self) -> Iterator[Any]:
        return iter(self._items)

    def __len__(self) -> int:
        return len(self._items)


_tickets: Final = count(1)
AMOUNT_MAX: Final = 2**256
"""Each result is a copy of a counter, so a huge one would multiply a batch's size by hundreds."""


def _measure_item(item: Any) -> int:
    """Return the size with which an item of a queue counts against the memory quota."""
    if type(item) is bytes:
        return KEY_OVERHEAD_BYTES + len(item)
    values = (each for level, _ in walk_levels([item]) for each in level)
    return sum(KEY_OVERHEAD_BYTES + measure_key(each) for each in values)


class Queue(Replicated, version=2):
    """A replicated FIFO queue in which each item goes to one consumer.

    Use `get` if an item may be lost when its consumer crashes. For at-least-once processing,
    `reserve` an item and `finish` it afterwards: an unfinished item is requeued if its consumer
    exits or is partitioned. `len` and iteration read the local replica.

    A queue cannot be opened with `writes="always"`, because both sides of a partition would hand
    out the same items.

    Example:
        >>> jobs = await node.replicated("jobs", replicated.Queue)
        >>> await jobs.put("resize")
        >>> ticket, job = await jobs.reserve()
        >>> job
        'resize'
        >>> await jobs.finish(ticket)
        True
    """

    def __init__(self) -> None:
        self._items: dict[int, Any] = {}
        self._first = self._next = 0
        self._taken: dict[tuple[str, int], Any] = {}
        """Reserved items, keyed by writer name and ticket."""
        self._item_bytes = 0

    @staticmethod
    def _measure(attributes: Mapping[str, Any]) -> int:
        return int(attributes["_item_bytes"])

    @command
    def put(self, item: Any) -> None:
        """Append `item` to the queue."""
        self._require_room(size := _measure_item(item))
        self._items[self._next] = item
        self._item_bytes += size
        self._next += 1

    @command
    def take(self, count: int = 1) -> list[Any]:
        """Remove and return up to `count` items from the front, without waiting for more."""
        if type(count) is not int:
            raise UsageError(f"count must be an int, got {type(count).__name__}")
        end = min(self._first + count, self._next)
        taken = [self._items.pop(number) for number in range(self._first, end)]
        self._first += len(taken)
        self._item_bytes -= sum(map(_measure_item, taken))
        return taken

    async def get(self) -> Any:
        """Remove and return the first item, waiting until there is one.

        If the call is cancelled or the process dies before it returns, the item goes back to the
        front of the queue. If the process is partitioned just as the call returns, another consumer
        may receive the same item.
        """
        ticket, item = await self.reserve()
        _ = self.finish(ticket)
        return item

    async def reserve(self) -> tuple[int, Any]:
        """Reserve the first item, waiting until there is one.

        The item goes back to the front of the queue if the call is cancelled, or if this process
        exits or is partitioned before calling `finish`.

        Returns:
            A `(ticket, item)` pair. Pass the ticket to `finish` or `release`.
        """
        while True:
            ticket = next(_tickets)
            try:
                found = await self._reserve(ticket)
            except BaseException:
                with suppress(UnisonoError):  # a closed replica holds no reservations
                    _ = self.release(ticket)
                raise
            if found:
                return ticket, found[0]
            await self.until(lambda: len(self))

    @command
    def _reserve(self, ticket: int) -> list[Any]:
        """Reserve the first item for `ticket`.

        Return it in a list, which is empty if there is none.
        """
        if not len(self):
            return []
        item = self._items.pop(self._first)
        self._first += 1
        self._taken[self._context.writer_name, ticket] = item
        return [item]

    @command
    def finish(self, ticket: int) -> bool:
        """Acknowledge the item that was reserved with `ticket`.

        Returns:
            False if the item has already been requeued, in which case another consumer may process
            it too. True otherwise.
        """
        key = self._context.writer_name, ticket
        if key not in self._taken:
            return False
        self._item_bytes -= _measure_item(self._taken.pop(key))
        return True

    @command
    def release(self, ticket: int) -> None:
        """Return the item that was reserved with `ticket` to the front of the queue."""
        self._requeue((self._context.writer_name, ticket))

    def _requeue(self, key: tuple[str, int]) -> None:
        if key in self._taken:
            self._first -= 1
            self._items[self._first] = self._taken.pop(key)

    def _on_members(self, names: frozenset[str]) -> None:
        for key in reversed([*self._taken]):
            if key[0] not in names:
                self._requeue(key)

    def __len__(self) -> int:
        return self._next - self._first

    def __iter__(self) -> Iterator[Any]:
        return (self._items[number] for number in range(self._first, self._next))


class Counter(Replicated, version=1):
    """A replicated integer counter that starts at 0.

    When partitions merge (`writes="always"`), the additions of all of them are preserved.

    Example:
        >>> visits = await node.replicated("visits", replicated.Counter)
        >>> await visits.add(5)
        5
        >>> visits.value
        5
    """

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

    @property
    def value(self) -> int:
        """The counter's value in the local replica."""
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
