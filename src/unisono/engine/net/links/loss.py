"""Estimation of round-trip loss from pings, for one link or for all links to a peer.

A ping is lost once a later one has been answered, so a peer that pauses causes no loss. Nor does an
outage, which the state of the link or of the peer reports instead.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

LOST_MIN: Final = 5
"""The fewest lost pings that justify a verdict. As many in a row are an outage instead."""
STEADY_ANSWERS: Final = 3
"""The consecutive answers that must precede an outage. Without them, it is just very heavy loss."""


class LossWindow:
    """The fate of the last `size` pings, which are identified by rising timestamps."""

    __slots__ = ("_lost", "_pending", "_samples", "_size", "streak", "total_lost")

    def __init__(self, size: int, total_lost: int = 0) -> None:
        self._size = size
        self._pending: deque[int] = deque(maxlen=size)
        """The pings whose fate is still unknown."""
        self._samples: deque[int] = deque()
        self._lost: set[int] = set()
        """The samples that went unanswered."""
        self.streak = STEADY_ANSWERS
        """The number of answers since the last loss or outage."""
        self.total_lost = total_lost
        """The number of pings that were ever counted as lost."""

    @property
    def samples(self) -> int:
        """The number of pings in the window."""
        return len(self._samples)

    @property
    def lost(self) -> int:
        """The number of lost pings in the window."""
        return len(self._lost)

    @property
    def percent(self) -> int:
        """The share of the pings in the window that were lost."""
        return round(100 * self.lost / self.samples) if self._lost else 0

    def sent(self, time_ns: int) -> None:
        """Record a ping."""
        self._pending.append(time_ns)

    def awaits(self, time_ns: int) -> bool:
        """Return True if a ping was recorded, and is neither answered nor written off."""
        return time_ns in self._pending or time_ns in self._lost

    def overtaken_by(self, time_ns: int) -> Sequence[int]:
        """Return the pings that an answer to `time_ns` would show to be missing, oldest first."""
        if not self._pending or self._pending[0] >= time_ns:
            return ()
        return [sent for sent in self._pending if sent < time_ns]

    def is_outage(self, missed: Sequence[int], pings_min: int = LOST_MIN) -> bool:
        """Return True if consecutive missing pings are too many to be random loss."""
        return len(missed) >= pings_min and self.streak >= STEADY_ANSWERS

    def answered(self, time_ns: int, *, ends_outage: bool) -> None:
        """Record an answer. The pings that it overtakes are lost, unless it ends an outage."""
        pending, samples = self._pending, self._samples
        self._lost.discard(time_ns)  # it was only reordered
        while pending and pending[0] <= time_ns:
            sample = pending.popleft()
            self.streak = self.streak + 1 if sample == time_ns else 0
            if sample == time_ns:
                samples.append(sample)
            elif not ends_outage:
                samples.append(sample)
                self._lost.add(sample)
                self.total_lost += 1
        while len(samples) > self._size:
            self._lost.discard(samples.popleft())

    def discard_before(self, time_ns: int) -> None:
        """Remove the pings that are older than `time_ns` from the window."""
        while self._samples and self._samples[0] < time_ns:
            self._lost.discard(self._samples.popleft())

    def discard_losses(self) -> None:
        """Remove the lost pings from the window."""
        self._samples = deque(sample for sample in self._samples if sample not in self._lost)
        self._lost.clear()
