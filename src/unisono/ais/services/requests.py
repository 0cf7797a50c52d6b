"""Scheduling of local client requests until each is answered or becomes an operation.

Read-only queries and requests that would be rejected need no operation of their own. They are
evaluated when the daemon applies a TICK that it sent after receiving them. They therefore see
everything that was committed when they were made, and many can share one TICK.

A client's operations are sent in request order, and its queries see its earlier writes.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable
from typing import Final

from unisono._base.errors import CsError, WireError
from unisono.ais.limits import (
    AIS_BATCH_BYTES_MAX,
    AIS_OPERATION_OVERHEAD_BYTES,
    AIS_QUERY_BUDGET_SECONDS,
    AIS_QUERY_OVERHEAD_BYTES,
)
from unisono.ais.services.operation_queue import REQUESTS, Account
from unisono.ais.services.state import State
from unisono.ais.wire import ckpt, evt, msg, objects
from unisono.ais.wire.identity import ConnectionId
from unisono.ais.wire.messages import (
    NUMBERS,
    Operation,
    OperationType,
    decode_message,
    encode_message,
)
from unisono.ais.wire.objects import END, Output, Reply, Response

QUERIES: Final = frozenset(
    NUMBERS[kind]
    for kind in (
        objects.GetLimits,
        objects.GetOutcome,
        objects.CheckAccess,
        ckpt.GetCheckpointStatus,
        ckpt.Iterate,
        ckpt.NextSection,
        ckpt.Read,
        msg.GetQueueStatus,
    )
)
"""The prefixes of read-only requests, which never become operations."""
BATCHABLE: Final = frozenset(NUMBERS[kind] for kind in (ckpt.Write, ckpt.Overwrite, evt.Publish))
"""The prefixes of requests that are replicated without a dry run and may share an operation.

Their permissions were checked when the handle was opened, and rejecting one costs no more than
executing it.
"""
_TIMED: Final = {
    NUMBERS[ckpt.CreateSection]: "expires",
    NUMBERS[ckpt.SetExpiration]: "expires",
    NUMBERS[ckpt.Iterate]: "time",
}
"""The name of the wall-clock time field, for each request prefix that has one."""


def with_steady_time(body: bytes, convert: Callable[[int], int]) -> bytes:
    """Return the encoded request with any wall-clock time converted by `convert`."""
    name = _TIMED.get(body[:2])
    if name is None:
        return body
    try:
        request = decode_message(body)
    except WireError:
        return body  # the error is reported when the request is executed
    time = getattr(request, name)
    if not 0 < time < END:
        return body
    return encode_message(request._replace(**{name: min(max(convert(time), 1), END)}))


class _ClientQueue:
    """The queued requests of one client, in order."""

    __slots__ = ("account", "confirmed", "released", "unsent", "waiting", "was_known")

    def __init__(self, account: Account) -> None:
        self.account = account
        self.waiting: deque[tuple[int, bytes]] = deque()
        self.unsent = 0
        """The number of this client's operations that are waiting for a batch."""
        self.confirmed = 0
        self.released = 0
        """The last acknowledgement for which a dedicated operation was sent."""
        self.was_known = False
        """Whether the client's CONNECT operation has been applied."""


class Requests:
    """The queued requests of all clients on this node."""

    def __init__(
        self,
        state: State,
        write: Callable[[Operation], None],
        may_respond: Callable[[ConnectionId], bool],
        now: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """Initialise the scheduler.

        Args:
            state: The local replica.
            write: A function that enqueues an operation for sending.
            may_respond: A function that returns False while a client is not reading its output.
            now: A clock in seconds, used only to share time fairly between users.
        """
        self._state = state
        self._write = write
        self._may_respond = may_respond
        self._now = now
        self._clients: dict[ConnectionId, _ClientQueue] = {}
        self._waiting: dict[ConnectionId, None] = {}
        """The connections that are waiting for a TICK."""
        self._sizes: Counter[Account] = Counter()
        """The size of the queued requests of each user, in bytes."""

    def __contains__(self, connection: ConnectionId) -> bool:
        return connection in self._clients

    @property
    def has_waiting_queries(self) -> bool:
        """Whether any client is waiting for a TICK."""
        return any(not self._clients[connection].unsent for connection in self._waiting)

    def begin(self, connection: ConnectionId, account: Account) -> None:
        """Register a new connection of the given user."""
        self._clients[connection] = _ClientQueue(account)

    def end(self, connection: ConnectionId) -> None:
        """Unregister a connection and discard its queued requests."""
        if client := self._clients.get(connection):
            while client.waiting:
                self._take(client)
            del self._clients[connection]
        self._waiting.pop(connection, None)

    def count(self, connection: ConnectionId) -> int:
        """Return the number of a client's requests that are waiting for a TICK."""
        return len(self._clients[connection].waiting)

    def size(self, account: Account) -> int:
        """Return the size of a user's queued requests, in bytes."""
        return self._sizes[account]

    def _take(self, client: _ClientQueue) -> tuple[int, bytes]:
        sequence, body = client.waiting.popleft()
        self._sizes[client.account] -= len(body) + AIS_OPERATION_OVERHEAD_BYTES
        if not self._sizes[client.account]:
            del self._sizes[client.account]
        return sequence, body

    def confirm(self, connection: ConnectionId, sequence: int) -> None:
        """Record that the client has received all responses up to `sequence`.

        The acknowledgement normally travels with the client's next operation. That may be a long
        time coming, so an empty operation is sent if the user is short of response quota.
        """
        client = self._clients[connection]
        client.confirmed = max(client.confirmed, sequence)
        known = self._state.connections.get(connection)
        if known and self._state.context.is_holding_scarce_quota(
            known, client.released, client.confirmed
        ):
            client.released = client.confirmed
            self._write_run(connection, client, 0, b"")

    def add(self, connection: ConnectionId, sequence: int, body: bytes) -> None:
        """Enqueue a client's next request."""
        client = self._clients[connection]
        client.waiting.append((sequence, body))
        self._sizes[client.account] += len(body) + AIS_OPERATION_OVERHEAD_BYTES
        if connection not in self._waiting:
            self.resume(connection)

    def add_run(self, connection: ConnectionId, sequence: int, run: bytes) -> bool:
        """Submit a run of `BATCHABLE` requests as one operation.

        Return False if earlier requests are still queued. The caller must then add them
        individually.
        """
        client = self._clients[connection]
        if client.waiting:
            return False
        self._write_run(connection, client, sequence, run)
        return True

    def _write_run(
        self, connection: ConnectionId, client: _ClientQueue, sequence: int, run: bytes
    ) -> None:
        client.unsent += 1
        self._write(
            Operation(OperationType.REQUESTS, connection, 0, sequence, client.confirmed, run)
        )

    def resume(self, connection: ConnectionId) -> None:
        """Submit queued requests as operations, up to the first one that needs a TICK.

        Call this also when a stalled client starts reading again.
        """
        client = self._clients[connection]
        while client.waiting:
            _, body = client.waiting[0]
            if body[:2] in QUERIES or not self._is_valid(connection, body):
                self._waiting[connection] = None
                return
            self._write_first(connection, client)

    def _is_valid(self, connection: ConnectionId, body: bytes) -> bool:
        """Return True if the request passes a dry run against the possibly stale local state."""
        response = self._state.dry_run(connection, body)
        self._state.drain()  # discard premature audit records
        return response is None

    def _write_first(self, connection: ConnectionId, client: _ClientQueue) -> None:
        sequence, body = self._take(client)
        client.unsent += 1
        self._write(
            Operation(OperationType.REQUEST, connection, 0, sequence, client.confirmed, body)
        )

    def written(self, operation: Operation) -> None:
        """Record that an operation has been added to a batch."""
        if operation.input in REQUESTS and (client := self._clients.get(operation.connection)):
            client.unsent -= 1

    def take_waiting(self) -> list[ConnectionId]:
        """Remove and return the connections that the next TICK will serve."""
        taken = [connection for connection in self._waiting if not self._clients[connection].unsent]
        for connection in taken:
            del self._waiting[connection]
        return taken

    def requeue(self, connections: Iterable[ConnectionId]) -> None:
        """Request another TICK for connections whose TICK was skipped by a state transfer."""
        self._waiting |= dict.fromkeys(
            connection for connection in connections if connection in self._clients
        )

    def dry_run(self, connections: Iterable[ConnectionId]) -> list[Output]:
        """Evaluate queued requests after their TICK and return the audit records and responses."""
        outputs: list[Output] = []
        spent: Counter[Account] = Counter()
        for connection in connections:
            if client := self._clients.get(connection):
                client.was_known |= connection in self._state.connections
                if client.was_known:
                    self._evaluate(connection, client, outputs, spent)
                if client.waiting and self._may_respond(connection):
                    self._waiting[connection] = None
        return outputs

    def _evaluate(
        self,
        connection: ConnectionId,
        client: _ClientQueue,
        outputs: list[Output],
        spent: Counter[Account],
    ) -> None:
        """Evaluate one client's requests until its user's budget, tracked in `spent`, runs out."""
        account = client.account
        while (
            client.waiting
            and spent[account] < AIS_BATCH_BYTES_MAX
            and self._may_respond(connection)
        ):
            sequence, body = client.waiting[0]
            start = self._now()
            response = self._state.dry_run(connection, body)
            spent[account] += int(
                (self._now() - start) / AIS_QUERY_BUDGET_SECONDS * AIS_BATCH_BYTES_MAX
            )
            outputs += self._state.drain()
            if response is None:
                self._write_first(connection, client)
                self.resume(connection)
                return
            self._take(client)
            spent[account] += len(response.body) + AIS_QUERY_OVERHEAD_BYTES
            outputs.append(Reply(connection, sequence, response))

    def refuse(self, code: CsError, reason: bytes) -> list[Reply]:
        """Fail all queued requests without executing them."""
        replies = []
        for connection, client in self._clients.items():
            while client.waiting:
                sequence, _ = self._take(client)
                replies.append(Reply(connection, sequence, Response(code, reason)))
        self._waiting.clear()
        return replies
