"""The rings of a libqb client, for programs whose signal handlers may raise after any call.

Corosync:    libqb lib/ringbuffer.c, for a program that is not interrupted like this.
Invariants:  as in client.core, one step is a row of plain assignments with at most one call, at its
             end. Whoever interrupts a method finds all of a step done, or nothing; calling the
             method again does the rest.
"""

from collections import deque
from typing import Final

from unisono._base.ring_interface import Buffer
from unisono._base.wire.ipc.shm import READ_AT, SEMAPHORE_AT
from unisono._linux.futex import ADD_MAX
from unisono._linux.qb.ring import Consumer, Producer, Ring, RingBroken

_TRUNCATED: Final = "header file is truncated"


class SharedCount:
    """A word of the ring's header, to which each amount is added once."""

    __slots__ = ("_offset", "_results", "_ring", "_step", "due")

    def __init__(self, ring: Ring, offset: int) -> None:
        self.due = 0
        """What is still to be added."""
        self._ring = ring
        self._offset = offset
        self._step = 0
        self._results: list[int] = []

    def settle(self) -> None:
        """Add what is due; RingBroken."""
        results = self._results
        while self.due:
            if not results:
                self._step = max(-ADD_MAX, min(self.due, ADD_MAX))
                self._ring.words.add_once(self._offset, self._step, results)
            if results[0] < 0:
                raise RingBroken(_TRUNCATED)
            self.due -= self._step
            results.clear()


class RequestRing(Producer):
    """The ring in which requests go out."""

    __slots__ = ("_semaphore", "committed")

    def __init__(self, ring: Ring) -> None:
        super().__init__(ring)
        self._semaphore = SharedCount(ring, SEMAPHORE_AT)
        self.committed = 0
        """Requests that were written."""

    def _commit(self, words: int, count: int) -> None:
        write = (self._write + words) % self._ring.word_size
        self._write = write
        self._free -= words
        self._semaphore.due += count
        self.committed += count
        self.settle()

    def settle(self) -> None:
        """Let the daemon see all that was written; RingBroken."""
        if self._semaphore.due:
            self._publish()
            self._semaphore.settle()


class EventRing(Consumer):
    """The ring in which events come."""

    __slots__ = ("_index", "_is_new_lap", "_semaphore", "owed")

    def __init__(self, ring: Ring) -> None:
        super().__init__(ring)
        self._semaphore = SharedCount(ring, SEMAPHORE_AT)
        self._index = SharedCount(ring, READ_AT)
        self._is_new_lap = False
        self.owed = 0
        """Events that were announced and not fetched yet."""

    def fetch(self, events: deque[Buffer]) -> None:
        """Append what is owed to `events`; RingBroken."""
        self._settle()
        while self.owed:
            found, length = self._find(self.owed)
            count, steps, size = len(found), length // 4, self._ring.word_size
            read = self._read + steps
            is_new_lap = read >= size
            if is_new_lap:
                read = steps = read - size
            self._read = read
            self._is_new_lap = is_new_lap
            self._index.due = steps
            self._semaphore.due = -count
            self._chunk_bytes = length // count
            self.owed -= count
            events.extend(found)
            self._settle()

    def _settle(self) -> None:
        """Let the daemon see how far we are: its index is never ahead of the truth."""
        if self._is_new_lap:
            if not self._ring.words.clear(READ_AT):
                raise RingBroken(_TRUNCATED)
            self._is_new_lap = False
        self._index.settle()
        self._semaphore.settle()
