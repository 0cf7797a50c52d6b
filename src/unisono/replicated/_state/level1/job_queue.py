"""The `Queue` of format level 1, which replays old logs, and its conversion."""

from collections.abc import Iterator, Mapping
from itertools import count, takewhile
from typing import Any, Final, cast

from unisono._base.errors import UsageError
from unisono.replicated._state.job_queue import READY, QueueState, Row
from unisono.replicated._state.keys.records import KEY_OVERHEAD_BYTES
from unisono.replicated._state.replicated_object import Replicated, command, together
from unisono.replicated._state.tracked_values import TrackedDict
from unisono.replicated._state.values import decode_for_display

TICKET_BITS_MAX: Final = 64


class Queue(Replicated, version=4):
    """A FIFO queue whose reservations belong to the writers that have it open."""

    def __init__(self) -> None:
        self._items: dict[int, bytes] = {}
        self._first = self._next = self._item_bytes = 0
        self._taken: dict[str, bytes] = {}
        """Reserved items, keyed by `writer:ticket`, or by `writer:ticket:index` for `take`."""

    @staticmethod
    def _measure(attributes: Mapping[str, Any]) -> int:
        items = len(attributes["_items"]) + len(attributes["_taken"])
        return int(attributes["_item_bytes"]) + KEY_OVERHEAD_BYTES * items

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

    def list_values(self) -> list[bytes]:
        """Return the reserved items, followed by the others."""
        waiting = map(self._items.__getitem__, range(self._first, self._next))
        return [*self._taken.values(), *waiting]

    def _export(self) -> Iterator[Any]:
        return map(decode_for_display, self.list_values())


TYPES: Final[dict[str, type[Replicated]]] = {"Queue": Queue}


def convert(old: Queue, new: QueueState) -> None:
    """Make every item a ready job with the default options."""
    new.append(old.list_values(), Row(READY, attempts=5, backoff_ms=1_000))
