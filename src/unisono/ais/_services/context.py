"""State shared by all collections: time, connections, quotas, responses and notifications.

A handler first validates its request, then calls `Context.begin_mutation`, and only then changes
anything. A dry run stops at that call. Everything here depends only on the operations applied.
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
    """The value that a handler returns when the response will be sent later."""

    kind: int
    ident: int
    """The ID of the object that the request waits on, or 0 while its handler is running."""


class Refused(Exception):
    """An error response to a request that has not changed the state."""

    def __init__(self, code: CsError, reason: str = "", part: int = 0) -> None:
        super().__init__(code, reason)
        self.code = code
        self.reason = reason
        self.part = part
        """The index of the offending part in a multi-part request."""


class Valid(Exception):
    """Raised in a dry run when a mutating request has passed all checks."""


@event
class Connection:
    """The replicated record of a client connection."""

    principal: Principal
    last: int
    """The sequence number of the last request."""
    pending: dict[int, Pending]
    """The requests that are waiting for a response, by sequence number."""
    answers: dict[int, Answer]
    """The unacknowledged responses, from which a daemon that missed operations can resend."""
    handles: dict[int, bool]
    """The connection's open handles of all kinds."""


@event
class Former:
    """A connection that was lost together with its daemon."""

    connection: Connection
    until: int
    """The cluster time at which the record is discarded."""


class Context:
    """The state shared by the collections of one replica."""

    def __init__(self, node: int = 0) -> None:
        self.node = node
        """The node for whose clients outputs are produced, or 0 for all nodes."""
        self.now = 0
        """The current cluster time, in nanoseconds."""
        self.last_id = 1_000
        """The last ID given to an object, handle, event or message. The first 1,000 are reserved.
        """
        self.settings = Settings()
        self.connections: dict[ConnectionId, Connection] = {}
        self.former: dict[ConnectionId, Former] = {}
        """The lost connections, oldest first."""
        self.deadlines = Deadlines()
        self.used: dict[tuple[object, int, int], int] = {}
        """Quota usage by account (None for the total), quota and kind. Derived from the objects."""
        self.collections: dict[int, Any] = {}
        """The collections, by `Kind`."""
        self.is_trial = False
        self.outputs: list[Output] = []

    def begin(self) -> None:
        """Mark the end of validation. In a dry run, raise `DryRunPassed`."""
        if self.is_trial:
            raise Valid

    def is_here(self, connection: ConnectionId) -> bool:
        """Return True if this replica produces the outputs for `connection`."""
        return self.node in (0, connection.node)

    def new_id(self) -> int:
        return self.new_ids(1)[0]

    def new_ids(self, count: int) -> range:
        """Allocate `count` consecutive IDs."""
        first = self.last_id + 1
        self.last_id += count
        return range(first, first + count)

    # -- Output to clients -------------------------------------------------------------------------

    def answer(self, to: ConnectionId, sequence: int, result: Any) -> None:
        """Complete a pending request with a result or a `RequestError`.

        Do nothing if the client has disconnected or the request is no longer pending.
        """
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
        """Return True if the connection and its user can store further unacknowledged responses.

        Args:
            connection: The connection that the responses are for.
            size: The size of the response, in bytes.
            count: The number of requests that are not already pending.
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
        """Discard the responses up to `confirmed`.

        A response that was stored late is discarded only together with those stored before it.
        """
        answers = connection.answers
        gone = list(takewhile(confirmed.__ge__, answers))
        if _ALL_ANSWERS in self.used:
            for sequence in gone:
                self.count_answer(connection, answers[sequence], -1)
        for sequence in gone:
            del answers[sequence]

    def is_in_the_way(self, connection: Connection, after: int, confirmed: int) -> bool:
        """Return True if a large acknowledged response is using scarce quota.

        Only sequence numbers above `after` and up to `confirmed` are considered.
        """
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
        """Charge all responses of a restored connection to its user's quota."""
        for answer in connection.answers.values():
            self.count_answer(connection, answer)

    def count_answer(self, connection: Connection, answer: Answer, sign: int = 1) -> None:
        """Charge or refund a large response. Small ones are bounded by the per-connection limit."""
        if (size := len(answer.body)) > AIS_ANSWER_BYTES_FREE:
            self.use(connection.principal, Quota.ANSWERS, sign * size)

    def notify(self, to: ConnectionId, value: Any) -> None:
        """Queue a notification for a local client."""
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
        """Queue a record for the audit log."""
        words = operation.encode(), name, ident, denied, reason.encode(), own
        self.outputs.append(Audit(who, kind, *words))

    # -- Quotas ------------------------------------------------------------------------------------

    def check_quota(self, who: Principal, quota: Quota, amount: int = 1, kind: int = 0) -> None:
        """Raise `RequestError` if `amount` more would exceed the per-user or total quota."""
        limit = self.settings.limits[quota]
        is_root = not who.uid and not who.realm
        per_user = limit.per_user * (AIS_ROOT_SHARE if is_root else 1)
        for account, most in ((who.account, per_user), (None, limit.in_all)):
            if self.used.get((account, quota, kind), 0) + amount > most:
                whose = "cluster-wide" if account is None else "per-user"
                raise Refused(
                    CsError.NO_RESOURCES, f"{whose} quota for {quota.name} exceeded (limit {most})"
                )

    def use(self, who: Principal, quota: Quota, amount: int = 1, kind: int = 0) -> None:
        """Add `amount`, which may be negative, to the user's and the total usage."""
        for account in (who.account, None):
            key = account, int(quota), int(kind)
            total = self.used.get(key, 0) + amount
            if total:
                self.used[key] = total
            else:
                self.used.pop(key, None)
