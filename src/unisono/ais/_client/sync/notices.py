# Generated from src/unisono/ais/_client/aio/notices.py by tools/generate_blocking.py: edit that file.
"""What a program is told unasked: `with` begins and ends it, `for` waits for it."""

from __future__ import annotations

from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar

from unisono._base.errors import ClusterError, UsageError
from unisono.ais._client.inbox import Inbox, Key
from unisono.ais._client.sync.backend import now

if TYPE_CHECKING:
    from unisono.ais._client.sync.session import Session

T = TypeVar("T")


class Notices(Generic[T]):
    """Notices of one kind, in the order in which they came."""

    def __init__(
        self, session: Session, key: Key, begin: Any, end: Any, *, events_max: int = 0
    ) -> None:
        self._session = session
        self._key = key
        self._begin = begin
        self._end = end
        self._events_max = events_max
        self._inbox: Inbox | None = None

    def __enter__(self) -> Self:
        self._start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._forget()
        with suppress(ClusterError):  # it has ended with its object, or with the connection
            self._session.end(self._end)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        return self.next()

    def next(self, timeout: float | None = None) -> T:
        """The next one. ClusterError TIMEOUT, or why there will be none."""
        if self._inbox is None:
            raise UsageError("not begun: use `with`")
        deadline = None if timeout is None else now() + timeout
        return self.read(self._session.next(self._inbox, deadline))

    def read(self, notice: Any) -> T:
        """What the program gets of a notice."""
        value: T = notice
        return value

    def _start(self) -> None:
        connection = self._session.connection
        if self._key in connection.core.inboxes:
            raise UsageError("this connection is told of it already: use one reader for all")
        self._inbox = connection.order(
            lambda: connection.core.register(self._key, self._events_max)
        )
        try:
            self._session.ask(self._begin)
        except BaseException:
            self._forget()
            raise

    def _forget(self) -> None:
        connection = self._session.connection
        connection.order(lambda: connection.core.inboxes.pop(self._key, None))
