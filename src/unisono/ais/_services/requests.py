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
from unisono.ais._limits import (
    AIS_BATCH_BYTES_MAX,
    AIS_OPERATION_OVERHEAD_BYTES,
    AIS_QUESTION_BYTES,
    AIS_TURN_SECONDS,
)
from unisono.ais._services.operation_queue import REQUESTS, Account
from unisono.ais._services.state import State
from unisono.ais._wire import ckpt, evt, msg, objects
from unisono.ais._wire.identity import ConnectionId
from unisono.ais._wire.messages import NUMBERS, Input, Operation, decode_message, encode_message
from unisono.ais._wire.objects import END, Answer, Output, Reply

QUESTIONS: Final = frozenset(
    NUMBERS[kind]
    for kind in (
        objects.AskLimits,
        objects.AskOutcome,
        objects.MayAsk,
        ckpt.AskCheckpoint,
        ckpt.Iterate,
        ckpt.NextSection,
        ckpt.Read,
        msg.AskQueue,
    )
)
"""The prefixes of read-only requests, which never become operations."""
TOGETHER: Final = frozenset(NUMBERS[kind] for kind in (ckpt.Write, ckpt.Overwrite, evt.Publish))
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


def with_agreed_time(body: bytes, convert: Callable[[int], int]) -> bytes:
    """Return the encoded request with any wall-clock time converted to cluster time."""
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


class _Line:
    """The queued requests of one client, in order."""

    __slots__ = ("account", "confirmed", "released", "unwritten", "waiting", "was_known")

    def __init__(self, account: Account) -> None:
        self.account = account
        self.waiting: deque[tuple[int, bytes]] = deque()
        self.unwritten = 0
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
        may_answer: Callable[[ConnectionId], bool],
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
        self._may_answer = may_answer
        self._now = now
        self._lines: dict[ConnectionId, _Line] = {}
        self._waiting: dict[ConnectionId, None] = {}
        """The connections that are waiting for a TICK."""
        self._sizes: Counter[Account] = Counter()
        """The size of the queued requests of each user, in bytes."""

    def __contains__(self, connection: ConnectionId) -> bool:
        return connection in self._lines

    @property
    def need_tick(self) -> bool:
        """Whether any client is waiting for a TICK."""
        return any(not self._lines[each].unwritten for each in self._waiting)

    def begin(self, connection: ConnectionId, account: Account) -> None:
        """Register a new connection of the given user."""
        self._lines[connection] = _Line(account)

    def end(self, connection: ConnectionId) -> None:
        """Unregister a connection and discard its queued requests."""
        if line := self._lines.get(connection):
            while line.waiting:
                self._take(line)
            del self._lines[connection]
        self._waiting.pop(connection, None)

    def count(self, connection: ConnectionId) -> int:
        """Return the number of a client's requests that are waiting for a TICK."""
        return len(self._lines[connection].waiting)

    def size(self, account: Account) -> int:
        """Return the size of a user's queued requests, in bytes."""
        return self._sizes[account]

    def _take(self, line: _Line) -> tuple[int, bytes]:
        sequence, body = line.waiting.popleft()
        self._sizes[line.account] -= len(body) + AIS_OPERATION_OVERHEAD_BYTES
        if not self._sizes[line.account]:
            del self._sizes[line.account]
        return sequence, body

    def confirm(self, connection: ConnectionId, sequence: int) -> None:
        """Record that the client has received all responses up to `sequence`.

        The acknowledgement normally travels with the client's next operation. That may be a long
        time coming, so an empty operation is sent if the user is short of response quota.
        """
        line = self._lines[connection]
        line.confirmed = max(line.confirmed, sequence)
        known = self._state.connections.get(connection)
        if known and self._state.context.is_in_the_way(known, line.released, line.confirmed):
            line.released = line.confirmed
            self._write_run(connection, line, 0, b"")

    def add(self, connection: ConnectionId, sequence: int, body: bytes) -> None:
        """Enqueue a client's next request."""
        line = self._lines[connection]
        line.waiting.append((sequence, body))
        self._sizes[line.account] += len(body) + AIS_OPERATION_OVERHEAD_BYTES
        if connection not in self._waiting:
            self.resume(connection)

    def add_run(self, connection: ConnectionId, sequence: int, run: bytes) -> bool:
        """Submit a run of `BATCHABLE` requests as one operation.

        Return False if earlier requests are still queued. The caller must then add them
        individually.
        """
        line = self._lines[connection]
        if line.waiting:
            return False
        self._write_run(connection, line, sequence, run)
        return True

    def _write_run(self, connection: ConnectionId, line: _Line, sequence: int, run: bytes) -> None:
        line.unwritten += 1
        self._write(Operation(Input.REQUESTS, connection, 0, sequence, line.confirmed, run))

    def resume(self, connection: ConnectionId) -> None:
        """Submit queued requests as operations, up to the first one that needs a TICK.

        Call this also when a stalled client starts reading again.
        """
        line = self._lines[connection]
        while line.waiting:
            _, body = line.waiting[0]
            if body[:2] in QUESTIONS or not self._is_valid(connection, body):
                self._waiting[connection] = None
                return
            self._write_first(connection, line)

    def _is_valid(self, connection: ConnectionId, body: bytes) -> bool:
        """Return True if the request passes a dry run against the possibly stale local state."""
        answer = self._state.examine(connection, body)
        self._state.drain()  # discard premature audit records
        return answer is None

    def _write_first(self, connection: ConnectionId, line: _Line) -> None:
        sequence, body = self._take(line)
        line.unwritten += 1
        self._write(Operation(Input.REQUEST, connection, 0, sequence, line.confirmed, body))

    def written(self, operation: Operation) -> None:
        """Record that an operation has been added to a batch."""
        if operation.input in REQUESTS and (line := self._lines.get(operation.connection)):
            line.unwritten -= 1

    def take_waiting(self) -> list[ConnectionId]:
        """Remove and return the connections that the next TICK will serve."""
        taken = [each for each in self._waiting if not self._lines[each].unwritten]
        for connection in taken:
            del self._waiting[connection]
        return taken

    def wait_again(self, connections: Iterable[ConnectionId]) -> None:
        """Request another TICK for connections whose TICK was skipped by a state transfer."""
        self._waiting |= dict.fromkeys(each for each in connections if each in self._lines)

    def examine(self, connections: Iterable[ConnectionId]) -> list[Output]:
        """Evaluate queued requests after their TICK and return the audit records and responses."""
        outputs: list[Output] = []
        spent: Counter[Account] = Counter()
        for connection in connections:
            if line := self._lines.get(connection):
                line.was_known |= connection in self._state.connections
                if line.was_known:
                    self._examine(connection, line, outputs, spent)
                if line.waiting and self._may_answer(connection):
                    self._waiting[connection] = None
        return outputs

    def _examine(
        self,
        connection: ConnectionId,
        line: _Line,
        outputs: list[Output],
        spent: Counter[Account],
    ) -> None:
        """Evaluate one client's requests until its user's budget, tracked in `spent`, runs out."""
        who = line.account
        while line.waiting and spent[who] < AIS_BATCH_BYTES_MAX and self._may_answer(connection):
            sequence, body = line.waiting[0]
            begun = self._now()
            answer = self._state.examine(connection, body)
            spent[who] += int((self._now() - begun) / AIS_TURN_SECONDS * AIS_BATCH_BYTES_MAX)
            outputs += self._state.drain()
            if answer is None:
                self._write_first(connection, line)
                self.resume(connection)
                return
            self._take(line)
            spent[who] += len(answer.body) + AIS_QUESTION_BYTES
            outputs.append(Reply(connection, sequence, answer))

    def refuse(self, code: CsError, reason: bytes) -> list[Reply]:
        """Fail all queued requests without executing them."""
        replies = []
        for connection, line in self._lines.items():
            while line.waiting:
                sequence, _ = self._take(line)
                replies.append(Reply(connection, sequence, Answer(code, reason)))
        self._waiting.clear()
        return replies
