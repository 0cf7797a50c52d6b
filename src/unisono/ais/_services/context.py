"""What the collections of one state share: time, connections, quotas, answers and notices.

Interface:   `Context`; `Refused` is raised by whoever refuses a request.
Invariants:  a handler checks everything, then calls `begin`, and changes something only afterwards;
             a trial ends there. Nothing here depends on anything but the operations.
"""

from itertools import takewhile
from typing import Any, Final, NamedTuple

from unisono._base.errors import CsError
from unisono._base.event import event
from unisono.ais._limits import (
    AIS_ANSWER_BYTES_FREE,
    AIS_MESSAGE_BYTES_MAX,
    AIS_REQUESTS_PER_CONNECTION_MAX,
    AIS_ROOT_SHARE,
)
from unisono.ais._services.deadlines import Deadlines
from unisono.ais._wire.identity import ConnectionId, Principal
from unisono.ais._wire.messages import DONE, DONE_ANSWER, encode_message
from unisono.ais._wire.objects import (
    Answer,
    Audit,
    Kind,
    Notice,
    Output,
    Quota,
    Reply,
    Settings,
)

_ALL_ANSWERS: Final = (None, int(Quota.ANSWERS), 0)


class Pending(NamedTuple):
    """What a handler returns whose answer comes later."""

    kind: int
    ident: int
    """The object that the request waits at; 0 while it is handled."""


class Refused(Exception):
    """The answer is an error; nothing has changed."""

    def __init__(self, code: CsError, reason: str = "", part: int = 0) -> None:
        super().__init__(code, reason)
        self.code = code
        self.reason = reason
        self.part = part
        """Which is wrong, in requests with several."""


class Valid(Exception):
    """A trial has passed every check of a request that would change something."""


@event
class Connection:
    """A program, as all nodes know it."""

    principal: Principal
    last: int
    """Sequence of its last request."""
    pending: dict[int, Pending]
    """Requests that have no answer yet."""
    answers: dict[int, Answer]
    """That it has not confirmed: if its node misses an operation, it finds the answer here."""
    handles: dict[int, bool]
    """Its openings, of any kind."""


@event
class Former:
    """A connection that ended with its daemon."""

    connection: Connection
    until: int
    """When it is forgotten."""


class Context:
    """Shared by the collections of one state."""

    def __init__(self, node: int = 0) -> None:
        self.node = node
        """Outputs are for its programs only; 0: for all."""
        self.now = 0
        """Agreed time."""
        self.last_id = 1_000
        """Of objects, openings, events, messages: one sequence. The first thousand are reserved."""
        self.settings = Settings()
        self.connections: dict[ConnectionId, Connection] = {}
        self.former: dict[ConnectionId, Former] = {}
        """The oldest first."""
        self.deadlines = Deadlines()
        self.used: dict[tuple[object, int, int], int] = {}
        """By account (None: all), quota and kind; derived from the objects."""
        self.collections: dict[int, Any] = {}
        """By `Kind`."""
        self.is_trial = False
        self.outputs: list[Output] = []

    def begin(self) -> None:
        """From here on the request changes something."""
        if self.is_trial:
            raise Valid

    def is_here(self, connection: ConnectionId) -> bool:
        """Whether this node delivers what the program is told."""
        return self.node in (0, connection.node)

    def new_id(self) -> int:
        """The next number."""
        return self.new_ids(1)[0]

    def new_ids(self, count: int) -> range:
        """The next numbers."""
        first = self.last_id + 1
        self.last_id += count
        return range(first, first + count)

    # -- what programs are told --------------------------------------------------------------------

    def answer(self, to: ConnectionId, sequence: int, result: Any) -> None:
        """`result` is a value or `Refused`. Who has gone, or has its answer, is told nothing."""
        connection = self.connections.get(to)
        if connection is None or connection.pending.pop(sequence, None) is None:
            return
        if result is DONE:
            answer = DONE_ANSWER
        elif isinstance(result, Refused):
            answer = Answer(result.code, result.reason.encode(), result.part)
        else:
            answer = Answer(CsError.OK, body=encode_message(result))
        connection.answers[sequence] = answer
        self.count_answer(connection, answer)
        if self.is_here(to):
            self.outputs.append(Reply(to, sequence, answer))

    def has_space_for_answer(self, connection: Connection, size: int = 0, count: int = 1) -> bool:
        """Whether the program, and its user, have not too many that are not confirmed.

        `count`: of requests that do not wait already.
        """
        total = len(connection.pending) + len(connection.answers) + count
        if total > AIS_REQUESTS_PER_CONNECTION_MAX:
            return False
        if not size and _ALL_ANSWERS not in self.used:
            return True
        try:
            self.check_quota(connection.principal, Quota.ANSWERS, size)
        except Refused:
            return False
        return True

    def forget_answers(self, connection: Connection, confirmed: int) -> None:
        """The program has all up to this one. One that came late goes with those before it."""
        answers = connection.answers
        gone = list(takewhile(confirmed.__ge__, answers))
        if _ALL_ANSWERS in self.used:
            for sequence in gone:
                self.count_answer(connection, answers[sequence], -1)
        for sequence in gone:
            del answers[sequence]

    def is_in_the_way(self, connection: Connection, after: int, confirmed: int) -> bool:
        """Whether a large answer behind `after`, and confirmed, leaves its user little space."""
        who = connection.principal
        used = self.used.get((who.account, int(Quota.ANSWERS), 0), 0)
        if not used:
            return False
        try:
            self.check_quota(who, Quota.ANSWERS, max(used, AIS_MESSAGE_BYTES_MAX))
        except Refused:
            return any(
                after < sequence <= confirmed and len(answer.body) > AIS_ANSWER_BYTES_FREE
                for sequence, answer in connection.answers.items()
            )
        return False

    def count_answers(self, connection: Connection) -> None:
        """All that a copied connection has."""
        for answer in connection.answers.values():
            self.count_answer(connection, answer)

    def count_answer(self, connection: Connection, answer: Answer, sign: int = 1) -> None:
        """Large ones count; of small ones there are only so many for each connection."""
        if (size := len(answer.body)) > AIS_ANSWER_BYTES_FREE:
            self.use(connection.principal, Quota.ANSWERS, sign * size)

    def notify(self, to: ConnectionId, value: Any) -> None:
        """Tell a program something unasked."""
        if self.is_here(to):
            self.outputs.append(Notice(to, value))

    def audit(
        self,
        who: Principal,
        kind: Kind,
        operation: str,
        name: bytes,
        ident: int = 0,
        *,
        denied: bool = False,
        reason: str = "",
        own: bool = False,
    ) -> None:
        """A line for the audit log."""
        words = operation.encode(), name, ident, denied, reason.encode(), own
        self.outputs.append(Audit(who, kind, *words))

    # -- quotas ------------------------------------------------------------------------------------

    def check_quota(self, who: Principal, quota: Quota, amount: int = 1, kind: int = 0) -> None:
        """Refused NO_RESOURCES if that is more than the user, or all together, may have."""
        limit = self.settings.limits[quota]
        is_root = not who.uid and not who.realm
        per_user = limit.per_user * (AIS_ROOT_SHARE if is_root else 1)
        for account, most in ((who.account, per_user), (None, limit.in_all)):
            if self.used.get((account, quota, kind), 0) + amount > most:
                whose = "all users" if account is None else "this user"
                raise Refused(
                    CsError.NO_RESOURCES, f"{whose} may have {most} ({quota.name}): remove some"
                )

    def use(self, who: Principal, quota: Quota, amount: int = 1, kind: int = 0) -> None:
        """Count what the user has from now on; negative: has no more."""
        for account in (who.account, None):
            key = account, int(quota), int(kind)
            total = self.used.get(key, 0) + amount
            if total:
                self.used[key] = total
            else:
                self.used.pop(key, None)
