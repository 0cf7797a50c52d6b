"""Allocation of ring IDs that stay unique across crashes, without waiting for a disk.

A ring ID is a pair (representative, sequence), and only the representative creates it. IDs are
therefore unique if no node picks the same sequence twice. Within one incarnation the sequence only
grows. Across incarnations, two rules keep the sequences apart. The sequence space is divided into
blocks, whose first half is *regular* and whose second half is the *overflow* area.

1. A regular sequence is used only if it does not exceed the reservation on disk, and the next
   incarnation starts above that reservation. The reservation is extended in the background.
2. If the ring is ahead of the reservation, the node uses an overflow sequence instead. Each
   incarnation owns one slot of every overflow area, and the next incarnation owns the next slot.

Every reservation is congruent to its incarnation's slot modulo `SLOTS`, so the stored number alone
determines both the start and the slot of the successor. See decision 4 for the full argument.
"""

from typing import Final, NamedTuple

SLOTS: Final = 1 << 12
"""The size of each half of a block, and so the number of restarts before a slot is used again."""
BLOCK: Final = 2 * SLOTS
BLOCKS_AHEAD: Final = 2
"""How far a reservation reaches beyond the start of the current block: at least 1,024 rings."""
STEP: Final = 4
"""The minimum distance between consecutive rings, as in Corosync."""


class Incarnation(NamedTuple):
    """The initial ring sequence of a daemon, and the reservation to store before it starts."""

    ring_seq: int
    reserved: int


def next_incarnation(stored: int) -> Incarnation:
    """Return the successor of the daemon that stored `stored`, which may have been Corosync."""
    ring_seq = _regular(stored + 1)
    return Incarnation(ring_seq, _reservation(ring_seq, (stored + 1) % SLOTS))


class RingSequence:
    """The allocator of one incarnation's ring sequences.

    Args:
        reserved: The reservation on disk, or None if the node has no disk and starts above its
            earlier incarnations by other means.
    """

    __slots__ = ("_requested", "_reserved")

    def __init__(self, reserved: int | None) -> None:
        self._reserved = reserved
        self._requested = reserved or 0

    def allocate(self, highest_seen: int) -> int:
        """Return a sequence above `highest_seen` that no other incarnation can use."""
        lowest = highest_seen + STEP
        if self._reserved is None:
            return lowest
        if _regular(lowest) <= self._reserved:
            return _regular(lowest)
        return lowest + (SLOTS + self._reserved % SLOTS - lowest) % BLOCK

    def extend(self, seq: int) -> int | None:
        """Return the reservation to store now that `seq` is in use, or None if none is needed."""
        if self._reserved is None:
            return None
        wanted = _reservation(seq, self._reserved % SLOTS)
        if wanted <= self._requested:
            return None
        self._requested = wanted
        return wanted

    def confirm(self, reserved: int) -> None:
        """Record that a reservation returned by `extend` is on disk."""
        self._reserved = reserved


def _regular(seq: int) -> int:
    """Return the lowest regular sequence that is at least `seq`."""
    return seq if seq % BLOCK < SLOTS else seq + -seq % BLOCK


def _reservation(seq: int, slot: int) -> int:
    return (seq // BLOCK + BLOCKS_AHEAD) * BLOCK + slot
