"""Messages of the message service (MSG).

A queue is read by one client at a time, and a queue group addresses several queues by one name.
Flag, policy and change values match the AIS specification.
"""

from enum import IntEnum
from typing import Annotated, Final, NamedTuple, TypeAlias

from unisono._base.errors import CsError
from unisono.ais.limits import AIS_MESSAGE_BYTES_MAX
from unisono.ais.wire.objects import END, Incarnation, Name, Policy, Principal
from unisono.ais.wire.records import Bound, Int, Items

PRIORITIES: Final = 4
"""The number of message priorities. Priority 0 is the highest."""
NO_REPLY: Final = -1
_PerPriority: TypeAlias = Annotated[Items[Int], Bound(PRIORITIES)]
_Data: TypeAlias = Annotated[bytes, Bound(AIS_MESSAGE_BYTES_MAX, CsError.TOO_BIG)]


class QueueFlag(IntEnum):
    """Flags for opening a message queue."""

    CREATE = 1
    RECEIVE_CALLBACK = 2
    """Send `MessageArrived` for each message that no pending `Get` consumes."""
    EMPTY = 4
    """Discard any messages that are already in the queue."""


class GroupPolicy(IntEnum):
    """The rule by which a queue group selects the queue that receives a message."""

    ROUND_ROBIN = 1
    """Select the queues in turn, preferring those that have a reader."""
    LOCAL_ROUND_ROBIN = 2
    """Select the queues in turn, preferring those with a reader on the sender's node."""
    LOCAL_BEST_QUEUE = 3
    """Select the queue with the most free space among those read on the sender's node."""
    BROADCAST = 4


class GroupTrack(IntEnum):
    """Flags that select which queue group information a client receives."""

    CURRENT = 1
    CHANGES = 2
    """Report all members on each change."""
    CHANGES_ONLY = 4


class GroupChange(IntEnum):
    """How a queue's membership in a group changed."""

    NO_CHANGE = 1
    ADDED = 2
    REMOVED = 3


class QueueAttributes(NamedTuple):
    """The creation attributes of a message queue. Only the retention time can be changed later."""

    sizes: _PerPriority
    """The capacity of each of the four priority areas, in bytes."""
    is_persistent: bool = False
    """Whether the queue exists until it is unlinked."""
    retention: Int = 0
    """How long a non-persistent queue is kept after it is closed, in nanoseconds."""


class OpenQueue(NamedTuple):
    """A request to open a queue for reading, which is exclusive. The result is `Opened`."""

    name: Name
    flags: Int = 0
    attributes: QueueAttributes | None = None
    """The creation attributes. Required with the CREATE flag and forbidden without it."""
    policy: Policy = ()
    expect: Policy = ()
    timeout: Int = END
    incarnation: Incarnation = b""


class GetQueueStatus(NamedTuple):
    """A request for the status of a queue. The result is `QueueStatus`."""

    name: Name
    as_admin: bool = False
    expect: Policy = ()
    incarnation: Incarnation = b""


class SetQueueRetention(NamedTuple):
    """A request to change the retention time of a non-persistent queue."""

    handle: Int
    duration: Int


class SetThresholds(NamedTuple):
    """A request to set the high (`full`) and low (`free`) watermarks of each priority.

    The reader receives `QueueCapacity` when usage rises to `full` bytes or falls back to `free`.
    """

    handle: Int
    full: _PerPriority
    free: _PerPriority


class Get(NamedTuple):
    """A request to take the next message, waiting if necessary. The result is `Received`."""

    handle: Int
    bytes_max: Int = END
    """The largest acceptable message. A larger one stays queued and the request fails with
    NO_SPACE.
    """
    timeout: Int = END
    """The maximum time to wait, in nanoseconds. 0 fails immediately if the queue is empty."""


class CancelGets(NamedTuple):
    """A request to abort all pending `Get` requests on a queue with INTERRUPT."""

    handle: Int


class Send(NamedTuple):
    """A request to send a message to a queue or group.

    The result is `Done` or, if a reply is expected, `Replied`.
    """

    destination: Name
    data: _Data = b""
    priority: Int = PRIORITIES - 1
    type: Int = 0
    version: Int = 0
    claim: Name = b""
    """The name that the sender claims. It is not verified."""
    reply_bytes_max: Int = NO_REPLY
    expect: Policy = ()
    """The accepted owners of the group and its queues. Unless empty, it covers readers too."""
    timeout: Int = END


class Reply(NamedTuple):
    """A request to reply to a message that the same connection has received."""

    message: Int
    data: _Data = b""
    type: Int = 0
    version: Int = 0
    claim: Name = b""
    timeout: Int = END


class CreateGroup(NamedTuple):
    """A request to create a queue group. `Unlink` deletes the group."""

    name: Name
    selection: GroupPolicy = GroupPolicy.ROUND_ROBIN
    policy: Policy = ()


class InsertQueue(NamedTuple):
    """A request to add a queue to a group."""

    group: Name
    queue: Name
    expect: Policy = ()


class RemoveQueue(NamedTuple):
    """A request to remove a queue from a group."""

    group: Name
    queue: Name
    expect: Policy = ()


class TrackGroup(NamedTuple):
    """A request to track the members of a group.

    The result is `GroupMembers`. Changes arrive as `GroupMembers` notifications until the returned
    handle is closed.
    """

    name: Name
    flags: Int
    expect: Policy = ()
    incarnation: Incarnation = b""


# -- Results and notifications ---------------------------------------------------------------------


class AreaStatus(NamedTuple):
    """The capacity and usage of one priority area of a queue."""

    size: Int
    used: Int
    messages: Int
    full: Int = END
    """The high watermark, the usage in bytes at which the area is reported as full."""
    free: Int = 0
    """The low watermark, the usage in bytes at which the area is reported as available again."""


class QueueStatus(NamedTuple):
    """The retention settings and per-priority usage of a queue."""

    is_persistent: bool
    retention: Int
    closed: Int
    """The cluster time at which the queue was last closed, or 0 while it is open."""
    areas: Items[AreaStatus]


class Received(NamedTuple):
    """A message that has been taken from a queue."""

    ident: Int
    sender: Principal
    """The sender's credentials, as reported by the kernel on the sending node."""
    sent: Int
    """The cluster time at which the message was sent, in nanoseconds."""
    priority: Int
    type: Int
    version: Int
    claim: bytes
    data: bytes
    expects_reply: bool
    is_abandoned: bool = False
    """Whether the sender asked for a reply, but had stopped waiting when the message was taken."""


class Replied(NamedTuple):
    """The reply to a message, from the client that received it.

    Attributes:
        sender: The replier's credentials, as reported by the kernel on its node.
        sent: The cluster time at which the reply was sent, in nanoseconds.
        type: An application-defined message type.
        version: An application-defined message version.
        claim: The name that the replier claims. It is not verified.
        data: The payload.
    """

    sender: Principal
    sent: Int
    type: Int
    version: Int
    claim: bytes
    data: bytes


class MessageArrived(NamedTuple):
    """A notification that a message is available in the queue."""

    handle: Int


class QueueCapacity(NamedTuple):
    """A notification that a priority area has crossed a watermark."""

    handle: Int
    priority: Int
    is_full: bool


class GroupMember(NamedTuple):
    """A queue's name and the change in its group membership."""

    queue: bytes
    change: GroupChange


class GroupMembers(NamedTuple):
    """The members of a queue group, or a change to them.

    Each item of `members` has a `queue` (its name) and a `change` (a `GroupChange`). `handle`
    identifies the tracking request; it is 0 if no notifications will follow.
    """

    handle: Int
    members: Items[GroupMember]
    size: Int
    """The current number of queues in the group."""
    incarnation: bytes = b""
    """The group's incarnation, in a response that opens a handle. Otherwise it is empty."""
    selection: GroupPolicy = GroupPolicy.ROUND_ROBIN
    """The rule by which the group selects the queue that receives a message."""


MESSAGES: Final = (
    OpenQueue, GetQueueStatus, SetQueueRetention, SetThresholds, Get, CancelGets, Send, Reply,
    CreateGroup, InsertQueue, RemoveQueue, TrackGroup, QueueStatus, Received, Replied,
    MessageArrived, QueueCapacity, GroupMembers,
)  # fmt: skip
"""The message types in numbering order. Append new types at the end."""
