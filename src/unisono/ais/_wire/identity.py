"""Who calls an AIS service, and whom an object's policy admits.

Interface:   `Principal` is made by the daemon that accepts a connection, never by the caller.
             A policy is a tuple of `Entry`; `SAME_CREDENTIALS` and others are ready ones.
Invariants:  numbers of users and groups are those of the realm; `ANY` is no user's number.
"""

from enum import IntEnum
from typing import Final, NamedTuple, TypeAlias

ANY: Final = -1
"""In an entry: this does not matter."""


class Right(IntEnum):
    """What an entry grants; several are or-ed, as with all flags here.

    Flags are no IntFlag: each `&` with one takes longer than a look into a policy.
    """

    OPEN = 1
    READ = 2
    WRITE = 4
    SEND = 8
    RECEIVE = 16
    LOCK = 32
    STATUS = 64
    """See that it is there, its state, and its changes."""
    MANAGE = 128
    """Unlink, retention, purge, thresholds, members of groups, the policy itself."""
    SEE_PID = 256


ALL_RIGHTS: Final = sum(Right)


class Doubt(IntEnum):
    """What the kernel could not say about a caller."""

    UNMAPPED = 1
    """Its user has no number in the daemon's user namespace: it is nobody, and equal to nobody."""
    FOREIGN_NAMESPACE = 2
    GROUPS_CUT = 4
    SQUASHED = 8
    """Its node is not trusted to know users: only entries about the node itself can admit it."""


class Trust(IntEnum):
    """What a node's word about its programs is worth."""

    FULL = 1
    SQUASH = 2
    """They are somebody on that node, whoever they are there."""
    DENY = 3
    """They are not served."""


class NodeRule(NamedTuple):
    """How all nodes see the programs of one."""

    node: int
    """0: each that has no rule of its own."""
    realm: int = 0
    has_names: bool = False
    """Whether its users and groups are compared by their names instead of their numbers."""
    trust: Trust = Trust.FULL


class ConnectionId(NamedTuple):
    """One connection of a program to the AIS daemon of a node; never reused."""

    node: int
    incarnation: int
    """Of the daemon; a later one has a larger number."""
    number: int


class Principal(NamedTuple):
    """A caller as its kernel describes it to the daemon that accepted it."""

    node: int
    uid: int
    """Effective, when it connected."""
    gid: int
    realm: int = 0
    """Within which a number means the same user on all nodes."""
    user: bytes = b""
    """Its name, where the realm compares names instead of numbers."""
    group: bytes = b""
    groups: tuple[int, ...] = ()
    """Supplementary ones."""
    pid: int = 0
    """For people; 0: not visible to the daemon."""
    process: int = 0
    """Tells a process from a later one that has its pid."""
    doubts: int = 0
    """Of `Doubt`."""
    label: bytes = b""
    """Of the security module, if there is one."""
    group_names: tuple[bytes, ...] = ()
    """Of the supplementary groups, where `group` has a name."""

    @property
    def account(self) -> tuple[int, int, bytes]:
        """The user, for comparisons and quotas."""
        return (self.realm, 0, self.user) if self.user else (self.realm, self.uid, b"")

    @property
    def primary_group(self) -> tuple[int, int, bytes]:
        """The same of the group."""
        return (self.realm, 0, self.group) if self.group else (self.realm, self.gid, b"")


class Entry(NamedTuple):
    """One line of a policy: all that it says about the caller must be true."""

    rights: int
    uid: int = ANY
    gid: int = ANY
    """Primary or supplementary."""
    realm: int = ANY
    """`ANY`: the realm of the object's owner."""
    node: int = ANY
    user: bytes = b""
    group: bytes = b""
    label: bytes = b""
    is_owner: bool = False
    """The same user as the owner."""
    is_same: bool = False
    """The same user and primary group as the owner."""
    everybody: bool = False
    """Of all realms; an entry that says nothing matches nobody."""
    denies: bool = False


Policy: TypeAlias = tuple[Entry, ...]
SAME_CREDENTIALS: Final[Policy] = (Entry(ALL_RIGHTS, is_same=True),)
EVERYBODY_RECEIVES: Final[Policy] = (
    Entry(ALL_RIGHTS, is_owner=True),
    Entry(Right.OPEN | Right.RECEIVE, everybody=True),
)
"""For events: one tells, everybody may listen."""
EVERYBODY_SENDS: Final[Policy] = (
    Entry(ALL_RIGHTS, is_owner=True),
    Entry(Right.OPEN | Right.SEND, everybody=True),
)
"""For a server's queue: everybody may ask."""


def for_group(gid: int) -> Policy:
    """The owner has all rights, members of a group all but MANAGE."""
    return Entry(ALL_RIGHTS, is_owner=True), Entry(ALL_RIGHTS & ~Right.MANAGE, gid=gid)
