"""MSG, the message service: queues that one program reads, and groups of them.

Interface:   requests, then results and notices; flags, policies and changes are those of AIS.
"""

from enum import IntEnum
from typing import Final, NamedTuple

from unisono.ais._wire.identity import Entry, Principal
from unisono.ais._wire.objects import END

PRIORITIES: Final = 4
"""0 is the highest."""
NO_REPLY: Final = -1


class QueueFlag(IntEnum):
    """How it is opened."""

    CREATE = 1
    RECEIVE_CALLBACK = 2
    """`MessageArrived` comes for what no `Get` waits for."""
    EMPTY = 4
    """Throw away what is in it."""


class GroupPolicy(IntEnum):
    """Which queue of a group gets a message."""

    ROUND_ROBIN = 1
    """The next; those that nobody reads only if nobody reads any."""
    LOCAL_ROUND_ROBIN = 2
    """The same of those that are read on the sender's node, if there are any."""
    LOCAL_BEST_QUEUE = 3
    """The one of those with the most space."""
    BROADCAST = 4


class GroupTrack(IntEnum):
    """What is to be told of a group's members."""

    CURRENT = 1
    CHANGES = 2
    """All of them at each change."""
    CHANGES_ONLY = 4


class GroupChange(IntEnum):
    """What happened to a queue."""

    NO_CHANGE = 1
    ADDED = 2
    REMOVED = 3


class QueueAttributes(NamedTuple):
    """Fixed at creation, except `retention`."""

    sizes: tuple[int, ...]
    """Bytes for each priority."""
    is_persistent: bool = False
    """It stays until it is unlinked."""
    retention: int = 0
    """How long another one is kept when nobody has it open."""


class OpenQueue(NamedTuple):
    """To read it; one program can do so at a time. Result: `Opened`."""

    name: bytes
    flags: int = 0
    attributes: QueueAttributes | None = None
    """If and only if CREATE is set."""
    policy: tuple[Entry, ...] = ()
    expect: tuple[Entry, ...] = ()
    timeout: int = END


class AskQueue(NamedTuple):
    """Result: `QueueStatus`."""

    name: bytes
    as_admin: bool = False


class SetQueueRetention(NamedTuple):
    """Of a queue that is not persistent."""

    handle: int
    duration: int


class SetThresholds(NamedTuple):
    """`QueueCapacity` comes when a priority reaches `full` bytes, and when it falls to `free`."""

    handle: int
    full: tuple[int, ...]
    free: tuple[int, ...]


class Get(NamedTuple):
    """Result: `Received`, perhaps later."""

    handle: int
    bytes_max: int = END
    """A larger message stays in the queue: NO_SPACE."""
    timeout: int = END
    """0: do not wait."""


class CancelGets(NamedTuple):
    """Whatever waits for messages of this queue ends with INTERRUPT."""

    handle: int


class Send(NamedTuple):
    """To a queue or group. Result: `Done` or, if a reply is wanted, `Replied` when it comes."""

    destination: bytes
    data: bytes = b""
    priority: int = PRIORITIES - 1
    type: int = 0
    version: int = 0
    claim: bytes = b""
    """What the sender calls itself; nobody checks it."""
    reply_bytes_max: int = NO_REPLY
    expect: tuple[Entry, ...] = ()
    """Whom the sender accepts as the queue's owner and reader; empty: everybody."""
    timeout: int = END


class Reply(NamedTuple):
    """To a message that this connection has received."""

    message: int
    data: bytes = b""
    type: int = 0
    version: int = 0
    claim: bytes = b""
    timeout: int = END


class CreateGroup(NamedTuple):
    """`Unlink` deletes it."""

    name: bytes
    chooses: GroupPolicy = GroupPolicy.ROUND_ROBIN
    policy: tuple[Entry, ...] = ()


class InsertQueue(NamedTuple):
    """Into a group."""

    group: bytes
    queue: bytes


class RemoveQueue(NamedTuple):
    """From a group."""

    group: bytes
    queue: bytes


class TrackGroup(NamedTuple):
    """Result: `GroupMembers`; then the same as a notice, until its handle is closed."""

    name: bytes
    flags: int


# -- results and notices ---------------------------------------------------------------------------


class AreaStatus(NamedTuple):
    """Of one priority."""

    size: int
    used: int
    messages: int
    full: int = END
    """Thresholds: how much has to be used until the reader is told that there is little space,"""
    free: int = 0
    """and how little until he is told that there is enough again."""


class QueueStatus(NamedTuple):
    """Of a queue."""

    is_persistent: bool
    retention: int
    closed: int
    """Agreed time of the last close; 0 while it is open."""
    areas: tuple[AreaStatus, ...]


class Received(NamedTuple):
    """A message; it is in the queue no more."""

    ident: int
    sender: Principal
    """Verified."""
    sent: int
    """Agreed time."""
    priority: int
    type: int
    version: int
    claim: bytes
    data: bytes
    expects_reply: bool


class Replied(NamedTuple):
    """The answer of whoever received the message."""

    sender: Principal
    sent: int
    type: int
    version: int
    claim: bytes
    data: bytes


class MessageArrived(NamedTuple):
    """There is something to get."""

    handle: int


class QueueCapacity(NamedTuple):
    """A threshold was crossed."""

    handle: int
    priority: int
    is_full: bool


class GroupMember(NamedTuple):
    """Of a group."""

    queue: bytes
    change: GroupChange


class GroupMembers(NamedTuple):
    """Handle 0: nothing more will come."""

    handle: int
    members: tuple[GroupMember, ...]
    size: int
    """Queues in the group now."""


MESSAGES: Final = (
    OpenQueue, AskQueue, SetQueueRetention, SetThresholds, Get, CancelGets, Send, Reply,
    CreateGroup, InsertQueue, RemoveQueue, TrackGroup, QueueStatus, Received, Replied,
    MessageArrived, QueueCapacity, GroupMembers,
)  # fmt: skip
"""In the order of their numbers; new ones come last."""
