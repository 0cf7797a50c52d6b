"""The simulated disk that holds a daemon's ring sequence reservation."""

from collections import deque
from collections.abc import Callable
from typing import Final

from unisono.testing.simulator.scheduler import Scheduler

VERSIONS_KEPT: Final = 64
"""The number of earlier versions to which the file can be rolled back."""


class StateDisk:
    """A ring ID file whose writes take time, and are lost if the daemon crashes first."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self.ring_seq: int | None = None
        """The durable content of the file, or None if it does not exist."""
        self.earlier: deque[int] = deque(maxlen=VERSIONS_KEPT)
        """The file's previous contents, oldest first."""
        self.is_behind = False
        """Whether the latest write is still in flight or was lost in a crash."""
        self._latency_ns = 0
        self._writes: deque[tuple[int, Callable[[int], None]]] = deque()
        """The write in flight and at most one that is queued."""
        self._generation = 0
        """Incremented to cancel the scheduled completion."""

    def set_latency(self, latency_ns: int) -> None:
        """Set the duration of each write. The write in flight starts over."""
        self._latency_ns = latency_ns
        self._start_next()

    def write(self, seq: int, on_durable: Callable[[int], None]) -> None:
        """Store `seq` after the write in flight, replacing any queued write."""
        if len(self._writes) > 1:
            self._writes.pop()
        self._writes.append((seq, on_durable))
        self.is_behind = True
        if len(self._writes) == 1:
            self._start_next()

    def write_now(self, seq: int) -> None:
        """Store `seq` without delay."""
        if self.ring_seq is not None:
            self.earlier.append(self.ring_seq)
        self.ring_seq = seq
        self.is_behind = bool(self._writes)

    def lose_pending_writes(self) -> None:
        """Discard the writes that are not durable yet."""
        self._writes.clear()
        self._generation += 1

    def _start_next(self) -> None:
        self._generation += 1
        if self._writes and self._latency_ns:
            due = self._scheduler.now + self._latency_ns
            self._scheduler.at(due, self._complete, self._generation)
        elif self._writes:
            self._complete(self._generation)

    def _complete(self, generation: int) -> None:
        if generation == self._generation:
            seq, on_durable = self._writes.popleft()
            self.write_now(seq)
            on_durable(seq)
            self._start_next()
