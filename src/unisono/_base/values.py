"""What users of a group receive: members, messages, batches, views, rings and gaps.

Invariants:  a value never changes after it was handed out.
"""

from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import ClassVar, Final, NamedTuple, TypeAlias

from unisono._base.event import event
from unisono._base.ids import NodeId, Pid, RingId


class Member(NamedTuple):
    """A process in a group: its node and its process id there."""

    node_id: NodeId
    pid: Pid

    def __str__(self) -> str:
        return f"{self.node_id}:{self.pid}"


class Reason(IntEnum):
    """Why a member joined or left (cpg_reason_t)."""

    UNDEFINED = 0
    JOIN = 1
    LEAVE = 2
    NODEDOWN = 3
    NODEUP = 4
    PROCDOWN = 5


@event
class Message:
    """A message of the group, in the agreed order; you receive your own messages as well.

    Other members can still miss it if the membership changes or their daemon dies at that moment.
    Only `commit` tells its sender that every member has it.
    """

    sender: Member
    data: bytes
    transitional: ClassVar[bool] = False
    """True if it was delivered during a membership change: members that are not in the next View
    may never receive it. Always False over libqb, which does not tell."""


@event
class TransitionalMessage(Message):
    """A message that the broken ring left; a class of its own, so that others cost nothing."""

    transitional: ClassVar[bool] = True


@event
class Batch:
    """Messages of one sender that follow each other in the agreed order."""

    sender: Member
    payloads: Sequence[bytes]
    transitional: bool = False
    """As in Message."""


@event
class View:
    """The group has these members from here on. `joined` and `left` map members to reasons.

    All members receive the same changes at the same point in the message order. A View without
    changes reports that `quorate` has changed, and can be for one member only. If you are the only
    member after a Gap, the daemon has perhaps just started and not found the others yet. Wait for a
    quorate View before you use your state, copy it to others, or begin with an empty one.
    """

    members: tuple[Member, ...]
    joined: Mapping[Member, Reason]
    left: Mapping[Member, Reason]
    quorate: bool | None = True
    """Whether the local daemon's partition has quorum (always, where no quorum provider is
    configured); None over libqb, which does not tell."""


@event
class Ring:
    """The membership of the daemons has changed; only for groups with `rings=True`.

    A daemon that has restarted meanwhile is among the `members` as if nothing had happened; a View
    has its former processes in `left`.
    """

    ring_id: RingId
    members: tuple[NodeId, ...]


@event
class Gap:
    """The connection to the daemon was lost and restored; you have missed events. A View follows.

    Of your messages that had not come back, the lost daemon had the oldest `in_doubt`: the other
    members may have received them or not, and you will not. Later ones are sent automatically
    and come after the View. So number your messages, and ask the other members for their state
    before you send any of them again.
    """

    in_doubt: int = 0


Event: TypeAlias = Message | View | Ring | Gap
"""What `async for event in group` gives."""
BatchEvent: TypeAlias = Batch | View | Ring | Gap
"""What `group.batches()` gives."""

REASONS: Final = {int(reason): reason for reason in Reason}
