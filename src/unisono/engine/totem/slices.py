"""Retransmission of a frame that has become larger than the congestion window.

If a path deteriorates after large frames have been sequenced, they may never again get through in
one piece. They are then sent as single packets, over several visits. The receiver keeps the slices
of all attempts, so it completes the frame even if every attempt loses some.
"""

from collections import deque

from unisono._base.ids import NodeId, seq_less
from unisono.engine.limits import RTR_ENTRIES_MAX
from unisono.engine.totem.sort_queue import SortQueue
from unisono.engine.totem.wire.srp import Mcast, Slice, encode_slices


class Slices:
    """The slices that this node has yet to send, and those that it has received."""

    __slots__ = ("received", "unsent")

    def __init__(self) -> None:
        self.unsent: dict[int, deque[bytes]] = {}
        self.received: dict[int, dict[int, bytes]] = {}

    def try_queue(self, message: Mcast, me: NodeId) -> bool:
        """Queue the slices of `message`, unless it is queued already or the queue is full."""
        if message.seq in self.unsent or len(self.unsent) >= RTR_ENTRIES_MAX:
            return False
        self.unsent[message.seq] = deque(encode_slices(message, me))
        return True

    def take(self, store: SortQueue, budget_bytes: int) -> list[bytes]:
        """Remove and return the next slices that a member may still need."""
        datagrams = []
        for seq, slices in list(self.unsent.items()):
            if not seq_less(store.safe_point, seq):
                slices.clear()
            while slices and budget_bytes > 0:
                budget_bytes -= len(slices[0])
                datagrams.append(slices.popleft())
            if not slices:
                del self.unsent[seq]
        return datagrams

    def receive(self, part: Slice, store: SortQueue) -> bytes | None:
        """Add a slice of a missing frame, and return the frame if it is complete."""
        if part.seq not in self.received:
            # Keep the earliest gaps only, which bounds the memory and always allows progress.
            wanted = store.missing(part.seq, RTR_ENTRIES_MAX)
            if part.seq not in wanted:
                return None
            self.received[part.seq] = {}
        parts = self.received[part.seq]
        parts[part.index] = part.data
        if not all(index in parts for index in range(part.count)):
            return None
        del self.received[part.seq]
        return b"".join(parts[index] for index in range(part.count))

    def prune(self, store: SortQueue) -> None:
        """Drop the slices of the frames that have arrived in one piece."""
        for seq in list(self.received):
            if seq in store.messages or not store.fits(seq):
                del self.received[seq]
