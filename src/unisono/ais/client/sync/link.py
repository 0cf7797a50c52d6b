# Generated from ../aio/link.py by tools/generate_blocking.py.
"""A session's connection to the AIS daemon, with reconnection and exactly-once requests.

After a reconnection, open objects and subscriptions are restored before any other request is sent,
so a stream of `Notices` continues. If a response was lost, the daemon is asked for the request's
outcome, and the request is repeated only if it was not executed. `handle_table` records what has to
be restored.
"""

from __future__ import annotations

from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Generic, Self, TypeVar

from unisono._base.errors import ClusterError, ClusterTimeout, ConnectionLost, CsError, UsageError
from unisono._os import forks
from unisono.ais.client.core import (
    BLOCKING_REQUESTS,
    Refusal,
    decode_response,
    is_busy,
    may_block,
    unwrap_result,
)
from unisono.ais.client.handle_table import IDEMPOTENT_REQUESTS, Inbox, Key
from unisono.ais.client.sync.backend import Connection, Mutex, now, open_connection
from unisono.ais.wire.lck import EndLease
from unisono.ais.wire.msg import Received, Send
from unisono.ais.wire.objects import GetOutcome, Outcome, RequestState
from unisono.engine.client.sync.retry import retry

TIMEOUT_SECONDS: Final = 15.0
T = TypeVar("T")


class Link:
    """The transport that a `Session` and all of its objects share."""

    def __init__(self, directory: Path | None, timeout: float, *, reconnects: bool) -> None:
        self.timeout = timeout
        self.reconnects = reconnects
        self._directory = directory
        self._connection: Connection | None = None
        self._reconnect_lock = Mutex()
        """Serialises reconnection attempts."""
        self._is_closed = False
        forks.watch(self, is_lasting=True)

    def disown(self) -> None:
        """Replace the lock in a forked child, whose first request opens a connection of its own."""
        self._reconnect_lock = Mutex()

    def open(self) -> None:
        """Connect. Raises ConnectionLost if there is no daemon, or ClusterError if it refuses."""
        if self._connection is not None:
            raise UsageError("the session is already open")
        self._connection = self._connect(now() + self.timeout)

    def close(self) -> None:
        """Close the connection and prevent reconnection."""
        forks.check()
        self._is_closed = True
        if self._connection is not None:
            self._connection.close()

    @property
    def connection(self) -> Connection:
        """The current connection, which is replaced on each reconnection."""
        if not forks.IS_CHECKED[0]:
            forks.check()
        if self._connection is None:
            raise UsageError(
                "the session is not open: use `with ais.blocking.connect() as session`"
            )
        return self._connection

    # -- requests on a single connection -----------------------------------------------------------

    def _connect(self, deadline: float) -> Connection:
        connection = open_connection(self._directory, deadline)
        try:
            connection.run_locked(lambda: None)
            while connection.core.welcome is None:
                seen = connection.core.version
                connection.core.check()
                if connection.core.welcome is None:
                    connection.wait_for_change(seen, deadline)
        except BaseException:
            connection.close()
            raise
        return connection

    def _send(
        self, connection: Connection, request: Any, deadline: float | None
    ) -> tuple[int, Any]:
        """Send a request, and return its sequence number and its result or Refusal.

        The number is 0 if the request was not sent. The result is None if the connection was lost.
        """
        core = connection.core
        with nullcontext() if type(request) in BLOCKING_REQUESTS else connection.request_slots:
            numbers: list[int] = []
            try:
                number = connection.run_locked(core.send_request, request, numbers)
                connection.flush(deadline)
                connection.wait_for_response(number, deadline)
                return number, core.pop_response(number)
            except BaseException as error:
                if numbers:
                    connection.run_locked(core.abandon, numbers[0])
                elif isinstance(error, ConnectionLost):
                    return 0, None
                raise

    def request_on(self, connection: Connection, request: Any, deadline: float | None) -> Any:
        """Send a request on `connection` and return its result, without reconnecting."""
        _, result = self._send(connection, request, deadline)
        if result is None:
            connection.core.check()
        return unwrap_result(result)

    def _request_with_retry(
        self, connection: Connection, request: Any, deadline: float | None
    ) -> Any:
        """Send an idempotent request on `connection`, retrying while the cluster is busy."""
        attempt = partial(self.request_on, connection, request, deadline)
        return retry(attempt, is_busy, deadline)

    # -- requests that survive reconnection --------------------------------------------------------

    def request(self, request: Any, wait: float | None = 0.0) -> Any:
        """Execute a request and return its result, retrying while the cluster is busy.

        `wait` is how long the service may deliberately delay its response, in seconds, or None for
        no limit.
        """
        deadline = now() + self.timeout
        attempt = partial(self.request_once, request, None if wait is None else deadline + wait)
        return retry(attempt, is_busy, deadline)

    def release(self, request: Any) -> None:
        """Send a request that releases something. Without quorum, defer it and return."""
        connection = self.connection
        core = connection.core
        if core.is_inherited:
            return
        try:
            if core.keeper.is_stalled:
                connection.run_locked(lambda: core.abandon(core.send_request(request)))
            else:
                self.request_on(connection, request, now() + self.timeout)
        except ConnectionLost:
            if not self.reconnects:
                raise  # otherwise the lost connection has already released it
        except Refusal as error:
            if error.code is not CsError.TRY_AGAIN:
                raise
            connection.run_locked(core.defer_release, request)

    def find_loss(self) -> ClusterError | None:
        """Return the reason why the locks may have been lost by now, or None."""
        connection = self.connection
        connection.read_now()
        return connection.run_locked(lambda: connection.core.loss_reason)

    def wait_lost(self, timeout: float | None = None) -> ClusterError:
        """Wait until the locks may have been lost, and return the reason."""
        connection = self.connection
        deadline = None if timeout is None else now() + timeout
        while True:
            seen = connection.core.version
            if (error := connection.run_locked(lambda: connection.core.loss_reason)) is not None:
                return error
            connection.wait_for_change(seen, deadline)

    def request_once(self, request: Any, deadline: float | None) -> Any:
        """Execute a request exactly once and return its result, reconnecting if necessary."""
        while True:
            connection = self.connection
            if connection.core.has_locks and connection.core.lost is None:
                connection.run_locked(connection.core.check_locks)
            number, result = self._send(connection, request, deadline)
            if result is not None:
                return unwrap_result(result)
            if number and connection.core.is_inherited:  # the parent has made this request
                connection.core.check()
            self.reconnect(connection, deadline)
            if number and type(request) not in IDEMPOTENT_REQUESTS:
                assert connection.core.welcome is not None
                query = GetOutcome(connection.core.welcome.connection, number)
                if (result := self._find_outcome(query, request, deadline)) is not None:
                    return unwrap_result(result)

    def next_notification(self, inbox: Inbox, deadline: float | None = None) -> Any:
        """Wait for the next notification in `inbox`, reconnecting if necessary."""
        while True:
            connection = self.connection
            seen = connection.core.version
            value = connection.run_locked(inbox.take)
            if value is not None:
                return value
            if connection.core.lost is None:
                connection.core.handles.check()
                connection.wait_for_change(seen, deadline)
            else:
                self.reconnect(connection, deadline)

    def _find_outcome(self, query: GetOutcome, request: Any, deadline: float | None) -> Any:
        """Return the result of a request from a lost connection, or None if it never ran."""
        outcome: Outcome | None = None
        while outcome is None:
            connection = self.connection
            try:
                outcome = self._request_with_retry(connection, query, deadline)
            except Refusal as error:
                text = (
                    "lost the connection to unisono-aisd, and the last request's outcome is unknown"
                )
                raise ConnectionLost(f"{text}: {error}") from error
            except ConnectionLost:
                self.reconnect(connection, deadline)
        if outcome.response is not None:
            return decode_response(outcome.response)
        if (
            outcome.state is RequestState.ABORTED
            and isinstance(request, Send)
            and may_block(request)
        ):
            raise ClusterTimeout("the message was sent, but the daemon was lost before the reply")
        return None

    # -- reconnection ------------------------------------------------------------------------------

    def reconnect(self, lost: Connection, deadline: float | None) -> None:
        """Replace the connection `lost`, or raise its error if reconnection is not allowed."""
        may_reconnect = self.reconnects or lost.core.is_inherited
        if not may_reconnect or lost.core.is_closed or self._is_closed:
            lost.core.check()
        lost.core.handles.check()
        with self._reconnect_lock:
            retry(
                partial(self._replace, lost, deadline),
                lambda error: isinstance(error, ConnectionLost) and not self._is_closed,
                deadline,
            )

    def _replace(self, lost: Connection, deadline: float | None) -> None:
        if self._connection is not lost:
            return
        if not isinstance(lost.core.lost, ConnectionLost):
            lost.core.check()  # the daemon has rejected this client
        new_connection = self._connect(now() + self.timeout if deadline is None else deadline)
        try:
            messages = new_connection.core.resume_from(lost.core)
            self._restore(new_connection, deadline)
            assert lost.core.welcome is not None
            if lost.core.keeper.is_used and not lost.core.is_inherited:
                release = EndLease(lost.core.welcome.connection)
                self._request_with_retry(new_connection, release, deadline)
            for number, queue in messages.items():
                query = GetOutcome(lost.core.welcome.connection, number)
                self._recover_message(new_connection, query, queue, deadline)
        except BaseException:
            new_connection.close()
            raise
        self._connection = new_connection
        if self._is_closed:
            new_connection.close()

    def _restore(self, new_connection: Connection, deadline: float | None) -> None:
        """Reopen the session's objects and restart its notifications on a new connection."""
        core = new_connection.core
        for number, request in list(core.handles.open_requests.items()):
            try:
                core.on_reopened(
                    number, self._request_with_retry(new_connection, request, deadline)
                )
            except Refusal as error:
                core.invalidate(number, _not_restored(error))
        for key, request in list(core.handles.subscriptions.items()):
            try:
                core.on_resubscribed(
                    key, self._request_with_retry(new_connection, request, deadline)
                )
            except Refusal as error:
                core.invalidate(key, _not_restored(error))

    def _recover_message(
        self, new_connection: Connection, query: GetOutcome, queue: int, deadline: float | None
    ) -> None:
        """Recover a message that was dequeued for an abandoned request."""
        try:
            outcome: Outcome = self._request_with_retry(new_connection, query, deadline)
        except Refusal:
            return
        result = outcome.response and decode_response(outcome.response)
        if isinstance(result, Received):
            new_connection.core.requeue(queue, result)


def _not_restored(refusal: Refusal) -> ClusterError:
    """Return the error for a handle that could not be restored, or raise a temporary refusal.

    The code is always BAD_HANDLE, because a caller could mistake NOT_EXIST for a missing section.
    """
    if is_busy(refusal):
        raise refusal
    return ClusterError(
        CsError.BAD_HANDLE, f"the handle was not restored after a reconnection: {refusal}"
    )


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
