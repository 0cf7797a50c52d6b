"""Messages of the lock service (LCK).

A lock is released when its holder disconnects, unless it was requested as an orphan lock. Mode,
flag and status values match the AIS specification.
"""

from enum import IntEnum
from typing import Final, NamedTuple

from unisono.ais.wire.objects import END, ConnectionId, Incarnation, Name, Policy, Principal
from unisono.ais.wire.records import Int


class LockMode(IntEnum):
    """The mode in which a lock is requested or held."""

    SHARED = 1
    """A mode that is compatible with other shared locks (SA_LCK_PR_LOCK_MODE)."""
    EXCLUSIVE = 2
    """A mode that is incompatible with any other lock (SA_LCK_EX_LOCK_MODE)."""


class LockFlag(IntEnum):
    """Flags for a lock request."""

    NO_QUEUE = 1
    """Fail instead of waiting for the lock."""
    ORPHAN = 2
    """Keep the lock after its holder disconnects, and fail instead of waiting for an orphan."""


class LockStatus(IntEnum):
    """The outcome of a lock request."""

    GRANTED = 1
    DEADLOCK = 2
    """Waiting would deadlock, because the connection would end up waiting for itself."""
    NOT_QUEUED = 3
    ORPHANED = 4
    """The holder has disconnected. Repair the protected resource, then purge the lock."""
    NO_MORE = 5
    """The per-user or cluster-wide lock quota is exhausted."""
    DUPLICATE_EXCLUSIVE = 6
    """The same connection already holds the lock exclusively."""


class OpenResource(NamedTuple):
    """A request to open or create a lock resource. The result is `Opened`."""

    name: Name
    creates: bool = False
    policy: Policy = ()
    expect: Policy = ()
    timeout: Int = END
    incarnation: Incarnation = b""


class Lock(NamedTuple):
    """A request to acquire a lock. The result is `Locked`; `Cancel` aborts the wait."""

    handle: Int
    mode: LockMode
    flags: Int = 0
    signal: Int = 0
    """A value that is passed to the current holders in `LockWanted`."""
    timeout: Int = END


class Unlock(NamedTuple):
    """A request to release a lock held by the same connection."""

    lock: Int
    timeout: Int = END


class Purge(NamedTuple):
    """A request to remove a resource's orphan locks. The result is `Done`, with their count."""

    handle: Int
    as_admin: bool = False


class EndLease(NamedTuple):
    """A request to release the locks of a lost connection of this process, which has let go."""

    connection: ConnectionId


# -- Results and notifications ---------------------------------------------------------------------


class Locked(NamedTuple):
    """The result of a lock request. The lock ID is 0 unless the lock was granted."""

    lock: Int
    status: LockStatus


class LockWanted(NamedTuple):
    """A notification to a lock's holder that another client is waiting for it.

    Attributes:
        lock: The ID of the held lock.
        held: The mode in which the lock is held: 1 for shared, 2 for exclusive.
        wanted: The mode that the waiter requested.
        signal: The value that the waiter supplied with its request.
        waiter: The waiter's credentials.
    """

    lock: Int
    held: LockMode
    wanted: LockMode
    signal: Int
    waiter: Principal


class Renewed(NamedTuple):
    """A notification that answers a RENEW frame."""

    renewal: Int
    """The frame's sequence number."""
    duration: Int
    """How long the lease lasts from when the frame was sent, or 0 if it was not renewed."""


class Recalled(NamedTuple):
    """A notification that the daemon is about to stop. Locks released now pass on immediately."""

    reason: bytes


MESSAGES: Final = (
    OpenResource,
    Lock,
    Unlock,
    Purge,
    Locked,
    LockWanted,
    EndLease,
    Renewed,
    Recalled,
)
"""The message types in numbering order. Append new types at the end."""
