"""The events that a process group delivers, and the values that they contain.

The library never modifies one of these objects after returning it to the application.
"""

from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import ClassVar, Final, NamedTuple, TypeAlias

from unisono._base.event import event
from unisono._base.ids import NodeId, Pid, RingId


class GroupMember(NamedTuple):
    """A process that is a member of a group.

    Attributes:
        node_id: The ID of the node on which the process runs.
        pid: The process ID on that node.

    Example:
        >>> print(unisono.GroupMember(node_id=2, pid=4711))
        2:4711
    """

    node_id: NodeId
    pid: Pid

    def __str__(self) -> str:
        return f"{self.node_id}:{self.pid}"


class Reason(IntEnum):
    """The reason why a member joined or left a group (Corosync's `cpg_reason_t`).

    `JOIN` and `LEAVE` are explicit requests. `NODEUP` and `NODEDOWN` mean that the member's node
    joined or left the ring. `PROCDOWN` means that the process exited or disconnected.

    Example:
        >>> async with cluster.group("orders") as group:
        ...     view = await group.next()
        >>> view.joined[group.me]
        <Reason.JOIN: 1>
    """

    UNDEFINED = 0
    JOIN = 1
    LEAVE = 2
    NODEDOWN = 3
    NODEUP = 4
    PROCDOWN = 5


@event
class Message:
    """A group message, delivered in total order to all members, including its sender.

    Other members can still miss a message that you have received, if the membership changes or
    their daemon crashes at that moment. Use `Group.commit` to find out that every member has it.

    Args:
        sender: The member that sent the message.
        data: The payload.

    Example:
        >>> async with cluster.group("orders") as group:
        ...     view = await group.next()
        ...     await group.send(b"hello")
        ...     message = await group.next()
        >>> message.data, message.sender == group.me
        (b'hello', True)
    """

    sender: GroupMember
    data: bytes
    transitional: ClassVar[bool] = False
    """Whether the message was delivered during a membership change.

    If so, members that are missing from the next `View` may never receive it. Always False over
    libqb, which does not report this.
    """


@event
class TransitionalMessage(Message):
    """A message delivered in a transitional configuration.

    Using a subclass avoids storing the flag in every ordinary message.
    """

    transitional: ClassVar[bool] = True


@event
class Batch:
    """Consecutive messages from one sender, as yielded by `Group.batches`.

    Args:
        sender: The member that sent the messages.
        payloads: The payloads, in order.
        transitional: Whether the messages were delivered during a membership change.

    Example:
        >>> async with cluster.group("orders") as group:
        ...     await group.send_many([b"a", b"b"])
        ...     async for event in group.batches():
        ...         if isinstance(event, unisono.Batch):
        ...             break
        >>> list(event.payloads)
        [b'a', b'b']
    """

    sender: GroupMember
    payloads: Sequence[bytes]
    transitional: bool = False
    """Whether the messages were delivered during a membership change. See `Message`."""


@event
class View:
    """The membership of a group from this point in the message order onwards.

    All members receive the same membership changes at the same point in the order. A view in which
    no member joined or left reports a change of `quorate`, and may be delivered to one member only.

    If you are the only member after a `Gap`, the daemon may have just restarted and not yet found
    its peers. Wait for a quorate view before you use your state, transfer it to other members or
    start with an empty one.

    Args:
        members: The current members.
        joined: The members that have joined since the previous view, each with its reason.
        left: The members that have left since the previous view, each with its reason.
        quorate: Whether the local partition has quorum, or None if that is unknown.

    Example:
        >>> async with cluster.group("orders") as group:
        ...     view = await group.next()
        >>> view.members == (group.me,), view.quorate
        (True, True)
    """

    members: tuple[GroupMember, ...]
    joined: Mapping[GroupMember, Reason]
    left: Mapping[GroupMember, Reason]
    quorate: bool | None = True
    """Whether the local daemon's partition has quorum.

    Always True if no quorum provider is configured. None over libqb, which does not report it.
    """


@event
class Ring:
    """A change in the set of nodes that form the ring. Only delivered with `rings=True`.

    A daemon that has restarted since the previous ring appears in `members` like any other. Its
    former processes are listed in `left` of a `View`.

    Args:
        ring_id: The identifier of the new ring.
        members: The IDs of the nodes on the ring.

    Example:
        >>> async with cluster.group("orders", rings=True) as group:
        ...     async for event in group:
        ...         if isinstance(event, unisono.Ring):
        ...             break
        >>> event.members
        (1,)
    """

    ring_id: RingId
    members: tuple[NodeId, ...]


@event
class Gap:
    """A notice that events were missed while the group was reconnecting to the daemon.

    A `View` follows. Messages that had not yet reached the old daemon are resent automatically and
    are delivered after that view. Messages that had reached it, but had not been delivered back to
    you, are in doubt: other members may have received them, but you will not. Give your messages
    sequence numbers, and ask the other members for their state before you resend any of them.

    Args:
        in_doubt: The number of messages in doubt. They are the oldest of your messages that you
            have not received.

    Example:
        >>> match unisono.Gap(in_doubt=2):
        ...     case unisono.Gap(in_doubt):
        ...         print(in_doubt, "messages may have been lost")
        2 messages may have been lost
    """

    in_doubt: int = 0


Event: TypeAlias = Message | View | Ring | Gap
"""An event yielded by iterating over a `Group`."""
BatchEvent: TypeAlias = Batch | View | Ring | Gap
"""An event yielded by `Group.batches`."""

REASONS: Final = {int(reason): reason for reason in Reason}
