"""Round messages: what replicas say to each other, as bytes.

Interface:   a layout for each kind of message; `Status` and `Introduction` with their codecs.
Invariants:  a replica ignores kinds that it does not know, so that new ones can be added.
"""

from struct import Struct, error
from typing import Any, Final, NamedTuple

from unisono._base.errors import WireError
from unisono._base.event import event

OPERATION: Final = 1
BEGIN: Final = 2
STATUS: Final = 3
PIECE: Final = 4
INTRODUCTION: Final = 5
KEPT: Final = 6
BEHIND: Final = 7
LEARNED: Final = 8

OPERATION_LAYOUT: Final = Struct("<B12s8sQ")
"""Kind, round, name of the writer, number of the operation among the writer's (from 1); then the
operation. A round is named after the replica that began it, with a number."""
FLAG_LAYOUT: Final = Struct("<B12s?")
"""Kind, round; BEGIN: whether contents are compared; PIECE: whether it is the last; then that."""
STATUS_LAYOUT: Final = Struct("<B12sQQQ?HHH32s32s")
"""Kind, round, numbers and digests of `Status`; then the last operation of each writer."""
LAST_LAYOUT: Final = Struct("<8sQ")
INTRODUCTION_LAYOUT: Final = Struct("<B12s8sH")
"""Kind, round, name of the replica, `Introduction.nodes` with HAS_WORTH; then its program. Before
STATUS."""
HAS_WORTH: Final = 1 << 15
KEPT_LAYOUT: Final = Struct("<B12sQQ")
"""Kind, round, how many operations of this round have arrived at the sender, and how many of the
state it has on its disk."""
LEARNED_LAYOUT: Final = Struct("<B12s")
"""Kind, round: the sender has got the state, and is in step from here on."""
BEHIND_LAYOUT: Final = Struct("<B12sII")
"""Kind, round, node and process of a member that does not answer: the others go on without it."""
NAME_BYTES: Final = 8


@event
class Status:
    """Which state a member has."""

    epoch: int
    ring: int
    """The ring of now."""
    count: int
    is_sure: bool
    """Whether nobody outside the view can have a newer one."""
    nodes_needed: int
    """On how many nodes there must be replicas before this state is a new one; 0: it is not."""
    copies: int
    """On how many nodes there were replicas as a rule, when the state was in step last."""
    copies_known: int
    """On how many there are, as far as this member knows."""
    chain: bytes
    content: bytes
    """Digest of the snapshot, in rounds that compare contents."""
    last: dict[bytes, int]

    def equals(self, other: "Status") -> bool:
        """Whether the states are equal."""
        return (self.chain, self.content) == (other.chain, other.content)

    def includes(self, other: "Status") -> bool:
        """Whether it has all operations that `other` has."""
        return all(self.last.get(name, 0) >= number for name, number in other.last.items())


class Introduction(NamedTuple):
    """Who a member is."""

    name: bytes
    nodes: int
    """On how many nodes there are replicas as a rule; 0: nobody knows."""
    has_worth: bool
    """Whether its daemon tells which messages all daemons have."""
    program: bytes


def unpack(layout: Struct, data: bytes) -> tuple[Any, ...]:
    """The fields at the beginning of a message; WireError."""
    try:
        return layout.unpack_from(data)
    except error as reason:
        raise WireError(f"malformed replication message of {len(data)} bytes: {reason}")


def encode_status(name: bytes, status: Status) -> bytes:
    """STATUS in round `name`."""
    head = STATUS_LAYOUT.pack(
        STATUS,
        name,
        status.epoch,
        status.ring,
        status.count,
        status.is_sure,
        status.nodes_needed,
        status.copies,
        status.copies_known,
        status.chain,
        status.content,
    )
    return head + b"".join(LAST_LAYOUT.pack(*each) for each in status.last.items())


def decode_status(data: bytes) -> tuple[bytes, Status]:
    """Round and status; WireError."""
    _, name, *head = unpack(STATUS_LAYOUT, data)
    end = len(data) - (len(data) - STATUS_LAYOUT.size) % LAST_LAYOUT.size
    head.append(dict(LAST_LAYOUT.iter_unpack(data[STATUS_LAYOUT.size : end])))
    return name, Status(*head)


def decode_introduction(data: bytes) -> tuple[bytes, Introduction]:
    """Round and introduction; WireError."""
    _, name, own_name, nodes = unpack(INTRODUCTION_LAYOUT, data)
    program = data[INTRODUCTION_LAYOUT.size :]
    return name, Introduction(own_name, nodes % HAS_WORTH, nodes >= HAS_WORTH, program)
