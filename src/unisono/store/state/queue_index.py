"""The totals of all queues, so that monitoring neither visits nor unpacks each of them."""

from collections.abc import Iterator
from itertools import chain, islice, takewhile
from operator import methodcaller
from typing import Final

from unisono.store.state.job_queue import JobCounts
from unisono.store.state.sorted_list import SortedList

_TIME_BYTES: Final = 8
_EMPTY: Final = JobCounts()


class QueueIndex:
    """Derived from the rows of the objects. No command depends on it."""

    def __init__(self) -> None:
        self.count = 0
        self._ready = self._delayed = self._reserved = self._dead = 0
        self._names, self._with_dead = SortedList(), SortedList()
        self._by_age = SortedList()
        """The due time and name of each queue that has a ready job."""

    def update(self, name: bytes, old: JobCounts | None, new: JobCounts | None) -> None:
        """Record a change of a queue. None means that it does not exist."""
        if old is None or new is None:
            self.count += 1 if new else -1
            (self._names.add if new else self._names.remove)(name)
        old, new = old or _EMPTY, new or _EMPTY
        self._ready += new.ready - old.ready
        self._delayed += new.delayed - old.delayed
        self._reserved += new.reserved - old.reserved
        self._dead += new.dead - old.dead
        if bool(old.dead) != bool(new.dead):
            (self._with_dead.add if new.dead else self._with_dead.remove)(name)
        if old.due_at != new.due_at:
            if old.due_at is not None:
                self._by_age.remove(old.due_at.to_bytes(_TIME_BYTES) + name)
            if new.due_at is not None:
                self._by_age.add(new.due_at.to_bytes(_TIME_BYTES) + name)

    @property
    def totals(self) -> JobCounts:
        """The jobs of all queues."""
        oldest = next(self._by_age.starting_at(b""), None)
        due_at = None if oldest is None else int.from_bytes(oldest[:_TIME_BYTES])
        return JobCounts(self._ready, self._delayed, self._reserved, self._dead, due_at)

    def select(self, prefixes: tuple[bytes, ...], count: int) -> list[bytes]:
        """Return up to `count` names with one of `prefixes`, first those that need attention."""
        oldest = (key[_TIME_BYTES:] for key in islice(self._by_age.starting_at(b""), count // 2))
        names = chain(
            islice(_list_matches(self._with_dead, prefixes), count // 2),
            (name for name in oldest if name.startswith(prefixes)),
            islice(_list_matches(self._names, prefixes), count),
        )
        return [*dict.fromkeys(names)][:count]


def _list_matches(names: SortedList, prefixes: tuple[bytes, ...]) -> Iterator[bytes]:
    for prefix in prefixes:
        yield from takewhile(methodcaller("startswith", prefix), names.starting_at(prefix))
