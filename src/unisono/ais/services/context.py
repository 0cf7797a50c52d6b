"""State shared by all collections: time, connections, quotas, responses and notifications.

A handler first validates its request, then calls `Context.begin_mutation`, and only then changes
anything. A dry run stops at that call. Everything here depends only on the operations applied.
"""

from itertools import takewhile
from typing import Any, Final, NamedTuple

from unisono._base.errors import CsError
from unisono._base.event import event
from unisono.ais.limits import (
    AIS_MESSAGE_BYTES_MAX,
    AIS_REQUESTS_PER_CONNECTION_MAX,
    AIS_RESPONSE_BYTES_EXEMPT,
    AIS_ROOT_QUOTA_FACTOR,
)
from unisono.ais.services.absent_holders import AbsentHolders
from unisono.ais.services.deadlines import Deadlines
from unisono.ais.services.shares import fits_in_total
from unisono.ais.wire.identity import ConnectionId, Principal
from unisono.ais.wire.messages import DONE, DONE_RESPONSE, encode_message
from unisono.ais.wire.objects import (
    END,
    AuditRecord,
    Kind,
    Notification,
    Output,
    Quota,
    Reply,
    Response,
    Settings,
)

_ALL_RESPONSES: Final = (None, int(Quota.RESPONSES), 0)


class Pending(NamedTuple):
    """The value that a handler returns when the response will be sent later."""

    kind: int
    ident: int
    """The ID of the object that the request waits on, or 0 while its handler is running."""


class RequestError(Exception):
    """An error response to a request that has not changed the state."""

    def __init__(self, code: CsError, reason: str = "", part: int = 0) -> None:
        super().__init__(code, reason)
        self.code = code
        self.reason = reason
        self.part = part
        """The index of the offending part in a multi-part request."""


class DryRunPassed(Exception):
    """Raised in a dry run when a mutating request has passed all checks."""


@event
class Connection:
    """The replicated record of a client connection."""

    principal: Principal
    last: int
    """The sequence number of the last request."""
    pending: dict[int, Pending]
    """The requests that are waiting for a response, by sequence number."""
    responses: dict[int, Response]
    """The unacknowledged responses, from which a daemon that missed operations can resend."""
    handles: dict[int, bool]
    """The connection's open handles of all kinds."""


@event
class LostConnection:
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
        self.downtime = 0
        """The total length of all outages, during which the cluster time stood still."""
        self.wall_offset = 0
        """How far the wall clock is ahead of the steady time, because it has been set."""
        self.state_id = b""
        """The random ID of this state's history. It changes after a total loss or a restore."""
        self.last_id = 1_000
        """The last ID given to an object, handle, event or message. The first 1,000 are reserved.
        """
        self.settings = Settings()
        self.connections: dict[ConnectionId, Connection] = {}
        self.lost_connections: dict[ConnectionId, LostConnection] = {}
        """The lost connections, oldest first."""
        self.deadlines = Deadlines()
        self.absent_holders = AbsentHolders(self.deadlines)
        self.used: dict[tuple[object, int, int], int] = {}
        """Quota usage by account (None for the total), quota and kind. Derived from the objects."""
        self.collections: dict[int, Any] = {}
        """The collections, by `Kind`."""
        self.is_dry_run = False
        self.outputs: list[Output] = []

    @property
    def steady_time(self) -> int:
        """The current time including outages, by which sections expire."""
        return self.now + self.downtime

    @property
    def timestamp(self) -> int:
        """The current time as reported to clients, in nanoseconds since the epoch."""
        return self.now + self.downtime + self.wall_offset

    def to_wall_time(self, time: int) -> int:
        """Convert a steady time, which may be `END`, for a client."""
        return END if time == END else min(time + self.wall_offset, END - 1)

    def begin_mutation(self) -> None:
        """Mark the end of validation. In a dry run, raise `DryRunPassed`."""
        if self.is_dry_run:
            raise DryRunPassed

    def is_local(self, connection: ConnectionId) -> bool:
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

    def respond(self, recipient: ConnectionId, sequence: int, result: Any) -> None:
        """Complete a pending request with a result or a `RequestError`.

        Do nothing if the client has disconnected or the request is no longer pending.
        """
        connection = self.connections.get(recipient)
        if connection is None or connection.pending.pop(sequence, None) is None:
            return
        if result is DONE:
            response = DONE_RESPONSE
        elif isinstance(result, RequestError):
            response = Response(result.code, result.reason.encode(), result.part)
        else:
            response = Response(CsError.OK, body=encode_message(result))
        connection.responses[sequence] = response
        self.charge_response(connection, response)
        if self.is_local(recipient):
            self.outputs.append(Reply(recipient, sequence, response))

    def has_response_space(self, connection: Connection, size: int = 0, count: int = 1) -> bool:
        """Return True if the connection and its user can store further unacknowledged responses.

        Args:
            connection: The connection that the responses are for.
            size: The size of the response, in bytes.
            count: The number of requests that are not already pending.
        """
        total = len(connection.pending) + len(connection.responses) + count
        if total > AIS_REQUESTS_PER_CONNECTION_MAX:
            return False
        if not size and _ALL_RESPONSES not in self.used:
            return True
        principal = connection.principal
        if size <= AIS_RESPONSE_BYTES_EXEMPT and not self.usage_of(principal, Quota.RESPONSES):
            return True  # even if other users have exhausted the cluster-wide quota
        try:
            self.check_quota(principal, Quota.RESPONSES, max(size, 1))
        except RequestError:
            return False
        return True

    def discard_responses(self, connection: Connection, confirmed: int) -> None:
        """Discard the responses up to `confirmed`.

        A response that was stored late is discarded only together with those stored before it.
        """
        responses = connection.responses
        acknowledged = list(takewhile(confirmed.__ge__, responses))
        if _ALL_RESPONSES in self.used:
            for sequence in acknowledged:
                self.charge_response(connection, responses[sequence], -1)
        for sequence in acknowledged:
            del responses[sequence]

    def is_holding_scarce_quota(self, connection: Connection, after: int, confirmed: int) -> bool:
        """Return True if a large acknowledged response is using scarce quota.

        Only sequence numbers above `after` and up to `confirmed` are considered.
        """
        principal = connection.principal
        used = self.used.get((principal.account, int(Quota.RESPONSES), 0), 0)
        if not used:
            return False
        try:
            self.check_quota(principal, Quota.RESPONSES, max(used, AIS_MESSAGE_BYTES_MAX))
        except RequestError:
            return any(
                after < sequence <= confirmed and len(response.body) > AIS_RESPONSE_BYTES_EXEMPT
                for sequence, response in connection.responses.items()
            )
        return False

    def charge_responses(self, connection: Connection) -> None:
        """Charge all responses of a restored connection to its user's quota."""
        for response in connection.responses.values():
            self.charge_response(connection, response)

    def charge_response(self, connection: Connection, response: Response, sign: int = 1) -> None:
        """Charge or refund a large response. Small ones are bounded by the per-connection limit."""
        if (size := len(response.body)) > AIS_RESPONSE_BYTES_EXEMPT:
            self.use(connection.principal, Quota.RESPONSES, sign * size)

    def notify(self, recipient: ConnectionId, value: Any) -> None:
        """Queue a notification for a local client."""
        if self.is_local(recipient):
            self.outputs.append(Notification(recipient, value))

    def audit(
        self,
        principal: Principal,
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
        fields = operation.encode(), name, ident, denied, reason.encode(), own
        self.outputs.append(AuditRecord(principal, kind, *fields))

    # -- Quotas ------------------------------------------------------------------------------------

    def quota_of(self, principal: Principal, quota: Quota) -> int:
        """Return the per-user limit that applies to `principal`."""
        factor = AIS_ROOT_QUOTA_FACTOR if _is_root(principal) else 1
        return self.settings.limits[quota].per_user * factor

    def usage_of(self, principal: Principal, quota: Quota) -> int:
        """Return how much of a quota the user of `principal` is using."""
        return self.used.get((principal.account, quota, 0), 0)

    def check_quota(
        self, principal: Principal, quota: Quota, amount: int = 1, kind: int = 0
    ) -> None:
        """Raise `RequestError` if `amount` more would exceed the per-user or total quota."""
        limit = self.settings.limits[quota]
        per_user = self.quota_of(principal, quota)
        own = self.used.get((principal.account, quota, kind), 0) + amount
        used = self.used.get((None, quota, kind), 0) + amount
        if own > per_user:
            reason = f"per-user quota for {quota.name} exceeded (limit {per_user})"
        elif used > limit.total:
            reason = f"cluster-wide quota for {quota.name} exceeded (limit {limit.total})"
        elif amount and not fits_in_total(own, used, limit.total) and not _is_root(principal):
            reason = (
                f"cluster-wide quota for {quota.name} is nearly exhausted (limit {limit.total}): "
                "the rest is reserved for root and for users that hold less"
            )
        else:
            return
        raise RequestError(CsError.NO_RESOURCES, reason)

    def use(self, principal: Principal, quota: Quota, amount: int = 1, kind: int = 0) -> None:
        """Add `amount`, which may be negative, to the user's and the total usage."""
        for account in (principal.account, None):
            key = account, int(quota), int(kind)
            total = self.used.get(key, 0) + amount
            if total:
                self.used[key] = total
            else:
                self.used.pop(key, None)


def _is_root(principal: Principal) -> bool:
    return not principal.uid and not principal.realm
