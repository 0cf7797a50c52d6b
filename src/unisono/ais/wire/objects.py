"""Types shared by all services: identities, policies, cluster settings and generic requests.

All times and durations are in nanoseconds, and `END` means never.

A `Principal` is created by the daemon that accepts a connection, never by the client. A policy is a
tuple of `Entry` values; `SAME_CREDENTIALS` and others are predefined. User and group IDs are
meaningful only within a realm.

These fields have the same meaning in the requests of all services:

* `expect` lists the owners that the caller accepts for the named object. If it is empty, the owner
  must have the caller's user and group, or the name must be reserved for that owner.
* `policy` is given to a new object, and must equal the policy of an existing one. If it is empty,
  a new object gets the default policy of its namespace.
* `incarnation`, unless it is empty, restricts an open request to the object for which `Opened`
  returned that value. Such a request never creates an object.
"""

from enum import IntEnum
from typing import Annotated, Any, Final, NamedTuple, TypeAlias

from unisono._base.errors import CsError
from unisono._base.limits import AIS_GROUPS_MAX
from unisono.ais.limits import (
    AIS_BYTES_MAX,
    AIS_BYTES_PER_USER_MAX,
    AIS_CONNECTIONS_MAX,
    AIS_CONNECTIONS_PER_USER_MAX,
    AIS_ENTRY_NAMES_BYTES_MAX,
    AIS_GRACE_SECONDS,
    AIS_HANDLES_MAX,
    AIS_HANDLES_PER_USER_MAX,
    AIS_LOCKS_MAX,
    AIS_LOCKS_PER_USER_MAX,
    AIS_MESSAGES_MAX,
    AIS_MESSAGES_PER_USER_MAX,
    AIS_NAME_BYTES_MAX,
    AIS_OBJECTS_MAX,
    AIS_OBJECTS_PER_USER_MAX,
    AIS_POLICY_ENTRIES_MAX,
    AIS_RESPONSE_BYTES_MAX,
    AIS_RESPONSE_BYTES_PER_USER_MAX,
    AIS_RETAINED_EVENTS_MAX,
    AIS_RETAINED_EVENTS_PER_USER_MAX,
)
from unisono.ais.wire.records import Bound, Int, Items

ANY: Final = -1
"""The wildcard value in a policy entry. It is never a valid user ID."""
END: Final = (1 << 63) - 1
"""A time later than any other (SA_TIME_END)."""
Name: TypeAlias = Annotated[bytes, Bound(AIS_NAME_BYTES_MAX)]
Incarnation: TypeAlias = Annotated[bytes, Bound(16, CsError.BAD_HANDLE)]
_Text: TypeAlias = Annotated[bytes, Bound(AIS_ENTRY_NAMES_BYTES_MAX)]
_GROUPS: Final = Bound(2 * AIS_GROUPS_MAX)


def add_duration(time: int, duration: int) -> int:
    """Return `time + duration`, saturating at `END`."""
    return min(END, time + duration)


# -- Identities and policies -----------------------------------------------------------------------


# Not an IntFlag: its `&` operator is slower than a whole policy lookup.
class Right(IntEnum):
    """A permission that a policy entry grants or denies.

    Combine permissions with `|`; the result is a plain `int`.

    Example:
        >>> rights = ais.Right.OPEN | ais.Right.READ
        >>> bool(rights & ais.Right.WRITE)
        False
    """

    OPEN = 1
    READ = 2
    WRITE = 4
    SEND = 8
    RECEIVE = 16
    LOCK = 32
    STATUS = 64
    """Permission to see that the object exists, read its status and track its changes."""
    MANAGE = 128
    """Permission to unlink, purge, and change retention, thresholds, group members or the policy.
    """
    SEE_PID = 256


ALL_RIGHTS: Final = sum(Right)


class CredentialFlag(IntEnum):
    """Flags that mark a client's credentials as incomplete or untrusted."""

    UNMAPPED = 1
    """The user is not mapped in the daemon's user namespace and matches no policy entry."""
    FOREIGN_NAMESPACE = 2
    GROUPS_TRUNCATED = 4
    SQUASHED = 8
    """The client's node is not trusted to identify users, so only entries for that node match."""


class Trust(IntEnum):
    """How far a node is trusted to identify its clients."""

    FULL = 1
    SQUASH = 2
    """The node's clients are anonymous and identified only by the node."""
    DENY = 3
    """The node's clients are rejected."""


class NodeRule(NamedTuple):
    """The rule by which the cluster interprets the credentials of one node's clients."""

    node: Int
    """The node ID, or 0 for all nodes that have no rule of their own."""
    realm: Int = 0
    has_names: bool = False
    """Whether users and groups are compared by name rather than by numeric ID."""
    trust: Trust = Trust.FULL


class ConnectionId(NamedTuple):
    """The cluster-wide ID of a client connection. IDs are never reused."""

    node: Int
    incarnation: Int
    """The daemon's incarnation number, which increases with each restart."""
    number: Int


class Principal(NamedTuple):
    """A client's identity, as reported by the kernel to the daemon that accepted it.

    Example:
        >>> alice = ais.Principal(node=1, uid=1000, gid=1000)
        >>> alice.account == ais.Principal(node=2, uid=1000, gid=100).account
        True
    """

    node: Int
    """The ID of the node on which the client runs."""
    uid: Int
    """The effective user ID at the time of connection."""
    gid: Int
    """The effective group ID at the time of connection."""
    realm: Int = 0
    """The set of nodes on which the same ID denotes the same user."""
    user: _Text = b""
    """The user name, if the realm compares names rather than IDs."""
    group: _Text = b""
    """The name of the primary group, if the realm compares names rather than IDs."""
    groups: Annotated[Items[Int], _GROUPS] = ()
    """The supplementary group IDs."""
    pid: Int = 0
    """The process ID, for information only, or 0 if it is not visible."""
    process: Int = 0
    """A value that distinguishes the process from a later one with the same PID."""
    flags: Int = 0
    """Flags that mark the credentials as incomplete or untrusted, or 0 if there are none."""
    label: _Text = b""
    """The label assigned by a Linux security module, if any."""
    group_names: Annotated[Items[_Text], _GROUPS] = ()
    """The names of the supplementary groups, if the realm compares names."""

    @property
    def account(self) -> tuple[int, int, bytes]:
        """A key that identifies the user across nodes, for comparisons and quotas."""
        return (self.realm, 0, self.user) if self.user else (self.realm, self.uid, b"")

    @property
    def primary_group(self) -> tuple[int, int, bytes]:
        """A key that identifies the primary group across nodes."""
        return (self.realm, 0, self.group) if self.group else (self.realm, self.gid, b"")


class Entry(NamedTuple):
    """One entry of an access control policy.

    An entry matches a client if all of its conditions hold; an entry without conditions matches no
    client. The first matching entry that lists the requested permission grants it, or denies it if
    `denies` is set. If no entry matches, access is denied.

    Attributes:
        rights: The `Right` values that the entry applies to, combined with `|`.
        uid: The user ID to match, or -1 for any.
        node: The node ID to match, or -1 for any.
        user: The user name to match, in realms that compare names.
        group: The group name to match, in realms that compare names.
        label: The security module label to match.
        denies: Whether the entry denies the permissions instead of granting them.

    Example:
        >>> policy = (
        ...     ais.Entry(ais.ALL_RIGHTS, is_owner=True),
        ...     ais.Entry(ais.Right.OPEN | ais.Right.READ, gid=100),
        ... )
        >>> policy[1].gid
        100
    """

    rights: Int
    uid: Int = ANY
    gid: Int = ANY
    """The primary or supplementary group ID to match, or -1 for any."""
    realm: Int = ANY
    """The realm to match. With -1, users and groups are those of the owner's realm."""
    node: Int = ANY
    user: _Text = b""
    group: _Text = b""
    label: _Text = b""
    is_owner: bool = False
    """Whether the client must have the same user as the object's owner."""
    is_same: bool = False
    """Whether the client must have the same user and primary group as the object's owner."""
    everybody: bool = False
    """Whether the entry matches clients of all realms."""
    denies: bool = False


Policy: TypeAlias = Annotated[Items[Entry], Bound(AIS_POLICY_ENTRIES_MAX)]
EVERYBODY: Final[Policy] = (Entry(0, everybody=True),)
"""A value for `senders` or `expect` that matches any client."""
SAME_CREDENTIALS: Final[Policy] = (Entry(ALL_RIGHTS, is_same=True),)
EVERYBODY_RECEIVES: Final[Policy] = (
    Entry(ALL_RIGHTS, is_owner=True),
    Entry(Right.OPEN | Right.RECEIVE, everybody=True),
)
"""A policy for event channels: the owner has all permissions and any client may subscribe."""
EVERYBODY_SENDS: Final[Policy] = (
    Entry(ALL_RIGHTS, is_owner=True),
    Entry(Right.OPEN | Right.SEND, everybody=True),
)
"""A policy for server queues: the owner has all permissions and any client may send."""


def for_group(gid: int) -> Policy:
    """Return a policy that shares an object with a Unix group.

    The owner gets all permissions, and members of the group get all except `Right.MANAGE`.

    Args:
        gid: The numeric group ID.

    Returns:
        A tuple of policy entries.
    """
    return Entry(ALL_RIGHTS, is_owner=True), Entry(ALL_RIGHTS & ~Right.MANAGE, gid=gid)


# -- Object kinds and settings ---------------------------------------------------------------------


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

    per_user: Int
    total: Int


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
    creators: Items[Entry]
    """The principals that may create objects. Users and groups default to realm 0."""
    policy: Items[Entry] = ()
    """The policy for objects created without one. If empty, the default policy applies."""
    is_hidden: bool = False
    """Whether clients without access are told that the object does not exist."""


class Settings(NamedTuple):
    """Settings that must be identical on all nodes, and are therefore changed by an operation."""

    namespaces: Items[Namespace] = ()
    limits: Items[Limit] = LIMITS
    is_permissive: bool = False
    """Whether access that a policy denies is allowed and only recorded in the audit log."""
    finds_deadlocks: bool = True
    version: Int = 0
    """The configuration version. Settings with a lower version are ignored."""
    grace_seconds: Int = AIS_GRACE_SECONDS
    """How long objects count as open after their holder has lost its daemon."""


# -- Requests --------------------------------------------------------------------------------------


class Close(NamedTuple):
    """A request to close a handle of any kind."""

    handle: Int


class Cancel(NamedTuple):
    """A request to abort a pending request, which fails with INTERRUPT unless it has completed."""

    sequence: Int


class Unlink(NamedTuple):
    """A request to remove an object's name. The object exists until its last handle is closed."""

    kind: Kind
    name: Name
    as_admin: bool = False
    """Whether root overrides the policy to inspect or remove other users' objects. This is audited.
    """
    expect: Policy = ()


class SetPolicy(NamedTuple):
    """A request to replace an object's policy. Handles that it no longer permits are closed."""

    kind: Kind
    name: Name
    policy: Policy
    as_admin: bool = False
    expect: Policy = ()


class CheckAccess(NamedTuple):
    """A request to check a principal's permissions on an object. The caller needs STATUS."""

    kind: Kind
    name: Name
    principal: Principal
    """The principal to check. If its realm is `ANY`, the rule of its node is applied first."""
    rights: Int
    as_admin: bool = False


class GetLimits(NamedTuple):
    """A request for the quota limits. The result is `Limits`."""


class ListObjects(NamedTuple):
    """A request to list objects on which the caller has STATUS, oldest first.

    The result is one page of `Objects`.
    """

    kind: Kind
    after: Int = 0
    """The pagination cursor from `Objects.last`, or 0 for the first page."""
    as_admin: bool = False


class GetOutcome(NamedTuple):
    """A request for the outcome of a request whose connection was lost with its daemon.

    The result is `Outcome`. The request fails with NOT_EXIST if it comes from another process or
    the lost connection has expired.
    """

    connection: ConnectionId
    sequence: Int


# -- Results and notifications ---------------------------------------------------------------------


class Done(NamedTuple):
    """The result of a request that returns no data."""

    parts: Int = 0
    """The number of items affected, such as the parts of a write."""


class Opened(NamedTuple):
    """The result of an open request. The handle is valid only on the same connection."""

    handle: Int
    incarnation: bytes = b""
    """A value that identifies the object and is never reused, even if the whole state is lost."""


class AccessDecision(NamedTuple):
    """The result of `CheckAccess`."""

    is_allowed: bool
    reason: bytes


class Limits(NamedTuple):
    """The quota limits, indexed by `Quota`."""

    limits: Items[Limit]


class ObjectInfo(NamedTuple):
    """The name, owner, policy and handle count of an object."""

    name: bytes
    owner: Principal
    policy: Items[Entry]
    handles: Int


class Objects(NamedTuple):
    """One page of an object listing. More pages may follow even if this one is empty."""

    objects: Items[ObjectInfo]
    last: Int = 0
    """The cursor for the next page, or 0 on the last page.

    It may be the ID of an object that the caller cannot see, but reveals nothing else about it.
    """


class Closed(NamedTuple):
    """A notification that the service has closed one of the client's handles."""

    handle: Int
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
    ident: Int
    """The object ID, or 0 if there is no object."""
    is_denied: bool
    reason: bytes
    is_own: bool = False
    """Whether the denied user owns the object."""


class Response(NamedTuple):
    """The response to a request: an error code and, on success, the result."""

    code: Int
    """A `CsError` value. The numbers match SaAisErrorT."""
    reason: bytes = b""
    """A human-readable explanation of the error."""
    part: Int = 0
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
    sequence: Int
    response: Response


class Replies(NamedTuple):
    """The responses to consecutive requests that were executed together."""

    connection: ConnectionId
    sequence: Int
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
