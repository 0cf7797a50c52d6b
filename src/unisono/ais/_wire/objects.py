"""What all services share: kinds of objects, settings, and the requests about any object.

Interface:   `Close`, `Unlink`, `SetPolicy`, `MayAsk` are requests; `Opened`, `Verdict` results;
             `Closed` and `Audit` are told unasked. `Settings` hold for the whole cluster.
Invariants:  times are nanoseconds; `END` is never.
"""

from enum import IntEnum
from typing import Any, Final, NamedTuple, TypeAlias

from unisono.ais._limits import (
    AIS_ANSWER_BYTES_MAX,
    AIS_ANSWER_BYTES_PER_USER_MAX,
    AIS_BYTES_MAX,
    AIS_BYTES_PER_USER_MAX,
    AIS_CONNECTIONS_MAX,
    AIS_CONNECTIONS_PER_USER_MAX,
    AIS_LOCKS_MAX,
    AIS_LOCKS_PER_USER_MAX,
    AIS_MESSAGES_MAX,
    AIS_MESSAGES_PER_USER_MAX,
    AIS_OBJECTS_MAX,
    AIS_OBJECTS_PER_USER_MAX,
    AIS_OPENINGS_MAX,
    AIS_OPENINGS_PER_USER_MAX,
    AIS_RETAINED_EVENTS_MAX,
    AIS_RETAINED_EVENTS_PER_USER_MAX,
)
from unisono.ais._wire.identity import ConnectionId, Entry, Principal

END: Final = (1 << 63) - 1
"""SA_TIME_END: later than everything."""


def later(time: int, duration: int) -> int:
    """The time after this duration, `END` at most."""
    return min(END, time + duration)


class Kind(IntEnum):
    """Kinds of named objects; each has names of its own."""

    CHECKPOINT = 1
    CHANNEL = 2
    QUEUE = 3
    GROUP = 4
    """Of queues. It shares the names of queues: both are destinations."""
    RESOURCE = 5


class Quota(IntEnum):
    """What is counted, for each user and in all."""

    OBJECTS = 0
    """Of each kind."""
    BYTES = 1
    """That checkpoints and queues may take by their attributes, and retained events."""
    RETAINED_EVENTS = 2
    LOCKS = 3
    """Held, orphaned or waiting."""
    CONNECTIONS = 4
    MESSAGES = 5
    """In queues, by their senders."""
    ANSWERS = 6
    """Bytes of those that programs have not confirmed."""
    OPENINGS = 7


class Limit(NamedTuple):
    """How much of something there may be."""

    per_user: int
    in_all: int


LIMITS: Final = (
    Limit(AIS_OBJECTS_PER_USER_MAX, AIS_OBJECTS_MAX),
    Limit(AIS_BYTES_PER_USER_MAX, AIS_BYTES_MAX),
    Limit(AIS_RETAINED_EVENTS_PER_USER_MAX, AIS_RETAINED_EVENTS_MAX),
    Limit(AIS_LOCKS_PER_USER_MAX, AIS_LOCKS_MAX),
    Limit(AIS_CONNECTIONS_PER_USER_MAX, AIS_CONNECTIONS_MAX),
    Limit(AIS_MESSAGES_PER_USER_MAX, AIS_MESSAGES_MAX),
    Limit(AIS_ANSWER_BYTES_PER_USER_MAX, AIS_ANSWER_BYTES_MAX),
    Limit(AIS_OPENINGS_PER_USER_MAX, AIS_OPENINGS_MAX),
)
"""In the order of `Quota`."""


class Namespace(NamedTuple):
    """Rules for the names that begin so; those of the longest such prefix hold."""

    prefix: bytes
    creators: tuple[Entry, ...]
    """Who may create; owner and realm mean nothing here."""
    policy: tuple[Entry, ...] = ()
    """Of new objects, if whoever creates them states none; empty: the default of their kind."""
    is_hidden: bool = False
    """Who may not open an object is told that there is none."""


class Settings(NamedTuple):
    """The same on all nodes, since they decide alike; changed by an operation."""

    namespaces: tuple[Namespace, ...] = ()
    limits: tuple[Limit, ...] = LIMITS
    is_permissive: bool = False
    """What a policy denies is allowed, and told to the audit log."""
    finds_deadlocks: bool = True
    version: int = 0
    """Of the configuration: an older one that comes late changes nothing."""


# -- requests --------------------------------------------------------------------------------------


class Close(NamedTuple):
    """End an opening of any kind."""

    handle: int


class Cancel(NamedTuple):
    """End the waiting of one's own request; its answer is INTERRUPT, unless it came before."""

    sequence: int


class Unlink(NamedTuple):
    """The name is free at once; the object lives until its last opening ends."""

    kind: Kind
    name: bytes
    as_admin: bool = False
    """Root may see and remove what others own, if it says so; that is written to the audit log."""


class SetPolicy(NamedTuple):
    """Openings that it does not admit end."""

    kind: Kind
    name: bytes
    policy: tuple[Entry, ...]
    as_admin: bool = False


class MayAsk(NamedTuple):
    """Whether somebody has these rights to an object; whoever has STATUS may ask."""

    kind: Kind
    name: bytes
    who: Principal
    """Realm `ANY`: as the daemon of that node would describe him."""
    rights: int
    as_admin: bool = False


class AskLimits(NamedTuple):
    """Result: `Limits`."""


class AskObjects(NamedTuple):
    """Result: `Objects`: some of those to which the caller has STATUS, the oldest first."""

    kind: Kind
    after: int = 0
    """`Objects.last`, to go on."""
    as_admin: bool = False


class AskOutcome(NamedTuple):
    """What became of a request whose connection has ended with its daemon; result: `Outcome`.

    Only the process that had the connection may ask, and only for a while: else NOT_EXIST.
    """

    connection: ConnectionId
    sequence: int


# -- results and notices ---------------------------------------------------------------------------


class Done(NamedTuple):
    """Nothing else is to be said."""

    parts: int = 0
    """That were written."""


class Opened(NamedTuple):
    """The handle means something on this connection alone."""

    handle: int


class Verdict(NamedTuple):
    """The answer to `MayAsk`."""

    is_allowed: bool
    reason: bytes


class Limits(NamedTuple):
    """In the order of `Quota`."""

    limits: tuple[Limit, ...]


class ObjectInfo(NamedTuple):
    """What there is to know about any object."""

    name: bytes
    owner: Principal
    policy: tuple[Entry, ...]
    openings: int


class Objects(NamedTuple):
    """Some objects; there can be more even if it has none."""

    objects: tuple[ObjectInfo, ...]
    last: int = 0
    """Number to ask again with; 0: that was all. It can be that of an object that the caller may
    not see, and says nothing about it."""


class Closed(NamedTuple):
    """An opening ended although its program did not close it."""

    handle: int
    """0: the connection itself."""
    reason: bytes


class QuorumChanged(NamedTuple):
    """Whether the program's node has quorum.

    Without it others may go on: locks may be theirs soon, and what is read may be old.
    """

    has_quorum: bool


class Audit(NamedTuple):
    """For the audit log of every node."""

    who: Principal
    kind: Kind | None
    """None: it is about the connection."""
    operation: bytes
    name: bytes
    ident: int
    """Of the object; 0 if there is none."""
    is_denied: bool
    reason: bytes
    is_own: bool = False
    """Whether it was denied to the user who owns the object."""


class Answer(NamedTuple):
    """How a request went."""

    code: int
    """CsError: the numbers are those of SaAisErrorT."""
    reason: bytes = b""
    """For people."""
    part: int = 0
    """Which is wrong, in requests with several."""
    body: bytes = b""
    """The result, as `messages` encodes it; empty unless the code is OK."""


class Fate(IntEnum):
    """Of a request whose connection has ended."""

    ANSWERED = 1
    NOT_DONE = 2
    """And it never will be."""
    ENDED = 3
    """It waited for something, and has ended without it."""


class Outcome(NamedTuple):
    """Of a request on a former connection."""

    fate: Fate
    answer: Answer | None


class Reply(NamedTuple):
    """The answer to a request, for the program that waits for it."""

    connection: ConnectionId
    sequence: int
    answer: Answer


class Replies(NamedTuple):
    """The answers to requests that were carried out together."""

    connection: ConnectionId
    sequence: int
    """Of the first."""
    answers: list[Answer]


class Notice(NamedTuple):
    """Something that a program is told unasked."""

    connection: ConnectionId
    value: Any


Output: TypeAlias = Reply | Replies | Notice | Audit
"""What comes of an operation."""
MESSAGES: Final = (
    Close,
    Cancel,
    Unlink,
    SetPolicy,
    MayAsk,
    AskLimits,
    Done,
    Opened,
    Verdict,
    Limits,
    Closed,
    QuorumChanged,
    AskObjects,
    Objects,
    AskOutcome,
    Outcome,
)
"""In the order of their numbers; new ones come last."""
