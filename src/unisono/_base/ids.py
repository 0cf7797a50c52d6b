"""Identifier types, units of time and sequence number arithmetic.

Sequence numbers wrap around at 32 bits. All comparisons must use the functions in this module,
which follow `sq_lt_compare` in Corosync's include/corosync/sq.h.
"""

from typing import Final, NamedTuple, NewType, TypeAlias

NodeId = NewType("NodeId", int)
"""A 32-bit node ID. Zero is reserved: in a header, it marks a leave message."""
Seq = NewType("Seq", int)
"""A 32-bit message or token sequence number. It wraps around, so compare it with `seq_less`."""
RingSeq = NewType("RingSeq", int)
"""A 64-bit ring sequence number. It grows by 4 with each ring and by 1 with each daemon start."""
Pid = NewType("Pid", int)
Nanos = NewType("Nanos", int)
"""A monotonic timestamp or a duration, in nanoseconds."""
ClientId = NewType("ClientId", int)
"""The ID of a local IPC connection, unique for the lifetime of the daemon."""
Buffer: TypeAlias = bytes | bytearray | memoryview
NO_NODE: Final = NodeId(0)
SEQ_MASK: Final = 0xFFFF_FFFF
SEQ_BEFORE_FIRST: Final = Seq(0xFFFF_FFFF)
"""The sequence number that precedes 0.

It is the initial value of a new token's `aru` and of `my_token_seq` (SEQNO_START_MSG and
SEQNO_START_TOKEN in Corosync's exec/totemsrp.c).
"""
_WRAP_ZONE: Final = 0x8000_0000
_WRAP_SHIFT: Final = 0x1_0000
MS: Final = 1_000_000
"""Number of nanoseconds in a millisecond."""
SECOND: Final = 1_000 * MS


class RingId(NamedTuple):
    """The identifier of a ring (a regular configuration).

    Its string form matches Corosync's: the representative in decimal, a dot, and the sequence
    number in hexadecimal.

    Attributes:
        rep: The ID of the ring's representative, which is its member with the lowest ID.
        seq: The ring sequence number, which increases with each new ring.

    Example:
        >>> async with cluster.group("orders", rings=True) as group:
        ...     async for event in group:
        ...         if isinstance(event, unisono.Ring):
        ...             break
        >>> event.ring_id.rep
        1
    """

    rep: NodeId
    seq: RingSeq

    def __str__(self) -> str:
        return f"{self.rep}.{self.seq:x}"


NO_RING: Final = RingId(NO_NODE, RingSeq(0))


class Credentials(NamedTuple):
    """A client's credentials as reported by the kernel (SCM_CREDENTIALS or SO_PEERCRED)."""

    pid: Pid
    uid: int
    gid: int

    def __str__(self) -> str:
        return f"pid {self.pid} uid {self.uid}"


def default_host_name(node: int) -> str:
    """Return the name of a node that has none in the node list. Every host derives the same one."""
    return f"node{node}"


def earliest(*deadlines: Nanos | None) -> Nanos | None:
    """Return the earliest of the deadlines that are set, or None."""
    first = None
    for due in deadlines:  # this runs for most packets, and `min` takes three times as long
        if due is not None and (first is None or due < first):
            first = due
    return first


def seq_less(a: int, b: int) -> bool:
    """Return True if sequence number `a` precedes `b`, using Corosync's wrap-around rule."""
    if a > _WRAP_ZONE or b > _WRAP_ZONE:
        return (a - _WRAP_SHIFT) & SEQ_MASK < (b - _WRAP_SHIFT) & SEQ_MASK
    return a < b


def seq_less_equal(a: int, b: int) -> bool:
    """Return True if sequence number `a` precedes or equals `b`."""
    return a == b or seq_less(a, b)


def seq_add(a: int, count: int) -> int:
    """Add `count`, which may be negative, to a sequence number, modulo 2**32."""
    return (a + count) & SEQ_MASK


def seq_min(a: int, b: int) -> int:
    """Return the earlier of two sequence numbers."""
    return a if seq_less(a, b) else b


def seq_distance(start: int, end: int) -> int:
    """Return the number of increments from `start` to `end`, modulo 2**32."""
    return (end - start) & SEQ_MASK
