# Generated from ../aio/notices.py by tools/generate_blocking.py.
"""Streams of notifications from the daemon."""

from __future__ import annotations

from contextlib import suppress
from types import TracebackType
from typing import Any, Generic, Self, TypeVar

from unisono._base.errors import ClusterError, UsageError
from unisono.ais.client.inbox import Inbox, Key
from unisono.ais.client.sync.backend import now
from unisono.ais.client.sync.link import Link

T = TypeVar("T")


class Notices(Generic[T]):
    """A stream of notifications, such as membership changes.

    Entering it with `with` starts the notifications, and leaving the block stops them. Inside
    the block, call `next` or iterate with `for`.

    Example:
        >>> pool = session.group("pool")
        >>> pool.create()
        >>> with session.queue("spare"), pool.changes() as changes:
        ...     pool.insert("spare")
        ...     change = changes.next()
        >>> [member.queue for member in change.members]
        [b'spare']
    """

    def __init__(self, link: Link, key: Key, begin: Any, end: Any, *, events_max: int = 0) -> None:
        self._link = link
        self._key = key
        self._start_request = begin
        self._stop_request = end
        self._events_max = events_max
        self._inbox: Inbox | None = None

    def __enter__(self) -> Self:
        self._start()
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if self._link.connection.core.inboxes.get(self._key, self._inbox) is not self._inbox:
            return  # a forked child has started a stream of its own
        self._unregister()
        with suppress(ClusterError):  # already stopped with its object or connection
            self._link.release(self._stop_request)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        return self.next()

    def next(self, timeout: float | None = None) -> T:
        """Wait for the next notification and return it.

        Args:
            timeout: Maximum time to wait, in seconds. None waits indefinitely.

        Raises:
            ClusterTimeout: If no notification arrives in time.
            ConnectionLost: If the connection to the daemon is lost and not restored.
            ClusterError: If the daemon has closed the object, or too many notifications are unread.
            UsageError: If the stream has not been entered.
        """
        if self._inbox is None:
            raise UsageError("notifications have not been started: enter the stream with `with`")
        deadline = None if timeout is None else now() + timeout
        return self._decode(self._link.next_notification(self._inbox, deadline))

    def _decode(self, notification: Any) -> T:
        """Convert a wire notification to the value that the caller receives."""
        value: T = notification
        return value

    def _start(self) -> None:
        connection = self._link.connection
        if self._key in connection.core.inboxes:
            raise UsageError(
                "this session already receives these notifications: share the existing stream"
            )
        self._inbox = connection.run_locked(
            lambda: connection.core.register(self._key, self._events_max)
        )
        try:
            self._link.request(self._start_request)
        except BaseException:
            self._unregister()
            raise

    def _unregister(self) -> None:
        connection = self._link.connection
        connection.run_locked(lambda: connection.core.inboxes.pop(self._key, None))
