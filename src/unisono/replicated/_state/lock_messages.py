"""The commands of the lock table, and the notifications with which it answers them.

Commands have no results and are idempotent. A client instead receives the state of its own tickets:
each change as it happens, and a `Standing` whenever it may have missed some. So nothing needs to be
stored for a client that reconnects. Decoding checks all bounds. Commands are stored in the log, so
their layout is fixed.
"""

from enum import IntEnum
from typing import Annotated, Final, TypeAlias

from msgspec import Meta, Struct

from unisono.replicated._limits import (
    LEADER_VALUE_BYTES_MAX,
    LEASE_SECONDS_MAX,
    LOCK_COMMANDS_PER_BATCH_MAX,
    LOCK_NAME_CHARS_MAX,
    PERMITS_MAX,
)
from unisono.replicated._log.protocol.configuration import ProcessId

LOCKS: Final = "lock/"
ELECTIONS: Final = "leader/"
BARRIERS: Final = "barrier/"
"""The prefixes that keep the three kinds of names apart."""

Name: TypeAlias = Annotated[str, Meta(max_length=LOCK_NAME_CHARS_MAX + len(BARRIERS))]
Number: TypeAlias = Annotated[int, Meta(ge=0, lt=2**63 - 1)]
Permits: TypeAlias = Annotated[int, Meta(ge=1, le=PERMITS_MAX)]
Origin: TypeAlias = tuple[Annotated[str, Meta(max_length=128)], Number, Number]
"""The fields of a `unisono._os.lease_host.ProcessIdentity`."""
UNKNOWN_ORIGIN: Final = ("", 0, 0)


class Mode(IntEnum):
    """What a leased ticket asks for."""

    EXCLUSIVE = 0
    """One of the lock's permits."""
    SHARED = 1
    CANDIDATE = 2
    """The only permit, and a `LeaderState` after each change of its holder."""
    OBSERVER = 3
    """Just those notifications."""


class Cause(IntEnum):
    """Why a ticket has been refused or removed."""

    BUSY = 0
    MISMATCH = 1
    FULL = 2
    LEASE_TOO_LONG = 3
    EXPIRED = 4
    BROKEN = 5


class _Message(Struct, frozen=True, array_like=True, gc=False):
    pass


# -- commands of any client ------------------------------------------------------------------------


class Enter(_Message, frozen=True, tag=1):
    """Create a leased ticket, and create or renew its session."""

    number: Number
    name: Name
    session: Number
    seconds: Annotated[float, Meta(gt=0, le=2 * LEASE_SECONDS_MAX)]
    """The lease plus the grace period."""
    origin: Origin = UNKNOWN_ORIGIN
    waits: bool = True
    mode: Mode = Mode.EXCLUSIVE
    permits: Permits = 1
    value: Annotated[bytes, Meta(max_length=LEADER_VALUE_BYTES_MAX)] = b""


class Arrive(_Message, frozen=True, tag=2):
    """Create a ticket that waits at a barrier, and gets a token when the barrier opens."""

    number: Number
    name: Name
    parties: Permits


class Leave(_Message, frozen=True, tag=3):
    """Remove a ticket."""

    number: Number


class Renew(_Message, frozen=True, tag=4):
    """Renew a session, if it still exists."""

    session: Number


class Break(_Message, frozen=True, tag=5):
    """Tell a lock's holders to stop or, if `is_forced`, remove them. It must be sent alone."""

    name: Name
    token_max: Number
    """Later grants are not affected, which makes the command idempotent."""
    is_forced: bool


class Query(_Message, frozen=True, tag=6):
    """Ask for a `Page` of the locks from `start` on that begin with `prefix`. Sent alone."""

    number: Number
    prefix: Name
    start: Name
    is_exact: bool
    """Whether only the lock named `start` is of interest."""


# -- commands that only members may send -----------------------------------------------------------


class Expire(_Message, frozen=True, tag=7):
    """Remove some of a session's tickets, unless it was renewed after the index `renewed_at`."""

    client: bytes
    session: Number
    renewed_at: Number


class Evict(_Message, frozen=True, tag=8):
    """Remove some tickets of a client whose process has exited."""

    client: bytes


class EndDelay(_Message, frozen=True, tag=9):
    """Resume grants, if this is the lock delay that is now in force."""

    began_at: Number
    seconds: float


class Inherit(_Message, frozen=True, tag=10):
    """Respect the leases and tokens of a predecessor, unless `cluster` is this very cluster."""

    cluster: bytes
    seconds: Annotated[float, Meta(ge=0, le=LEASE_SECONDS_MAX)]
    """How much longer its holders may be running."""
    token: Number


Command: TypeAlias = (
    Enter | Arrive | Leave | Renew | Break | Query | Expire | Evict | EndDelay | Inherit
)
Commands: TypeAlias = Annotated[list[Command], Meta(max_length=LOCK_COMMANDS_PER_BATCH_MAX)]


# -- notifications ---------------------------------------------------------------------------------


class TicketState(_Message, frozen=True, tag=1):
    """A ticket is in the table."""

    number: int
    token: int
    """The fencing token, or 0 while the ticket waits."""
    is_broken: bool


class TicketEnded(_Message, frozen=True, tag=2):
    """A ticket has been refused, or removed by anything but its client's `Leave`."""

    number: int
    cause: Cause
    permits: int = 0
    """After a mismatch, the number of permits or parties that is in use."""


class Holder(_Message, frozen=True):
    """A ticket to which a lock is granted, as other clients see it."""

    process: ProcessId
    token: int
    is_remote: bool
    is_broken: bool


class LeaderState(_Message, frozen=True, tag=3):
    """The current result of an election that the client follows."""

    name: str
    holder: Holder | None
    client: bytes = b""
    number: int = 0
    value: bytes = b""


class LockRow(_Message, frozen=True):
    """A lock that is held or awaited."""

    name: str
    permits: int
    is_shared: bool
    holders: list[Holder]
    waiters: int
    value: bytes
    """The value of the first holder."""


class Page(_Message, frozen=True, tag=4):
    """The answer to a `Query`."""

    number: int
    rows: list[LockRow]
    next: str | None
    """The name at which the next page starts, if there is one."""
    token: int
    """The highest fencing token so far."""


class Standing(_Message, frozen=True, tag=5):
    """All tickets of the client. A `LeaderState` for each election that it follows comes next."""

    cluster: bytes
    doubtful_token: int
    """The highest token of a grant that log entries which are now lost may have ended."""
    tickets: list[TicketState]


Notification: TypeAlias = TicketState | TicketEnded | LeaderState | Page | Standing
