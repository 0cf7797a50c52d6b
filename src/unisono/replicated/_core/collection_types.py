"""Collection types: a replicated dict, set, queue and counter, ready to use.

Interface:   `Dict`, `Set`, `Queue`, `Counter`; exported by `unisono.replicated`.
Invariants:  they are made of commands, as types of users are; their order is that of the commands.
"""

from collections.abc import ItemsView, Iterator, KeysView, Mapping, ValuesView
from contextlib import suppress
from itertools import count
from typing import TYPE_CHECKING, Any, Final, Self

from unisono._base.errors import UnisonoError, UsageError
from unisono.replicated._core.replicated_object import Replicated, command, together


class Dict(Replicated, version=1):
    """A dict. Keys are None, bool, int, float, str, bytes or a tuple of these.

    Reading is that of a dict, and local. When partitions meet (`writes="always"`), keys of both
    are kept; of a key that both have, one value is kept, the same everywhere.
    """

    def __init__(self) -> None:
        self._items: dict[Any, Any] = {}

    def _set_all(self, keys: list[Any], values: list[Any]) -> None:
        self._items.update(zip(keys, values, strict=True))

    @together(_set_all)
    @command
    def set(self, key: Any, value: Any) -> None:
        """Give the key this value."""
        self._items[key] = value

    @command
    def update(self, items: Mapping[Any, Any]) -> None:
        """Set several keys at once: nobody sees only some of them."""
        self._items.update(items)

    @command
    def setdefault(self, key: Any, value: Any) -> Any:
        """The key's value; this one if it had none, and from then on."""
        return self._items.setdefault(key, value)

    @command
    def replace(self, key: Any, old: Any, new: Any) -> bool:
        """Set the key to `new` if its value is `old`, None if it has none; whether it was."""
        if self._items.get(key) != old:
            return False
        self._items[key] = new
        return True

    @command
    def delete(self, key: Any) -> bool:
        """Delete the key; whether it was there."""
        if key not in self._items:
            return False
        del self._items[key]
        return True

    @command
    def pop(self, key: Any, default: Any = None) -> Any:
        """Delete the key; its value, or `default`. Only one of two who pop a key gets the value."""
        return self._items.pop(key, default)

    @command
    def clear(self) -> None:
        """Delete all keys."""
        self._items = {}

    def get(self, key: Any, default: Any = None) -> Any:
        """As that of dict."""
        return self._items.get(key, default)

    def keys(self) -> KeysView[Any]:
        """As that of dict."""
        return self._items.keys()

    def values(self) -> ValuesView[Any]:
        """As that of dict."""
        return self._items.values()

    def items(self) -> ItemsView[Any, Any]:
        """As that of dict."""
        return self._items.items()

    def __getitem__(self, key: Any) -> Any:
        return self._items[key]

    if not TYPE_CHECKING:  # which finds these mistakes by itself

        def __setitem__(self, key: Any, value: Any) -> None:
            raise UsageError("write `set(key, value)`, which tells when it is confirmed")

        def __delitem__(self, key: Any) -> None:
            raise UsageError("write `delete(key)`, which tells when it is confirmed")

    def __contains__(self, key: object) -> bool:
        return key in self._items

    def __iter__(self) -> Iterator[Any]:
        return iter(self._items)

    def __len__(self) -> int:
        return len(self._items)

    def merge(self, other: Self) -> None:
        """Take over the keys that only another partition has."""
        for key, value in other._items.items():
            self._items.setdefault(key, value)


class Set(Replicated, version=1):
    """A set whose order is that in which its members came. They are what keys of a Dict can be."""

    def __init__(self) -> None:
        self._members: dict[Any, None] = {}

    @command
    def add(self, member: Any) -> bool:
        """Add a member; whether it is new."""
        if member in self._members:
            return False
        self._members[member] = None
        return True

    @command
    def discard(self, member: Any) -> bool:
        """Take a member out; whether it was there."""
        if member not in self._members:
            return False
        del self._members[member]
        return True

    @command
    def clear(self) -> None:
        """Take all out."""
        self._members = {}

    def __contains__(self, member: object) -> bool:
        return member in self._members

    def __iter__(self) -> Iterator[Any]:
        return iter(self._members)

    def __len__(self) -> int:
        return len(self._members)

    def merge(self, other: Self) -> None:
        """Take over the members that only another partition has."""
        for member in other._members:
            self._members[member] = None


_tickets: Final = count(1)


class Queue(Replicated, version=2):
    """A queue: what is put in is taken out once, by one of all who take.

    `get` is for items that may get lost with the process that has them. For work that must be done,
    `reserve` an item, and `finish` it afterwards: until then it is in the queue again when its
    process ends or is cut off.
    """

    def __init__(self) -> None:
        self._items: dict[int, Any] = {}
        self._first = self._next = 0
        self._taken: dict[tuple[str, int], Any] = {}
        """Items that are reserved, by writer and ticket."""

    @command
    def put(self, item: Any) -> None:
        """Add an item at the end."""
        self._items[self._next] = item
        self._next += 1

    @command
    def take(self, count: int = 1) -> list[Any]:
        """Take items from the front: as many as there are, at most `count`."""
        end = min(self._first + count, self._next)
        taken = [self._items.pop(number) for number in range(self._first, end)]
        self._first += len(taken)
        return taken

    async def get(self) -> Any:
        """Take the first item; waits until there is one.

        If `get` is cancelled, or its process dies before it has the item, that is the first again.
        A process that is cut off just when `get` returns has an item that another one gets as well.
        """
        ticket, item = await self.reserve()
        self.finish(ticket)
        return item

    async def reserve(self) -> tuple[int, Any]:
        """A ticket and the first item, which nobody else gets now; waits until there is one.

        Call `finish` with the ticket when the work is done, or `release`. If this process ends or
        is cut off before, or `reserve` is cancelled, the item is the first again.
        """
        while True:
            ticket = next(_tickets)
            try:
                found = await self._reserve(ticket)
            except BaseException:
                with suppress(UnisonoError):  # who is closed holds nothing
                    self.release(ticket)
                raise
            if found:
                return ticket, found[0]
            await self.until(lambda: len(self))

    @command
    def _reserve(self, ticket: int) -> list[Any]:
        """Take one item for this ticket, if there is one."""
        if not len(self):
            return []
        item = self._items.pop(self._first)
        self._first += 1
        self._taken[self._context.writer_name, ticket] = item
        return [item]

    @command
    def finish(self, ticket: int) -> bool:
        """The item of this ticket is done; False if it was in the queue again: it is done twice."""
        key = self._context.writer_name, ticket
        if key not in self._taken:
            return False
        del self._taken[key]
        return True

    @command
    def release(self, ticket: int) -> None:
        """Put the item of this ticket back: it is the first again."""
        self._return((self._context.writer_name, ticket))

    def _return(self, key: tuple[str, int]) -> None:
        if key in self._taken:
            self._first -= 1
            self._items[self._first] = self._taken.pop(key)

    def _on_members(self, names: frozenset[str]) -> None:
        for key in reversed([*self._taken]):
            if key[0] not in names:
                self._return(key)

    def __len__(self) -> int:
        return self._next - self._first

    def __iter__(self) -> Iterator[Any]:
        return (self._items[number] for number in range(self._first, self._next))


class Counter(Replicated, version=1):
    """A number that everybody can add to. When partitions meet, what all have added counts."""

    def __init__(self) -> None:
        self._by_node: dict[int, list[int]] = {}
        """How often each node has added, and how much. A node is in one partition at a time."""

    @command
    def add(self, amount: int = 1) -> int:
        """Add a number, which can be negative; the new value."""
        if type(amount) is not int:
            raise UsageError(f"a counter adds whole numbers, not {amount!r}")
        node, _ = self.writer
        times, total = self._by_node.get(node, (0, 0))
        self._by_node[node] = [times + 1, total + amount]
        return self.value

    @property
    def value(self) -> int:
        """The sum of all that was added."""
        return sum(total for _, total in self._by_node.values())

    def merge(self, other: Self) -> None:
        """Of each node, what it had added last."""
        for node, added in other._by_node.items():
            if added > self._by_node.get(node, [0, 0]):
                self._by_node[node] = added
