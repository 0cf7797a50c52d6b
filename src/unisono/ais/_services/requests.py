"""Requests of a node's programs, until each has an answer or has become an operation.

Questions, and requests that would be refused, need no operation of their own: they are examined
when a TICK of this daemon is applied that was written after them. So they see all that was certain
when they were asked, and many of them share one TICK.

Interface:   `Requests`: `add`; `take_waiting` when a TICK is written, `examine` when it is applied.
Invariants:  operations of a program have its order; what it asks after a request sees the result.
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
"""How the bytes of a request begin that never changes anything: one look is enough."""
TOGETHER: Final = frozenset(NUMBERS[kind] for kind in (ckpt.Write, ckpt.Overwrite, evt.Publish))
"""The same of requests that are written without a look: their rights were checked when something
was opened, and what is refused costs no more than what is not. Many can be one operation."""
_TIMED: Final = {
    NUMBERS[ckpt.CreateSection]: "expires",
    NUMBERS[ckpt.SetExpiration]: "expires",
    NUMBERS[ckpt.Iterate]: "time",
}
"""Requests with a time of the wall clock, and its field."""


def with_agreed_time(body: bytes, convert: Callable[[int], int]) -> bytes:
    """The request with its time, if it has one, as all nodes understand it."""
    name = _TIMED.get(body[:2])
    if name is None:
        return body
    try:
        request = decode_message(body)
    except WireError:
        return body  # the answer will say what is wrong with it
    time = getattr(request, name)
    if not 0 < time < END:
        return body
    return encode_message(request._replace(**{name: min(max(convert(time), 1), END)}))


class _Line:
    """Requests of one program, in their order."""

    __slots__ = ("account", "confirmed", "released", "unwritten", "waiting", "was_known")

    def __init__(self, account: Account) -> None:
        self.account = account
        self.waiting: deque[tuple[int, bytes]] = deque()
        self.unwritten = 0
        """Operations that wait for their batch."""
        self.confirmed = 0
        self.released = 0
        """The last answer that an operation was written for to say that it is confirmed."""
        self.was_known = False
        """Whether the cluster has heard of the program."""


class Requests:
    """Of all programs of this node."""

    def __init__(
        self,
        state: State,
        write: Callable[[Operation], None],
        may_answer: Callable[[ConnectionId], bool],
        now: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """`write` queues an operation; `may_answer`: whether the program reads what it is told.

        `now`: seconds of any clock, for nothing but whose turn it is.
        """
        self._state = state
        self._write = write
        self._may_answer = may_answer
        self._now = now
        self._lines: dict[ConnectionId, _Line] = {}
        self._waiting: dict[ConnectionId, None] = {}
        """Programs that need a TICK."""
        self._sizes: Counter[Account] = Counter()
        """Bytes that wait, by user."""

    def __contains__(self, connection: ConnectionId) -> bool:
        return connection in self._lines

    @property
    def need_tick(self) -> bool:
        """Whether somebody waits for one."""
        return any(not self._lines[each].unwritten for each in self._waiting)

    def begin(self, connection: ConnectionId, account: Account) -> None:
        """A program of this user has come."""
        self._lines[connection] = _Line(account)

    def end(self, connection: ConnectionId) -> None:
        """It is gone."""
        if line := self._lines.get(connection):
            while line.waiting:
                self._take(line)
            del self._lines[connection]
        self._waiting.pop(connection, None)

    def count(self, connection: ConnectionId) -> int:
        """Requests of a program that wait for a TICK."""
        return len(self._lines[connection].waiting)

    def size(self, account: Account) -> int:
        """Their bytes, for all programs of a user."""
        return self._sizes[account]

    def _take(self, line: _Line) -> tuple[int, bytes]:
        sequence, body = line.waiting.popleft()
        self._sizes[line.account] -= len(body) + AIS_OPERATION_OVERHEAD_BYTES
        if not self._sizes[line.account]:
            del self._sizes[line.account]
        return sequence, body

    def confirm(self, connection: ConnectionId, sequence: int) -> None:
        """The program has all answers up to this one. Its next operation says so to all nodes.

        It may not write any for long, while its user's programs have no space for large answers.
        """
        line = self._lines[connection]
        line.confirmed = max(line.confirmed, sequence)
        known = self._state.connections.get(connection)
        if known and self._state.context.is_in_the_way(known, line.released, line.confirmed):
            line.released = line.confirmed
            self._write_run(connection, line, 0, b"")

    def add(self, connection: ConnectionId, sequence: int, body: bytes) -> None:
        """The next request."""
        line = self._lines[connection]
        line.waiting.append((sequence, body))
        self._sizes[line.account] += len(body) + AIS_OPERATION_OVERHEAD_BYTES
        if connection not in self._waiting:
            self.resume(connection)

    def add_run(self, connection: ConnectionId, sequence: int, run: bytes) -> bool:
        """Requests of the kinds `TOGETHER`; False if others wait before them: add each."""
        line = self._lines[connection]
        if line.waiting:
            return False
        self._write_run(connection, line, sequence, run)
        return True

    def _write_run(self, connection: ConnectionId, line: _Line, sequence: int, run: bytes) -> None:
        line.unwritten += 1
        self._write(Operation(Input.REQUESTS, connection, 0, sequence, line.confirmed, run))

    def resume(self, connection: ConnectionId) -> None:
        """Write what is to be an operation, up to the first request that is not.

        To be called, too, when a program reads again that could not be answered.
        """
        line = self._lines[connection]
        while line.waiting:
            _, body = line.waiting[0]
            if body[:2] in QUESTIONS or not self._is_valid(connection, body):
                self._waiting[connection] = None
                return
            self._write_first(connection, line)

    def _is_valid(self, connection: ConnectionId, body: bytes) -> bool:
        """By what this node knows now. If it is not, that may be because something is missing."""
        answer = self._state.examine(connection, body)
        self._state.drain()  # what the audit log would be told too early
        return answer is None

    def _write_first(self, connection: ConnectionId, line: _Line) -> None:
        sequence, body = self._take(line)
        line.unwritten += 1
        self._write(Operation(Input.REQUEST, connection, 0, sequence, line.confirmed, body))

    def written(self, operation: Operation) -> None:
        """It is in a batch now."""
        if operation.input in REQUESTS and (line := self._lines.get(operation.connection)):
            line.unwritten -= 1

    def take_waiting(self) -> list[ConnectionId]:
        """Programs whose requests can be examined once what is written now is applied."""
        taken = [each for each in self._waiting if not self._lines[each].unwritten]
        for connection in taken:
            del self._waiting[connection]
        return taken

    def wait_again(self, connections: Iterable[ConnectionId]) -> None:
        """That TICK came with the state of another daemon: write one more."""
        self._waiting |= dict.fromkeys(each for each in connections if each in self._lines)

    def examine(self, connections: Iterable[ConnectionId]) -> list[Output]:
        """Their TICK is applied: the answers, behind whatever the audit log is to be told."""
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
        """`spent`: what the user's other programs have had of this turn."""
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
        """Answer all that is here; nothing of it is done."""
        replies = []
        for connection, line in self._lines.items():
            while line.waiting:
                sequence, _ = self._take(line)
                replies.append(Reply(connection, sequence, Answer(code, reason)))
        self._waiting.clear()
        return replies
