# Generated from src/unisono/ais/_client/aio/link.py by tools/generate_blocking.py.
"""A session's connection to the AIS daemon, with reconnection and exactly-once requests.

After a reconnection, open objects and subscriptions are restored before any other request is sent.
If a response was lost, the daemon is asked for the request's outcome, and the request is repeated
only if it was not executed. `handle_table` records what has to be restored.
"""

from __future__ import annotations

from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import Any, Final

from unisono._base.errors import ClusterTimeout, ConnectionLost, UsageError
from unisono._client.sync.retry import retry
from unisono.ais._client.core import (
    BLOCKING_REQUESTS,
    Refusal,
    decode_response,
    is_busy,
    may_block,
    unwrap_result,
)
from unisono.ais._client.holdings import REPEATABLE
from unisono.ais._client.inbox import Inbox
from unisono.ais._client.sync.backend import Connection, Mutex, now, open_connection
from unisono.ais._wire.msg import Received, Send
from unisono.ais._wire.objects import GetOutcome, Outcome, RequestState

TIMEOUT_SECONDS: Final = 15.0


class Link:
    """The transport that a `Session` and all of its objects share."""

    def __init__(self, directory: Path | None, timeout: float, *, reconnects: bool) -> None:
        self.timeout = timeout
        self.reconnects = reconnects
        self._directory = directory
        self._connection: Connection | None = None
        self._turn = Mutex()
        """Serialises reconnection attempts."""
        self._is_closed = False

    def open(self) -> None:
        """Connect. Raises ConnectionLost if there is no daemon, or ClusterError if it refuses."""
        if self._connection is not None:
            raise UsageError("the session is already open")
        self._connection = self._connect(now() + self.timeout)

    def close(self) -> None:
        """Close the connection and prevent reconnection."""
        self._is_closed = True
        if self._connection is not None:
            self._connection.close()

    @property
    def connection(self) -> Connection:
        """The current connection, which is replaced on each reconnection."""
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

    def _try(self, connection: Connection, request: Any, deadline: float | None) -> tuple[int, Any]:
        """Send a request, and return its sequence number and its result or Refusal.

        The number is 0 if the request was not sent. The result is None if the connection was lost.
        """
        core = connection.core
        with nullcontext() if type(request) in BLOCKING_REQUESTS else connection.request_slots:
            try:
                number = connection.run_locked(lambda: core.send_request(request))
            except ConnectionLost:
                return 0, None
            try:
                connection.flush(deadline)
                connection.wait_for_response(number, deadline)
            except BaseException:
                connection.run_locked(lambda: core.abandon(number))
                raise
            return number, connection.run_locked(lambda: core.pop_response(number))

    def ask_here(self, connection: Connection, request: Any, deadline: float | None) -> Any:
        """Send a request on `connection` and return its result, without reconnecting."""
        _, found = self._try(connection, request, deadline)
        if found is None:
            connection.core.check()
        return unwrap_result(found)

    def _insist(self, connection: Connection, request: Any, deadline: float | None) -> Any:
        """Send an idempotent request on `connection`, retrying while the cluster is busy."""
        attempt = partial(self.ask_here, connection, request, deadline)
        return retry(attempt, is_busy, deadline)

    # -- requests that survive reconnection --------------------------------------------------------

    def ask_once(self, request: Any, deadline: float | None) -> Any:
        """Execute a request exactly once and return its result, reconnecting if necessary."""
        while True:
            connection = self.connection
            if connection.core.lost is None:
                connection.core.holdings.check()
            number, found = self._try(connection, request, deadline)
            if found is not None:
                return unwrap_result(found)
            self.reconnect(connection, deadline)
            if number and type(request) not in REPEATABLE:
                assert connection.core.welcome is not None
                question = GetOutcome(connection.core.welcome.connection, number)
                if (found := self._find_outcome(question, request, deadline)) is not None:
                    return unwrap_result(found)

    def next(self, inbox: Inbox, deadline: float | None = None) -> Any:
        """Wait for the next notification in `inbox`, reconnecting if necessary."""
        while True:
            connection = self.connection
            seen = connection.core.version
            value = connection.run_locked(inbox.take)
            if value is not None:
                return value
            if connection.core.lost is None:
                connection.core.holdings.check()
                connection.wait_for_change(seen, deadline)
            else:
                self.reconnect(connection, deadline)

    def _find_outcome(self, question: GetOutcome, request: Any, deadline: float | None) -> Any:
        """Return the result of a request from a lost connection, or None if it never ran."""
        outcome: Outcome | None = None
        while outcome is None:
            connection = self.connection
            try:
                outcome = self._insist(connection, question, deadline)
            except Refusal as reason:
                text = (
                    "lost the connection to unisono-aisd, and the last request's outcome is unknown"
                )
                raise ConnectionLost(f"{text}: {reason}") from reason
            except ConnectionLost:
                self.reconnect(connection, deadline)
        if outcome.response is not None:
            return decode_response(outcome.response)
        if (
            outcome.state is RequestState.ABORTED
            and isinstance(request, Send)
            and may_block(request)
        ):
            raise ClusterTimeout("The message was sent; the daemon was lost before the reply came")
        return None

    # -- reconnection ------------------------------------------------------------------------------

    def reconnect(self, lost: Connection, deadline: float | None) -> None:
        """Replace the connection `lost`, or raise its error if reconnection is not allowed."""
        if not self.reconnects or lost.core.is_closed or self._is_closed:
            lost.core.check()
        lost.core.holdings.check()
        with self._turn:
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
        fresh = self._connect(now() + self.timeout if deadline is None else deadline)
        try:
            messages = fresh.core.resume_from(lost.core)
            self._renew(fresh, deadline)
            assert lost.core.welcome is not None
            for number, queue in messages.items():
                question = GetOutcome(lost.core.welcome.connection, number)
                self._return_message(fresh, question, queue, deadline)
        except BaseException:
            fresh.close()
            raise
        self._connection = fresh
        if self._is_closed:
            fresh.close()

    def _renew(self, fresh: Connection, deadline: float | None) -> None:
        """Reopen the session's objects and restart its notifications on a new connection."""
        core = fresh.core
        for number, request in list(core.holdings.openings.items()):
            try:
                core.on_reopened(number, self._insist(fresh, request, deadline))
            except Refusal as reason:
                core.invalidate(number, reason)
        for key, request in list(core.holdings.notices.items()):
            try:
                core.on_resubscribed(key, self._insist(fresh, request, deadline))
            except Refusal as reason:
                core.invalidate(key, reason)

    def _return_message(
        self, fresh: Connection, question: GetOutcome, queue: int, deadline: float | None
    ) -> None:
        """Recover a message that was dequeued for an abandoned request."""
        try:
            outcome: Outcome = self._insist(fresh, question, deadline)
        except Refusal:
            return
        found = outcome.response and decode_response(outcome.response)
        if isinstance(found, Received):
            fresh.core.requeue(queue, found)
