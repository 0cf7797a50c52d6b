"""State shared by all collections: time, connections, quotas, responses and notifications.

A handler first validates its request, then calls `Context.begin_mutation`, and only then changes
anything. A dry run stops at that call. The context depends only on the operations applied.

The state has two clocks. Both start at the wall clock of the node that creates the state, and then
advance with the monotonic clock, so setting a system clock while the cluster is serving never
expires anything.

* The *cluster time* stamps operations and measures retention and timeouts. It stands still while
  the cluster cannot serve, so that an outage does not use up the time that clients have to return.
* The *steady time* also counts outages. Sections expire by it, because a client has chosen the
  moment at which their data stops being valid.

A daemon that was away on its own catches up from the operations of the others.
"""

from collections import Counter
from collections.abc import Hashable, Iterator
from heapq import heapify, heappop, heappush
from itertools import takewhile
from typing import Any, Final, NamedTuple, TypeAlias

from unisono._base.errors import CsError
from unisono._base.ids import SECOND
from unisono.ais.limits import (
    AIS_MESSAGE_BYTES_MAX,
    AIS_REQUESTS_PER_CONNECTION_MAX,
    AIS_RESPONSE_BYTES_EXEMPT,
    AIS_ROOT_QUOTA_FACTOR,
)
from unisono.ais.wire.messages import DONE, DONE_RESPONSE, ClientProcess, encode_message
from unisono.ais.wire.objects import (
    END,
    AuditRecord,
    ConnectionId,
    Kind,
    Notification,
    Output,
    Principal,
    Quota,
    Reply,
    Response,
    Settings,
)
from unisono.ais.wire.records import Record, decode, encode

CLOCK_TOLERANCE_NS: Final = SECOND
"""Shorter outages and smaller differences between wall clocks are ignored."""
_SKEW_TOLERANCE_NS: Final = SECOND // 100
GRACE_DEADLINE: Final = 0
"""The value that takes the place of an object kind in the key of a grace period's deadline."""
_STALE_MIN: Final = 64
_RESERVE_DIVISOR: Final = 16
"""One sixteenth of the capacity is left for the user to whom it belongs."""
_LONE_USER_FACTOR: Final = 4
"""The factor that lets a lone user take four fifths of the rest: three quarters of the capacity."""
_ALL_RESPONSES: Final = (None, int(Quota.RESPONSES), 0)
Key: TypeAlias = tuple[int, int, int, bytes]
"""A deadline's key: the object's kind and ID, followed by two service-specific values."""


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


class Connection(Record):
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


class LostConnection(Record):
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


# -- Time ------------------------------------------------------------------------------------------


class ClusterClock:
    """A local estimate of one of the replicated state's clocks."""

    __slots__ = ("_offset", "_paused_at", "_skew")

    def __init__(self, wall: int, monotonic: int) -> None:
        self._offset = wall - monotonic
        self._paused_at: int | None = None
        self._skew = 0
        """How far the cluster time is ahead of the local wall clock, within the tolerance."""

    def read(self, monotonic: int) -> int:
        """Return the cluster time that corresponds to a monotonic time."""
        return self._offset + (monotonic if self._paused_at is None else self._paused_at)

    def pause(self, monotonic: int) -> None:
        """Stop the clock. This is idempotent."""
        if self._paused_at is None:
            self._paused_at = monotonic

    def resume(self, monotonic: int) -> None:
        """Let the clock continue from where it was stopped. This is idempotent."""
        self._offset, self._paused_at = self.read(monotonic) - monotonic, None

    def follow(self, cluster_time: int, monotonic: int) -> None:
        """Advance the clock if the state's time is ahead of it."""
        self._offset += max(0, cluster_time - self.read(monotonic))

    def adopt(self, cluster_time: int, monotonic: int) -> None:
        """Set the clock to the time of a state that was loaded or received from another node."""
        self._offset += cluster_time - self.read(monotonic)

    def convert(self, time: int, wall: int, monotonic: int) -> int:
        """Convert a local wall-clock time to this clock's time.

        The two clocks are not read at the same instant. That jitter is ignored, so that equal
        times remain equal, for example a section's expiration and the limit of an iteration.
        """
        skew = self.read(monotonic) - wall
        if abs(skew - self._skew) > _SKEW_TOLERANCE_NS:
            self._skew = skew
        return time + self._skew


class Deadlines:
    """A priority queue of deadlines in cluster time, with at most one per key.

    Keys contain an object ID, which is never reused, so a stale deadline cannot affect another
    object. Ties are broken by key. The queue is derived data and is rebuilt from the objects after
    a state transfer.
    """

    __slots__ = ("_heap", "_times")

    def __init__(self) -> None:
        self._times: dict[Key, int] = {}
        self._heap: list[tuple[int, Key]] = []
        """The heap, which may contain entries that have been cancelled or replaced."""

    def set(self, key: Key, time: int) -> None:
        """Set or replace the deadline of `key`. `END` removes it."""
        self.cancel(key)
        if time < END:
            self._times[key] = time
            heappush(self._heap, (time, key))
        if len(self._heap) > 2 * len(self._times) + _STALE_MIN:
            self._heap = [(time, key) for key, time in self._times.items()]
            heapify(self._heap)

    def cancel(self, key: Key) -> None:
        self._times.pop(key, None)

    def next(self) -> int:
        """Return the earliest deadline, or `END` if there is none."""
        while self._heap:
            time, key = self._heap[0]
            if self._times.get(key) == time:
                return time
            heappop(self._heap)
        return END

    def is_due(self, now: int) -> bool:
        """Return True if a deadline may be due. It is cheap enough to call per operation."""
        return bool(self._heap) and self._heap[0][0] <= now

    def are_more_due(self, now: int, count: int) -> bool:
        """Return True if more than `count` deadlines may be due, without visiting all of them."""
        heap, positions = self._heap, [0]
        while positions and count >= 0:
            if (position := positions.pop()) < len(heap) and heap[position][0] <= now:
                count -= 1
                positions += 2 * position + 1, 2 * position + 2
        return count < 0

    def take_due(self, now: int) -> Key | None:
        """Remove and return the earliest key that is due, or None."""
        if self.next() > now:
            return None
        _, key = heappop(self._heap)
        del self._times[key]
        return key


# -- Grace periods ---------------------------------------------------------------------------------


class Absence(Record):
    """One process's claim on the objects that it has not reopened yet."""

    process: ClientProcess
    until: int
    """The cluster time at which the grace period ends."""
    handles: dict[int, int]
    """The number of lost handles, by object ID."""


class AbsentHolders:
    """The processes that had objects open when they lost their daemon.

    Such a process has not closed its objects, and may reopen them. For a grace period they are
    therefore kept as if they were still open. Its locks do not wait for it. A daemon renews the
    period for the processes on its node that are still running, because an idle client reconnects
    only when it next needs to.
    """

    def __init__(self, deadlines: Deadlines) -> None:
        self._deadlines = deadlines
        self._absences: dict[ClientProcess, Absence] = {}
        self._holders: Counter[int] = Counter()
        """The number of absent processes, by object ID."""

    def __iter__(self) -> Iterator[Absence]:
        return iter(self._absences.values())

    def hold(self, ident: int) -> bool:
        """Return True if an absent process had the object open."""
        return ident in self._holders

    def add(self, process: ClientProcess, ident: int, until: int) -> None:
        """Record a lost handle, and restart the process's grace period."""
        handles = self._absences.setdefault(process, Absence(process, until, {})).handles
        self._holders[ident] += ident not in handles
        handles[ident] = handles.get(ident, 0) + 1
        self.renew(process, until)

    def restore(self, absence: Absence) -> None:
        """Add an absence from a snapshot."""
        self._absences[absence.process] = absence
        self._holders.update(absence.handles.keys())
        self.renew(absence.process, absence.until)

    def renew(self, process: ClientProcess, until: int) -> None:
        """Move the end of a process's grace period, if it has one."""
        if absence := self._absences.get(process):
            absence.until = until
            self._deadlines.set(_grace_key(process), until)

    def on_open(self, principal: Principal, ident: int) -> None:
        """Let a new handle take the place of one that the same process has lost."""
        absence = self._absences.get(process_of(principal)) if self.hold(ident) else None
        if absence is None or ident not in absence.handles:
            return
        absence.handles[ident] -= 1
        if not absence.handles[ident]:
            del absence.handles[ident]
            self._release(ident)
        if not absence.handles:
            del self._absences[absence.process]
            self._deadlines.cancel(_grace_key(absence.process))

    def expire(self, name: bytes) -> list[int]:
        """End the grace period with this name in its deadline's key, and return its objects."""
        idents = [*self._absences.pop(decode(ClientProcess, name)).handles]
        for ident in idents:
            self._release(ident)
        return idents

    def _release(self, ident: int) -> None:
        self._holders[ident] -= 1
        if not self._holders[ident]:
            del self._holders[ident]


def process_of(principal: Principal) -> ClientProcess:
    """Return the process that a principal stands for."""
    return ClientProcess(principal.node, principal.pid, principal.process)


def _grace_key(process: ClientProcess) -> Key:
    return GRACE_DEADLINE, 0, 0, encode(process)


# -- Fair shares -----------------------------------------------------------------------------------


class Shares:
    """The amounts that guests hold of any number of pools, such as the priority areas of queues.

    A guest may hold as much as it leaves free, or four times as much while it is the only one. The
    owner of a pool is neither counted nor limited.

    Fixed shares would waste most of the capacity, because the number of users is unknown. The limit
    is therefore relative to the space that is still free, like the dynamic thresholds with which
    switches share their packet buffers.
    """

    def __init__(self) -> None:
        self._pools: dict[Hashable, dict[Hashable, int]] = {}

    def allows(
        self, pool: Hashable, guest: Hashable, amount: int, used: int, capacity: int
    ) -> bool:
        """Return True if `guest` may take `amount` more. `used` includes the owner's usage."""
        if amount <= 0:
            return True
        amounts = self._pools.get(pool, {})
        factor = _LONE_USER_FACTOR if amounts.keys() <= {guest} else 1
        spare = capacity - capacity // _RESERVE_DIVISOR - used - amount
        return amounts.get(guest, 0) + amount <= spare * factor

    def add(self, pool: Hashable, guest: Hashable, amount: int) -> None:
        """Add `amount`, which may be negative, to what `guest` holds."""
        amounts = self._pools.setdefault(pool, {})
        amounts[guest] = amounts.get(guest, 0) + amount
        if not amounts[guest]:
            del amounts[guest]
        if not amounts:
            del self._pools[pool]

    def discard(self, pool: Hashable) -> None:
        """Forget a pool that no longer exists."""
        self._pools.pop(pool, None)


def largest_share(capacity: int) -> int:
    """Return the most that a guest can ever hold of `capacity`."""
    shared = capacity - capacity // _RESERVE_DIVISOR
    return shared * _LONE_USER_FACTOR // (_LONE_USER_FACTOR + 1)


def fits_in_total(own: int, used: int, total: int) -> bool:
    """Return True if an ordinary user may hold `own` of `total` while all users hold `used`.

    Both amounts include the request. The last eighth of the total is for users that hold little,
    and the last quarter of that is for root.
    """
    free = total - used
    return free >= total // 8 or own * 4 <= free - total // 32
