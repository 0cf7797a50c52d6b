"""The iterators behind `Dict.watch`.

An iterator is only a position in the replicated history, so it survives whatever the replica does.
Those that have reached the end wait in a table of prefixes. A change then costs one look-up per
length of prefix, and wakes only the iterators that it concerns.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Callable
from typing import Any, Final, Generic, Self, TypeVar

from unisono._base.errors import Compacted
from unisono.replicated._state.keys.history import EventGroup, RawEvent, Revisioned

T = TypeVar("T")

GROUPS_PER_TURN_MAX: Final = 64


class Watches:
    """The waiting iterators of one open `Dict`."""

    def __init__(self, source: Revisioned, raise_if_failed: Callable[[], None]) -> None:
        self.source = source
        self.raise_if_failed = raise_if_failed
        self._waiting: dict[str, set[asyncio.Future[int]]] = {}
        """By prefix. The result is a revision up to which there was no event for the prefix."""
        self._lengths = Counter[int]()
        self._revision = 0
        """The revision up to which the events have been compared with the prefixes."""
        self._last_group: EventGroup | None = None
        self._latest = source._revision
        self.resets = 0
        """How often the revision has gone back, because the cluster lost the object."""

    def read(self, after: int) -> EventGroup:
        """Return the group that contains the event after revision `after`."""
        first = self.source._find_group(after)
        if self._last_group is None or self._last_group.first != first:
            self._last_group = self.source._read_group(first)
        return self._last_group

    async def wait(self, prefix: str, skip_to: Callable[[int], None]) -> None:
        """Wait for an event. Even if cancelled, call `skip_to` with the revision before it."""
        self.poll()
        if not self._waiting:
            self._revision = self.source._revision
        if prefix not in self._waiting:
            self._waiting[prefix] = set()
            self._lengths[len(prefix)] += 1
        future, futures = asyncio.Future[int](), self._waiting[prefix]
        futures.add(future)
        try:
            await future
        finally:
            if future.done() and not future.cancelled():
                skip_to(future.result())
            elif self._waiting.get(prefix) is futures:
                skip_to(self._revision)
                futures.discard(future)
                if not futures:
                    self._wake(prefix)

    def poll(self) -> None:
        """Wake the iterators for which there are new events."""
        source = self.source
        if source._revision < self._latest:
            self.resets += 1
            self.wake_all()
        self._latest = source._revision
        while self._waiting and self._revision < source._revision:
            if (
                self._revision < source._compacted
            ):  # even in a new Dict, since revisions have jumped
                self.wake_all()
                return
            group = self.read(self._revision)
            for key in (*group.removed, *group.keys):
                self._wake_for(key)
            self._revision = group.last

    def _wake_for(self, key: Any) -> None:
        text = key if type(key) is str else ""
        for prefix in {text[:length] for length in self._lengths} & self._waiting.keys():
            self._wake(prefix)

    def wake_all(self) -> None:
        """Make all iterators look at the object again."""
        for prefix in [*self._waiting]:
            self._wake(prefix)

    def _wake(self, prefix: str) -> None:
        for future in self._waiting.pop(prefix):
            if not future.done():
                future.set_result(self._revision)
        self._lengths[len(prefix)] -= 1
        if not self._lengths[len(prefix)]:
            del self._lengths[len(prefix)]


class KeyWatch(Generic[T]):
    """An iterator over the events of one prefix."""

    def __init__(
        self, watches: Watches, prefix: str, after: int, convert: Callable[[RawEvent], T]
    ) -> None:
        self._watches = watches
        self._prefix = prefix
        self._after = after
        self._resets = watches.resets
        self._convert = convert
        self._ready: deque[RawEvent] = deque()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        groups = 0
        while not self._ready:
            self._watches.raise_if_failed()
            if self._resets != self._watches.resets:
                raise Compacted("the cluster has lost the Dict: read the keys and watch again")
            if self._after >= self._watches.source._revision:
                await self._watches.wait(self._prefix, self._skip_to)
                continue
            self._read_group()
            if not (groups := groups + 1) % GROUPS_PER_TURN_MAX:
                await asyncio.sleep(0)
        return self._convert(self._ready.popleft())

    def _skip_to(self, revision: int) -> None:
        self._after = max(self._after, revision)

    def _read_group(self) -> None:
        self._watches.source._require_history(self._after)
        group = self._watches.read(self._after)
        self._ready += group.select(self._prefix, self._after)
        self._after = group.last
