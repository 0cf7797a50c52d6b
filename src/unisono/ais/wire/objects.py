"""Types shared by all services: object kinds, cluster settings and generic requests.

All times and durations are in nanoseconds, and `END` means never.

These fields have the same meaning in the requests of all services:

* `expect` lists the owners that the caller accepts for the named object. If it is empty, the owner
  must have the caller's user and group, or the name must be reserved for that owner.
* `policy` is given to a new object, and must equal the policy of an existing one. If it is empty,
  a new object gets the default policy of its namespace.
* `incarnation`, unless it is empty, restricts an open request to the object for which `Opened`
  returned that value. Such a request never creates an object.
"""

from enum import IntEnum
from typing import Any, Final, NamedTuple, TypeAlias

from unisono.ais.limits import (
    AIS_BYTES_MAX,
    AIS_BYTES_PER_USER_MAX,
    AIS_CONNECTIONS_MAX,
    AIS_CONNECTIONS_PER_USER_MAX,
    AIS_GRACE_SECONDS,
    AIS_HANDLES_MAX,
    AIS_HANDLES_PER_USER_MAX,
    AIS_LOCKS_MAX,
    AIS_LOCKS_PER_USER_MAX,
    AIS_MESSAGES_MAX,
    AIS_MESSAGES_PER_USER_MAX,
    AIS_OBJECTS_MAX,
    AIS_OBJECTS_PER_USER_MAX,
    AIS_RESPONSE_BYTES_MAX,
    AIS_RESPONSE_BYTES_PER_USER_MAX,
    AIS_RETAINED_EVENTS_MAX,
    AIS_RETAINED_EVENTS_PER_USER_MAX,
)
from unisono.ais.wire.identity import ConnectionId, Entry, Principal

END: Final = (1 << 63) - 1
"""A time later than any other (SA_TIME_END)."""


def add_duration(time: int, duration: int) -> int:
    """Return `time + duration`, saturating at `END`."""
    return min(END, time + duration)


class Kind(IntEnum):
    """The kind of a named AIS object.

    Each kind has its own namespace, except that queues and groups share one.
    """

    CHECKPOINT = 1
    CHANNEL = 2
    QUEUE = 3
    GROUP = 4
    """A queue group. Groups and queues share a namespace because both are message destinations."""
    RESOURCE = 5


class Quota(IntEnum):
    """A resource whose use is limited per user and cluster-wide."""

    OBJECTS = 0
    """Objects, counted separately for each kind."""
    BYTES = 1
    """Bytes reserved by checkpoint and queue attributes, plus the data of retained events."""
    RETAINED_EVENTS = 2
    LOCKS = 3
    """Held, orphaned and waiting locks."""
    CONNECTIONS = 4
    MESSAGES = 5
    """Queued messages, charged to their senders."""
    RESPONSES = 6
    """Bytes of responses that clients have not yet acknowledged."""
    HANDLES = 7


class Limit(NamedTuple):
    """The per-user and cluster-wide maximum of one quota."""

    per_user: int
    total: int


LIMITS: Final = (
    Limit(AIS_OBJECTS_PER_USER_MAX, AIS_OBJECTS_MAX),
    Limit(AIS_BYTES_PER_USER_MAX, AIS_BYTES_MAX),
    Limit(AIS_RETAINED_EVENTS_PER_USER_MAX, AIS_RETAINED_EVENTS_MAX),
    Limit(AIS_LOCKS_PER_USER_MAX, AIS_LOCKS_MAX),
    Limit(AIS_CONNECTIONS_PER_USER_MAX, AIS_CONNECTIONS_MAX),
    Limit(AIS_MESSAGES_PER_USER_MAX, AIS_MESSAGES_MAX),
    Limit(AIS_RESPONSE_BYTES_PER_USER_MAX, AIS_RESPONSE_BYTES_MAX),
    Limit(AIS_HANDLES_PER_USER_MAX, AIS_HANDLES_MAX),
)
"""The default limits, indexed by `Quota`."""


class Namespace(NamedTuple):
    """The rules for object names with a given prefix. The longest matching prefix applies."""

    prefix: bytes
    creators: tuple[Entry, ...]
    """The principals that may create objects. Users and groups default to realm 0."""
    policy: tuple[Entry, ...] = ()
    """The policy for objects created without one. If empty, the default policy applies."""
    is_hidden: bool = False
    """Whether clients without access are told that the object does not exist."""


class Settings(NamedTuple):
    """Settings that must be identical on all nodes, and are therefore changed by an operation."""

    namespaces: tuple[Namespace, ...] = ()
    limits: tuple[Limit, ...] = LIMITS
    is_permissive: bool = False
    """Whether access that a policy denies is allowed and only recorded in the audit log."""
    finds_deadlocks: bool = True
    version: int = 0
    """The configuration version. Settings with a lower version are ignored."""
    grace_seconds: int = AIS_GRACE_SECONDS
    """How long objects count as open after their holder has lost its daemon."""


# -- Requests --------------------------------------------------------------------------------------


class Close(NamedTuple):
    """A request to close a handle of any kind."""

    handle: int


class Cancel(NamedTuple):
    """A request to abort a pending request, which fails with INTERRUPT unless it has completed."""

    sequence: int


class Unlink(NamedTuple):
    """A request to remove an object's name. The object exists until its last handle is closed."""

    kind: Kind
    name: bytes
    as_admin: bool = False
    """Whether root overrides the policy to inspect or remove other users' objects. This is audited.
    """
    expect: tuple[Entry, ...] = ()


class SetPolicy(NamedTuple):
    """A request to replace an object's policy. Handles that it no longer permits are closed."""

    kind: Kind
    name: bytes
    policy: tuple[Entry, ...]
    as_admin: bool = False
    expect: tuple[Entry, ...] = ()


class CheckAccess(NamedTuple):
    """A request to check a principal's permissions on an object. The caller needs STATUS."""

    kind: Kind
    name: bytes
    principal: Principal
    """The principal to check. If its realm is `ANY`, the rule of its node is applied first."""
    rights: int
    as_admin: bool = False


class GetLimits(NamedTuple):
    """A request for the quota limits. The result is `Limits`."""


class ListObjects(NamedTuple):
    """A request to list objects on which the caller has STATUS, oldest first.

    The result is one page of `Objects`.
    """

    kind: Kind
    after: int = 0
    """The pagination cursor from `Objects.last`, or 0 for the first page."""
    as_admin: bool = False


class GetOutcome(NamedTuple):
    """A request for the outcome of a request whose connection was lost with its daemon.

    The result is `Outcome`. The request fails with NOT_EXIST if it comes from another process or
    the lost connection has expired.
    """

    connection: ConnectionId
    sequence: int


# -- Results and notifications ---------------------------------------------------------------------


class Done(NamedTuple):
    """The result of a request that returns no data."""

    parts: int = 0
    """The number of items affected, such as the parts of a write."""


class Opened(NamedTuple):
    """The result of an open request. The handle is valid only on the same connection."""

    handle: int
    incarnation: bytes = b""
    """A value that identifies the object and is never reused, even if the whole state is lost."""


class AccessDecision(NamedTuple):
    """The result of `CheckAccess`."""

    is_allowed: bool
    reason: bytes


class Limits(NamedTuple):
    """The quota limits, indexed by `Quota`."""

    limits: tuple[Limit, ...]


class ObjectInfo(NamedTuple):
    """The name, owner, policy and handle count of an object."""

    name: bytes
    owner: Principal
    policy: tuple[Entry, ...]
    handles: int


class Objects(NamedTuple):
    """One page of an object listing. More pages may follow even if this one is empty."""

    objects: tuple[ObjectInfo, ...]
    last: int = 0
    """The cursor for the next page, or 0 on the last page.

    It may be the ID of an object that the caller cannot see, but reveals nothing else about it.
    """


class Closed(NamedTuple):
    """A notification that the service has closed one of the client's handles."""

    handle: int
    """The closed handle, or 0 if the connection itself was rejected."""
    reason: bytes


class QuorumChanged(NamedTuple):
    """A notification that the client's node has gained or lost quorum.

    Without quorum, reads may be stale and another partition may soon grant the client's locks to
    others.
    """

    has_quorum: bool


class AuditRecord(NamedTuple):
    """A record for the audit log of every node."""

    principal: Principal
    kind: Kind | None
    """The kind of object, or None if the record concerns the connection."""
    operation: bytes
    name: bytes
    ident: int
    """The object ID, or 0 if there is no object."""
    is_denied: bool
    reason: bytes
    is_own: bool = False
    """Whether the denied user owns the object."""


class Response(NamedTuple):
    """The response to a request: an error code and, on success, the result."""

    code: int
    """A `CsError` value. The numbers match SaAisErrorT."""
    reason: bytes = b""
    """A human-readable explanation of the error."""
    part: int = 0
    """The index of the offending part in a multi-part request."""
    body: bytes = b""
    """The result, encoded by `encode_message`. Empty unless the code is OK."""


class RequestState(IntEnum):
    """The state of a request whose connection was lost."""

    COMPLETED = 1
    NOT_EXECUTED = 2
    """The request was not executed and never will be."""
    ABORTED = 3
    """The request was waiting and was aborted when the connection was lost."""


class Outcome(NamedTuple):
    """The outcome of a request on a lost connection."""

    state: RequestState
    response: Response | None


class Reply(NamedTuple):
    """A response addressed to the connection that made the request."""

    connection: ConnectionId
    sequence: int
    response: Response


class Replies(NamedTuple):
    """The responses to consecutive requests that were executed together."""

    connection: ConnectionId
    sequence: int
    """The sequence number of the first request."""
    responses: list[Response]


class Notification(NamedTuple):
    """An unsolicited message addressed to a connection."""

    connection: ConnectionId
    value: Any


Output: TypeAlias = Reply | Replies | Notification | AuditRecord
"""An output of applying an operation."""
MESSAGES: Final = (
    Close,
    Cancel,
    Unlink,
    SetPolicy,
    CheckAccess,
    GetLimits,
    Done,
    Opened,
    AccessDecision,
    Limits,
    Closed,
    QuorumChanged,
    ListObjects,
    Objects,
    GetOutcome,
    Outcome,
)
"""The message types in numbering order. Append new types at the end."""
