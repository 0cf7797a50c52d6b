"""Scheduling of local clients' requests, until each is answered or sent in a batch of operations.

`Requests` decides which requests become operations. Read-only queries and requests that would be
rejected need none. They are evaluated at a TICK that the daemon issued after receiving them, which
is an operation if there are others to send, and otherwise a read barrier. They therefore see
everything that was committed when they were made, and many can share one TICK. A client's
operations are sent in request order, and its queries see its earlier writes.

Operations then wait in an `OperationQueue` until they are packed into a batch. `weigh` estimates
their processing cost, which bounds the time that a batch takes to execute.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import suppress
from struct import Struct
from typing import Final, TypeAlias, cast

from unisono._base.errors import CsError, WireError
from unisono.ais.limits import (
    AIS_BATCH_BYTES_MAX,
    AIS_COMPARISON_BYTES,
    AIS_FANOUT_THRESHOLD,
    AIS_LISTENER_COMPARISONS,
    AIS_OPERATION_OVERHEAD_BYTES,
    AIS_PADDING_BYTES_MAX,
    AIS_PADDING_BYTES_PER_COMPARISON,
    AIS_QUERY_BUDGET_SECONDS,
    AIS_QUERY_OVERHEAD_BYTES,
    AIS_RUN_REQUEST_BYTES_MIN,
    AIS_SECTION_BYTES_MAX,
)
from unisono.ais.services.evt import Channels
from unisono.ais.services.lck import Resources
from unisono.ais.services.state import State
from unisono.ais.wire import ckpt, evt, msg, objects
from unisono.ais.wire.ckpt import CreateSection, DeleteSection, Overwrite, Put, Write
from unisono.ais.wire.evt import Publish, Subscribe
from unisono.ais.wire.lck import Lock
from unisono.ais.wire.messages import (
    NUMBERS,
    Operation,
    OperationType,
    decode_message,
    encode_message,
)
from unisono.ais.wire.msg import InsertQueue, RemoveQueue, Send
from unisono.ais.wire.objects import END, ConnectionId, Kind, Output, Reply, Response, SetPolicy
from unisono.ais.wire.series import decode_run, split_run

QUERIES: Final = frozenset(
    NUMBERS[kind]
    for kind in (
        objects.GetLimits,
        objects.GetOutcome,
        objects.CheckAccess,
        ckpt.GetCheckpointStatus,
        ckpt.GetSections,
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
REQUESTS: Final = (OperationType.REQUEST, OperationType.REQUESTS)
"""The operation types that carry client requests."""
_TIMED: Final = {
    NUMBERS[ckpt.CreateSection]: "expires",
    NUMBERS[ckpt.SetExpiration]: "expires",
    NUMBERS[ckpt.Put]: "expires",
    NUMBERS[ckpt.Iterate]: "time",
}
"""The name of the wall-clock time field, for each request prefix that has one."""
_WRITE: Final = NUMBERS[Write]
_NOTIFYING_REQUESTS: Final = {
    NUMBERS[Publish]: Kind.CHANNEL,
    **dict.fromkeys(
        (NUMBERS[kind] for kind in (CreateSection, DeleteSection, Overwrite, Put, Write)),
        Kind.CHECKPOINT,
    ),
}
"""The object kind for each request prefix that can trigger notifications."""
_LENGTH: Final = Struct("<I")
Account: TypeAlias = int
"""The user ID of a local client."""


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

        Call this also when a stalled client starts reading again. Requests for which the time does
        not suffice wait for a TICK too.
        """
        client, end = self._clients[connection], self._now() + AIS_QUERY_BUDGET_SECONDS
        while client.waiting:
            _, body = client.waiting[0]
            if body[:2] in QUERIES or self._now() > end or not self._is_valid(connection, body):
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

    def split_if_costly(self, operation: Operation) -> list[Operation]:
        """Return the operations that replace a costly run, or an empty list for any other.

        Call this just before sending it, since listeners may have been added while it was queued.
        """
        if operation.input != OperationType.REQUESTS or not is_costly(self._state, operation.body):
            return []
        singles = [
            operation._replace(input=OperationType.REQUEST, sequence=sequence, body=body)
            for sequence, body in enumerate(split_run(operation.body), operation.sequence)
        ]
        if client := self._clients.get(operation.connection):
            client.unsent += len(singles) - 1
        return singles

    def written(self, operation: Operation) -> None:
        """Record that an operation has been added to a batch."""
        if operation.input in REQUESTS and (client := self._clients.get(operation.connection)):
            client.unsent -= 1

    def take_waiting(self, held: Container[Account] = ()) -> dict[Account, list[ConnectionId]]:
        """Remove and return the connections that a TICK can serve, for each user not in `held`."""
        taken: dict[Account, list[ConnectionId]] = {}
        for connection in tuple(self._waiting):
            client = self._clients[connection]
            if not client.unsent and client.account not in held:
                taken.setdefault(client.account, []).append(connection)
                del self._waiting[connection]
        return taken

    def requeue(self, connections: Iterable[ConnectionId]) -> None:
        """Request another TICK for connections whose TICK was skipped, as by a state transfer."""
        self._waiting |= dict.fromkeys(
            connection for connection in connections if connection in self._clients
        )

    def dry_run(self, connections: Iterable[ConnectionId]) -> list[Output]:
        """Evaluate one user's requests after their TICK. Return the audit records and responses."""
        outputs: list[Output] = []
        space, end = AIS_BATCH_BYTES_MAX, self._now() + AIS_QUERY_BUDGET_SECONDS
        for connection in connections:
            if client := self._clients.get(connection):
                client.was_known |= connection in self._state.connections
                if client.was_known:
                    space = self._evaluate(connection, outputs, space, end)
                if client.waiting and self._may_respond(connection):
                    self._waiting[connection] = None
        return outputs

    def _evaluate(
        self, connection: ConnectionId, outputs: list[Output], space: int, end: float
    ) -> int:
        """Evaluate one client's requests until the time `end`, and return the remaining `space`."""
        client = self._clients[connection]
        while client.waiting and space > 0 and self._may_respond(connection):
            sequence, body = client.waiting[0]
            response = self._state.dry_run(connection, body)
            outputs += self._state.drain()
            if self._now() > end:
                space = 0
            if response is None:
                self._write_first(connection, client)
                self.resume(connection)
                break
            self._take(client)
            space -= len(response.body) + AIS_QUERY_OVERHEAD_BYTES
            outputs.append(Reply(connection, sequence, response))
        return space

    def refuse(self, code: CsError, reason: bytes) -> list[Reply]:
        """Fail all queued requests without executing them."""
        replies = []
        for connection, client in self._clients.items():
            while client.waiting:
                sequence, _ = self._take(client)
                replies.append(Reply(connection, sequence, Response(code, reason)))
        self._waiting.clear()
        return replies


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


# -- Batches ---------------------------------------------------------------------------------------


class OperationQueue:
    """A daemon's unsent operations.

    Users are served round robin and each user's operations stay in order, so a user with a large
    backlog delays the others by at most one batch.
    """

    def __init__(self) -> None:
        self._waiting: dict[Account, deque[Operation]] = {}
        """The operations of each user. The most recently served user is last."""
        self._sizes: Counter[Account] = Counter()

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def add(self, account: Account, operation: Operation) -> None:
        """Enqueue an operation. Its time is set later, when it is sent."""
        self._waiting.setdefault(account, deque()).append(operation)
        self._sizes[account] += _size(operation)

    def withdraw(self, account: Account, connection: ConnectionId) -> bool:
        """Remove a disconnected client's CONNECT if that is its only queued operation.

        Return True if it was removed, in which case the cluster never learns of the client.
        """
        waiting = self._waiting.get(account, deque())
        own = [item for item in waiting if item.connection == connection]
        if [operation.input for operation in own] != [OperationType.CONNECT]:
            return False
        waiting.remove(own[0])
        self._sizes[account] -= _size(own[0])
        if not waiting:
            del self._waiting[account], self._sizes[account]
        return True

    def size(self, account: Account) -> int:
        """Return the size of a user's queued operations, in bytes."""
        return self._sizes[account]

    def take(
        self,
        bytes_max: int,
        weigh: Callable[[Operation], int] = lambda item: len(item.body),
        held: Container[Account] = (),
        split: Callable[[Operation], list[Operation]] = lambda item: [],
    ) -> Iterator[tuple[Account, Operation]]:
        """Dequeue operations of users not in `held`, until their weight reaches `bytes_max`.

        `weigh` returns an operation's weight in bytes, excluding the fixed overhead. `split` may
        return several operations to take the place of one.
        """
        total, turns = 0, deque(account for account in self._waiting if account not in held)
        while turns and total < bytes_max:
            waiting = self._waiting.pop(account := turns.popleft())
            if parts := split(waiting[0]):
                self._sizes[account] += sum(map(_size, parts)) - _size(waiting.popleft())
                waiting.extendleft(reversed(parts))
            operation = waiting.popleft()
            total += weigh(operation) + AIS_OPERATION_OVERHEAD_BYTES
            self._sizes[account] -= _size(operation)
            if waiting:
                self._waiting[account] = waiting
                turns.append(account)
            else:
                del self._sizes[account]
            yield account, operation

    def drop_requests(self) -> list[Operation]:
        """Remove and return all queued client requests, keeping the other operations."""
        kept = OperationQueue()
        dropped = []
        for account, waiting in self._waiting.items():
            for operation in waiting:
                if operation.input in REQUESTS:
                    dropped.append(operation)
                else:
                    kept.add(account, operation)
        self._waiting, self._sizes = kept._waiting, kept._sizes
        return dropped


def _size(operation: Operation) -> int:
    return len(operation.body) + AIS_OPERATION_OVERHEAD_BYTES


def pack(operations: Iterable[bytes]) -> Iterator[bytes]:
    """Pack encoded operations into batches, to amortise the cost of a replica message."""
    message = bytearray()
    for operation in operations:
        if message and len(message) + len(operation) > AIS_BATCH_BYTES_MAX:
            yield bytes(message)
            message.clear()
        message += _LENGTH.pack(len(operation))
        message += operation
    if message:
        yield bytes(message)


def unpack(message: bytes) -> Iterator[bytes]:
    """Yield the operations in a batch. A truncated one is yielded too and fails to decode."""
    offset = 0
    while offset < len(message):
        begin = offset + _LENGTH.size
        offset = begin + int.from_bytes(message[offset:begin], "little")
        yield message[begin:offset]


# -- Cost estimates --------------------------------------------------------------------------------


def weigh(state: State, operation: Operation) -> int:
    """Return an operation's cost, as the equivalent size of ordinary operations in bytes."""
    size, comparisons = len(operation.body), 0
    if operation.input == OperationType.REQUESTS:
        run = (series for series in decode_run(operation.body) if series.later)
        steps = sum(each.messages * max(_count_listeners(state, each.first), 1) for each in run)
        return max(size, steps * AIS_RUN_REQUEST_BYTES_MIN)
    if operation.input == OperationType.REQUEST and (count := _ESTIMATORS.get(operation.body[:2])):
        with suppress(WireError):  # the request will be rejected
            comparisons = count(state, operation.body)
    return size + AIS_COMPARISON_BYTES * comparisons if comparisons > AIS_FANOUT_THRESHOLD else size


def is_costly(state: State, run: bytes) -> bool:
    """Return True if a run has so many listeners or so much padding that it should be split."""
    if _WRITE in run and _has_excess_padding(run):
        return True
    high_fanout = {
        kind
        for kind in (Kind.CHANNEL, Kind.CHECKPOINT)
        if max(state.collections[kind].listener_counts.values(), default=0) > AIS_FANOUT_THRESHOLD
    }
    return bool(high_fanout) and any(
        _NOTIFYING_REQUESTS[series.first[:2]] in high_fanout
        and _count_listeners(state, series.first) > AIS_FANOUT_THRESHOLD
        for series in decode_run(run)
    )


def _has_excess_padding(run: bytes) -> bool:
    padding = 0
    for series in decode_run(run):
        if series.first[:2] == _WRITE:
            with suppress(WireError):  # the request will be rejected
                padding += _count_padding(series.first)
    return padding > AIS_PADDING_BYTES_MAX


def _count_listeners(state: State, request: bytes) -> int:
    return state.collections[_NOTIFYING_REQUESTS[request[:2]]].count_listeners(
        _read_handle(request)
    )


def _count_write(state: State, request: bytes) -> int:
    return (
        _count_listeners(state, request)
        + _count_padding(request) // AIS_PADDING_BYTES_PER_COMPARISON
    )


def _count_padding(request: bytes) -> int:
    """Return the most zero padding that a write can add, assuming that its sections are empty."""
    offsets: dict[bytes, int] = {}
    for name, offset, _ in decode_message(request).parts:
        offsets[name] = max(offsets.get(name, 0), min(offset, AIS_SECTION_BYTES_MAX))
    return sum(offsets.values())


def _count_subscribe(state: State, request: bytes) -> int:
    channels = cast("Channels", state.collections[Kind.CHANNEL])
    return AIS_LISTENER_COMPARISONS + channels.count_retained(_read_handle(request))


def _count_queues(state: State, request: bytes) -> int:
    if not (groups := state.collections[Kind.GROUP].names):
        return 0
    group = groups.get(decode_message(request).destination)
    return len(group.members) if group else 0


def _count_handles(state: State, request: bytes) -> int:
    decoded = decode_message(request)
    is_group = isinstance(decoded, InsertQueue | RemoveQueue)
    kind, name = (Kind.GROUP, decoded.group) if is_group else (decoded.kind, decoded.name)
    obj = state.collections[kind].names.get(name)
    return len(obj.handles) if obj else 0


def _read_handle(request: bytes) -> int:
    """Return a request's handle, or 0 if the request is malformed and will be rejected."""
    try:
        return int(decode_message(request).handle)
    except WireError:
        return 0


_ESTIMATORS: Final[dict[bytes, Callable[[State, bytes], int]]] = {
    **dict.fromkeys(_NOTIFYING_REQUESTS, _count_listeners),
    _WRITE: _count_write,
    NUMBERS[Subscribe]: _count_subscribe,
    NUMBERS[ckpt.TrackSections]: lambda state, body: AIS_LISTENER_COMPARISONS,
    NUMBERS[Send]: _count_queues,
    **dict.fromkeys(
        (NUMBERS[item] for item in (SetPolicy, InsertQueue, RemoveQueue)), _count_handles
    ),
    NUMBERS[Lock]: lambda state, body: cast(
        "Resources", state.collections[Kind.RESOURCE]
    ).count_contenders(_read_handle(body)),
}
"""For each request prefix, a function that estimates the number of comparisons."""
