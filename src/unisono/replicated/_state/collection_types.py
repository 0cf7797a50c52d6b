"""The built-in replicated types: `Set`, `Queue` and `Counter`. `Dict` is in the package `keys`.

They are built from commands, just like user-defined types. Their class names, versions and command
signatures are stored with each object, and their attribute names appear in snapshots; changing any
of these breaks compatibility. A new command belongs to a new format level: see `builtin_types`.
"""

from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, suppress
from itertools import accumulate, count, islice, takewhile
from typing import Any, Final, Generic, Self, cast

from unisono._base.errors import UnisonoError, UsageError
from unisono.replicated._state.calls import Call
from unisono.replicated._state.key_encoding import check_stored_key, decode_key_for_display
from unisono.replicated._state.keys.records import KEY_OVERHEAD_BYTES, measure_key
from unisono.replicated._state.observed_remove import ObservedRemoveMap
from unisono.replicated._state.replicated_object import (
    ITEMS_SHOWN_MAX,
    Change,
    Replicated,
    command,
    together,
)
from unisono.replicated._state.tracked_values import TrackedDict
from unisono.replicated._state.values import K, V, decode_for_display


class Set(ObservedRemoveMap, Generic[K], version=2):
    """A replicated set that preserves insertion order.

    Elements may be of any type that is valid as a `Dict` key. `Set[UUID]` also validates them.
    `in`, `len` and iteration read the local replica. The modifying methods are commands and must be
    awaited.

    When partitions merge (`writes="always"`), the additions and removals of both sides are kept. If
    one side added an element and the other removed it, the addition wins.

    Example:
        >>> seen = await node.replicated("seen", replicated.Set[str])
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

    def add(self, member: K) -> Call[bool]:
        """Add `member`, and return True if it was absent.

        If several clients add the same element concurrently, only one gets True.
        """
        return self._add(self._link.codec.encode_key(member))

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
        return True

    def discard(self, member: K) -> Call[bool]:
        """Remove `member`, and return True if it was present."""
        return self._discard(self._link.codec.encode_key(member))

    @command
    def _discard(self, member: Any) -> bool:
        check_stored_key(member)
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

    def _describe_change(self, change: Change) -> Change:
        arguments = change.arguments
        with suppress(UsageError):
            arguments = tuple(map(self._link.codec.decode_key, arguments))
        return Change(change.command.removeprefix("_"), arguments, change.result, change.writer)

    def __repr__(self) -> str:
        return _describe_items(self, self._export(), len(self))

    def _export(self) -> Iterator[Any]:
        """Return the elements as plain values. One that is malformed remains encoded."""
        return map(decode_key_for_display, self._items)

    def __contains__(self, member: object) -> bool:
        try:
            return self._link.codec.encode_key(member) in self._items
        except UsageError:
            return False

    def __iter__(self) -> Iterator[K]:
        return map(self._link.codec.decode_key, self._items)

    def __len__(self) -> int:
        return len(self._items)


def _describe_items(collection: Replicated, items: Iterator[Any], count: int) -> str:
    more = f" and {count - ITEMS_SHOWN_MAX} more" if count > ITEMS_SHOWN_MAX else ""
    return f"{type(collection).__name__}(items={[*islice(items, ITEMS_SHOWN_MAX)]!r}{more})"


TICKET_BITS_MAX: Final = 64
_tickets: Final = count(1)
AMOUNT_MAX: Final = 2**256
"""Each result is a copy of a counter, so a huge one would multiply a batch's size by hundreds."""


class Queue(Replicated, Generic[V], version=4):
    """A replicated FIFO queue in which each item goes to one consumer.

    Use `get` if an item may be lost when its consumer crashes. For at-least-once processing,
    use `reserved`, or `reserve` an item and `finish` it afterwards: an unfinished item is requeued
    if its consumer exits or is partitioned. `len` and iteration read the local replica.

    Items may be plain values, or of the declared type, as in `Queue[Job]`. If an item does not fit
    the consumer's type, the consumer gets `UsageError` and the item stays at the front.

    A queue cannot be opened with `writes="always"`, because both sides of a partition would hand
    out the same items.

    Example:
        >>> jobs = await node.replicated("jobs", replicated.Queue[str])
        >>> await jobs.put("resize")
        >>> async with jobs.reserved() as job:
        ...     print(job)
        resize
    """

    def __init__(self) -> None:
        self._items: dict[int, bytes] = {}
        self._first = self._next = self._item_bytes = 0
        self._taken: dict[str, bytes] = {}
        """Reserved items, keyed by `writer:ticket`, or by `writer:ticket:index` for `take`."""

    @staticmethod
    def _measure(attributes: Mapping[str, Any]) -> int:
        items = len(attributes["_items"]) + len(attributes["_taken"])
        return int(attributes["_item_bytes"]) + KEY_OVERHEAD_BYTES * items

    def put(self, item: V) -> Call[None]:
        """Append `item` to the queue.

        Raises:
            QuotaExceeded: If the cluster's memory quota is used up.
        """
        return self._put(self._link.codec.encode(item))

    def _put_all(self, items: list[bytes]) -> None:
        if set(map(type, items)) != {bytes}:
            raise UsageError("the items of a queue must be encoded")
        self._require_room(len(items))
        self._item_bytes += sum(map(len, items))
        end = self._next + len(items)
        cast("TrackedDict", self._items).set_many([*range(self._next, end)], items)
        self._next = end

    @together(_put_all)
    @command
    def _put(self, item: bytes) -> None:
        self._put_all([item])

    async def take(self, count: int = 1) -> list[V]:
        """Remove and return up to `count` items from the front, without waiting for more.

        The items are reserved until they have been decoded, so the guarantees of `get` apply. Like
        `get`, the call starts only when it is awaited.
        """
        ticket = next(_tickets)
        try:
            items = [*map(self._link.codec.decode, await self._take(count, ticket))]
        except BaseException:
            with suppress(UnisonoError):  # a closed replica holds no reservations
                _ = self._release_taken(ticket)
            raise
        if items:
            _ = self._finish_taken(ticket)
        return items

    @command
    def _take(self, count: int, ticket: int) -> list[bytes]:
        """Reserve up to `count` items with one ticket, and return them."""
        if type(count) is not int:
            raise UsageError(f"count must be an int, got {type(count).__name__}")
        (name,) = self._name_tickets([ticket])
        return self._move_to_taken([f"{name}:{each}" for each in range(min(count, len(self)))])

    def _list_taken(self, ticket: int) -> list[str]:
        (name,) = self._name_tickets([ticket])
        return [*takewhile(self._taken.__contains__, (f"{name}:{each}" for each in count()))]

    @command
    def _finish_taken(self, ticket: int) -> None:
        self._discard_taken(self._list_taken(ticket))

    @command
    def _release_taken(self, ticket: int) -> None:
        for key in reversed(self._list_taken(ticket)):
            self._requeue(key)

    async def get(self) -> V:
        """Remove and return the first item, waiting until there is one.

        If the call is cancelled or the process dies before it returns, the item goes back to the
        front of the queue. If the process is partitioned just as the call returns, another consumer
        may receive the same item.
        """
        ticket, item = await self.reserve()
        _ = self.finish(ticket)
        return item

    @asynccontextmanager
    async def reserved(self) -> AsyncIterator[V]:
        """Reserve the first item for the duration of a block, waiting until there is one.

        The item is finished if the block completes. It goes back to the front of the queue if the
        block raises or is cancelled, or if this process exits or is partitioned.
        """
        ticket, item = await self.reserve()
        try:
            yield item
        except BaseException:
            self._abandon(ticket)
            raise
        await self.finish(ticket)

    def _abandon(self, ticket: int) -> None:
        with suppress(UnisonoError):  # a closed replica holds no reservations
            _ = self.release(ticket)

    async def reserve(self) -> tuple[int, V]:
        """Reserve the first item, waiting until there is one.

        The item goes back to the front of the queue if the call is cancelled, or if this process
        exits or is partitioned before calling `finish`.

        Returns:
            A `(ticket, item)` pair. Pass the ticket to `finish` or `release`.
        """
        while True:
            ticket = next(_tickets)
            try:
                if (item := await self._reserve(ticket)) is not None:
                    return ticket, self._link.codec.decode(item)
            except BaseException:
                self._abandon(ticket)
                raise
            await self.until(lambda: len(self))

    def _name_tickets(self, tickets: list[int]) -> list[str]:
        """Return the keys in `_taken` of the current writer's tickets."""
        if set(map(type, tickets)) != {int} or max(map(int.bit_length, tickets)) > TICKET_BITS_MAX:
            raise UsageError(f"a ticket must be an int of at most {TICKET_BITS_MAX} bits")
        writer = self._context.writer_name
        return [f"{writer}:{ticket}" for ticket in tickets]

    def _move_to_taken(self, keys: list[str]) -> list[bytes]:
        """Reserve an item under each key while there are any, and return those items."""
        if len({*keys}) < len(keys) or not self._taken.keys().isdisjoint(keys):
            raise UsageError("the ticket is already in use")
        end = min(self._first + len(keys), self._next)
        items = cast("TrackedDict", self._items).pop_many([*range(self._first, end)])
        self._first = end
        cast("TrackedDict", self._taken).set_many(keys[: len(items)], items)
        return items

    def _discard_taken(self, keys: list[str]) -> None:
        self._item_bytes -= sum(map(len, cast("TrackedDict", self._taken).pop_many(keys)))

    def _reserve_all(self, tickets: list[int]) -> list[bytes | None]:
        items = self._move_to_taken(self._name_tickets(tickets))
        return [*items, *[None] * (len(tickets) - len(items))]

    @together(_reserve_all)
    @command
    def _reserve(self, ticket: int) -> bytes | None:
        """Reserve the first item for `ticket` and return it, or None if there is none."""
        return self._reserve_all([ticket])[0]

    def _finish_all(self, tickets: list[int]) -> list[bool]:
        """Acknowledge items. Raises KeyError unless all are reserved, and all tickets differ."""
        self._discard_taken(self._name_tickets(tickets))
        return [True] * len(tickets)

    @together(_finish_all)
    @command
    def finish(self, ticket: int) -> bool:
        """Acknowledge the item that was reserved with `ticket`.

        Returns:
            False if the item has already been requeued, in which case another consumer may process
            it too. True otherwise.
        """
        (key,) = self._name_tickets([ticket])
        return key in self._taken and self._finish_all([ticket])[0]

    @command
    def release(self, ticket: int) -> None:
        """Return the item that was reserved with `ticket` to the front of the queue."""
        self._requeue(*self._name_tickets([ticket]))

    def _requeue(self, key: str) -> None:
        if key in self._taken:
            self._first -= 1
            self._items[self._first] = self._taken.pop(key)

    def _on_members(self, names: frozenset[str]) -> None:
        for key in reversed([*self._taken]):
            if key.partition(":")[0] not in names:
                self._requeue(key)

    def __len__(self) -> int:
        return self._next - self._first

    def __iter__(self) -> Iterator[V]:
        return map(self._link.codec.decode, self._list_encoded())

    def __repr__(self) -> str:
        return _describe_items(self, self._export(), len(self))

    def _list_encoded(self) -> Iterator[bytes]:
        return map(self._items.__getitem__, range(self._first, self._next))

    def _export(self) -> Iterator[Any]:
        """Return the items as plain values. One that is malformed remains encoded."""
        return map(decode_for_display, self._list_encoded())

    def _describe_change(self, change: Change) -> Change:
        decode, arguments, result = self._link.codec.decode, change.arguments, change.result
        with suppress(UsageError):
            if change.command == "_put":
                arguments = (decode(arguments[0]),)
            elif change.command == "_take":
                arguments, result = arguments[:1], [*map(decode, result)]
            elif change.command == "_reserve" and result is not None:
                result = decode(result)
        return Change(change.command.removeprefix("_"), arguments, result, change.writer)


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
