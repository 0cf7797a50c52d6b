"""The iterators over keys and their changes.

Each is only a position that it sends with every request, so any member can continue it. A reply is
dropped if a concurrent call has moved the position in the meantime.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar

from unisono._base.errors import UsageError

if TYPE_CHECKING:
    from unisono.store.client.aio.session import Completion, Session

T = TypeVar("T")


class Scan(Generic[T]):
    """An iterator that reads a `Dict` or a `Set` in pages of up to 1,000 keys or about 256 KiB.

    Each page is linearizable. A key that exists throughout is neither missed nor repeated, whereas
    one that is created or deleted meanwhile may or may not appear. After `Unavailable`, or
    `UsageError` for a value that does not fit, the iteration can continue.

    Attributes:
        revision: The revision of a `Dict` at the first page, or 0 until that has been read. A watch
            that starts after it reports everything that the scan may have missed.

    Example:
        >>> stock = await cluster.open("stock", unisono.Dict)
        >>> await stock.update({"pears": 1, "apples": 3})
        >>> [item async for item in stock.items()]
        [('apples', 3), ('pears', 1)]
    """

    def __init__(
        self, session: Session, kind: str, name: str, prefix: str, convert: Callable[[Any], T]
    ) -> None:
        self.revision = 0
        self._session = session
        self._target = kind, name
        self._prefix = prefix
        self._convert = convert
        self._start: str | bytes | None = ""
        self._ready: deque[Any] = deque()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        while not self._ready:
            if (start := self._start) is None:
                raise StopAsyncIteration
            rows, following, revision = await self._session.read(
                *self._target, "scan", (self._prefix, start)
            )
            if self._start is start:
                self._start, self.revision = following, self.revision or revision
                self._ready += rows
        return self._convert(self._ready.popleft())


class KeyWatch(Generic[T]):
    """An iterator over the changes of some keys, as returned by `Dict.watch`.

    It needs no closing. A wait that is cancelled or times out loses nothing.

    Example:
        >>> stock = await cluster.open("stock", unisono.Dict)
        >>> events = await stock.watch()
        >>> await stock.update({"apples": 3})
        >>> [event.key for event in await events.poll()]
        ['apples']
    """

    def __init__(
        self,
        session: Session,
        name: str,
        prefix: str,
        after: int | None,
        convert: Callable[[Any], T],
    ) -> None:
        self._session = session
        self._name = name
        self._prefix = prefix
        self._convert = convert
        self._position = None if after is None else (after, 0)
        self._ready: deque[list[Any]] = deque()

    # -- only with an event loop -------------------------------------------------------------------

    _opening: Completion | None = None

    def _open(self) -> None:
        if self._position is None:
            self._opening = self._session.read_ahead("Dict", self._name, "revision")

    async def _wait_until_open(self, *, waits: bool) -> None:
        if (opening := self._opening) is not None:
            await self._session.until(opening.is_set, waits=waits)
            self._opening = None
            if opening.error is not None:
                raise opening.error
            self._position = self._position or (opening.result, 0)

    def __await__(self) -> Generator[Any, None, Self]:
        """Wait until the watch has started, so that it reports any client's later changes."""
        yield from self._start().__await__()
        return self

    # -- reading -----------------------------------------------------------------------------------

    @property
    def revision(self) -> int | None:
        """The last revision whose events have all been yielded, or None before the watch starts.

        Pass it as `after` to resume, also in another process.
        """
        if self._ready:
            return int(self._ready[0][3]) - 1
        return None if self._position is None else self._position[0]

    async def poll(self) -> list[T]:
        """Return the unread changes that were committed before this call, without waiting for more.

        Raises:
            Compacted: If some of them are no longer in the history.
            Unavailable: If no member answers in time. No change is lost.
            UsageError: If a value does not fit its declared type. Only that change is dropped.
        """
        if not await self._fetch(waits=False):
            end = await self._session.read("Dict", self._name, "revision")
            while (await self._start())[0] < end and not await self._fetch(waits=False):
                pass
        events: list[T] = []
        try:
            events += map(self._convert, self._ready)
        except UsageError:
            del self._ready[len(events)]
            raise
        self._ready.clear()
        return events

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        while not self._ready:
            await self._fetch(waits=True)
        return self._convert(self._ready.popleft())

    async def _start(self, *, waits: bool = False) -> tuple[int, int]:
        await self._wait_until_open(waits=waits)  # only with an event loop
        if (position := self._position) is None:
            position = await self._session.read("Dict", self._name, "revision", waits=waits), 0
        self._position = self._position or position
        return self._position

    async def _fetch(self, *, waits: bool) -> bool:
        """Read a page, and return True if it was the last one."""
        position = await self._start(waits=waits)
        arguments = self._prefix, *position, None if waits else 0
        events, after, skip, is_current = await self._session.read(
            "Dict", self._name, "changes", arguments, waits=waits
        )
        if self._position is not position:
            return False
        self._position = after, skip
        self._ready += events
        return bool(is_current)
