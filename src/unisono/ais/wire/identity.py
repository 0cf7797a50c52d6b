"""Client identities and access control policies.

A `Principal` is created by the daemon that accepts a connection, never by the client. A policy is a
tuple of `Entry` values; `SAME_CREDENTIALS` and others are predefined. User and group IDs are
meaningful only within a realm.
"""

from enum import IntEnum
from typing import Final, NamedTuple, TypeAlias

ANY: Final = -1
"""The wildcard value in a policy entry. It is never a valid user ID."""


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

    node: int
    """The node ID, or 0 for all nodes that have no rule of their own."""
    realm: int = 0
    has_names: bool = False
    """Whether users and groups are compared by name rather than by numeric ID."""
    trust: Trust = Trust.FULL


class ConnectionId(NamedTuple):
    """The cluster-wide ID of a client connection. IDs are never reused."""

    node: int
    incarnation: int
    """The daemon's incarnation number, which increases with each restart."""
    number: int


class Principal(NamedTuple):
    """A client's identity, as reported by the kernel to the daemon that accepted it.

    Example:
        >>> alice = ais.Principal(node=1, uid=1000, gid=1000)
        >>> alice.account == ais.Principal(node=2, uid=1000, gid=100).account
        True
    """

    node: int
    """The ID of the node on which the client runs."""
    uid: int
    """The effective user ID at the time of connection."""
    gid: int
    """The effective group ID at the time of connection."""
    realm: int = 0
    """The set of nodes on which the same ID denotes the same user."""
    user: bytes = b""
    """The user name, if the realm compares names rather than IDs."""
    group: bytes = b""
    """The name of the primary group, if the realm compares names rather than IDs."""
    groups: tuple[int, ...] = ()
    """The supplementary group IDs."""
    pid: int = 0
    """The process ID, for information only, or 0 if it is not visible."""
    process: int = 0
    """A value that distinguishes the process from a later one with the same PID."""
    flags: int = 0
    """Flags that mark the credentials as incomplete or untrusted, or 0 if there are none."""
    label: bytes = b""
    """The label assigned by a Linux security module, if any."""
    group_names: tuple[bytes, ...] = ()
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

    rights: int
    uid: int = ANY
    gid: int = ANY
    """The primary or supplementary group ID to match, or -1 for any."""
    realm: int = ANY
    """The realm to match. With -1, users and groups are those of the owner's realm."""
    node: int = ANY
    user: bytes = b""
    group: bytes = b""
    label: bytes = b""
    is_owner: bool = False
    """Whether the client must have the same user as the object's owner."""
    is_same: bool = False
    """Whether the client must have the same user and primary group as the object's owner."""
    everybody: bool = False
    """Whether the entry matches clients of all realms."""
    denies: bool = False


Policy: TypeAlias = tuple[Entry, ...]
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
