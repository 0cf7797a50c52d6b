"""LCK, the lock service: locks that end with the program that holds them, or stay as orphans.

Interface:   requests, then results and notices; modes, flags and states have the numbers of AIS.
"""

from enum import IntEnum
from typing import Final, NamedTuple

from unisono.ais._wire.identity import Entry, Principal
from unisono.ais._wire.objects import END


class LockMode(IntEnum):
    """Who else may have a lock at the same time."""

    SHARED = 1
    """SA_LCK_PR_LOCK_MODE: everybody who shares."""
    EXCLUSIVE = 2
    """SA_LCK_EX_LOCK_MODE: nobody."""


class LockFlag(IntEnum):
    """Of a request for a lock."""

    NO_QUEUE = 1
    """Do not wait."""
    ORPHAN = 2
    """The lock stays when its holder ends; and do not wait for such a lock."""


class LockStatus(IntEnum):
    """What became of a request."""

    GRANTED = 1
    DEADLOCK = 2
    """It would wait for itself, directly or in a circle."""
    NOT_QUEUED = 3
    ORPHANED = 4
    """Somebody who has ended has the lock: see to what it protects, then purge."""
    NO_MORE = 5
    """This user, or all together, have too many locks."""
    DUPLICATE_EXCLUSIVE = 6
    """The same connection has it exclusively."""


class OpenResource(NamedTuple):
    """Result: `Opened`."""

    name: bytes
    creates: bool = False
    policy: tuple[Entry, ...] = ()
    expect: tuple[Entry, ...] = ()
    timeout: int = END


class Lock(NamedTuple):
    """Result: `Locked`, perhaps later; `Cancel` ends the waiting."""

    handle: int
    mode: LockMode
    flags: int = 0
    signal: int = 0
    """For those who have the lock: why it is wanted."""
    timeout: int = END


class Unlock(NamedTuple):
    """Of the same connection's lock."""

    lock: int
    timeout: int = END


class Purge(NamedTuple):
    """Remove the resource's orphaned locks; result: `Done`, with their number."""

    handle: int
    as_admin: bool = False


# -- results and notices ---------------------------------------------------------------------------


class Locked(NamedTuple):
    """The lock's number is 0 unless it is granted."""

    lock: int
    status: LockStatus


class LockWanted(NamedTuple):
    """Somebody waits for a lock that the program has."""

    lock: int
    held: LockMode
    wanted: LockMode
    signal: int
    who: Principal


MESSAGES: Final = (OpenResource, Lock, Unlock, Purge, Locked, LockWanted)
"""In the order of their numbers; new ones come last."""
