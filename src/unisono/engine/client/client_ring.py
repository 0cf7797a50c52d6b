"""The client side of libqb's shared-memory rings, made safe against signal handlers.

This corresponds to libqb's lib/ringbuffer.c. A Python signal handler can raise an exception after
any call, so state changes are atomic steps as described in `unisono.engine.client.core`. If a method is
interrupted, calling it again completes the work.
"""

from collections import deque
from typing import Final

from unisono._base.ids import Buffer
from unisono.engine.ipc.futex import ADD_MAX
from unisono.engine.ipc.shm_ring import Consumer, Producer, Ring, RingBroken
from unisono.engine.wire.ipc.shm import READ_OFFSET, SEMAPHORE_OFFSET

_TRUNCATED: Final = "the ring buffer's header file is truncated"


class SharedCount:
    """A counter in the ring's header to which each increment is applied exactly once."""

    __slots__ = ("_offset", "_results", "_ring", "_step", "pending")

    def __init__(self, ring: Ring, offset: int) -> None:
        self.pending = 0
        """The amount that has not been applied yet."""
        self._ring = ring
        self._offset = offset
        self._step = 0
        self._results: list[int] = []

    def publish(self) -> None:
        """Apply the pending amount. Raises RingBroken if the header is inaccessible."""
        results = self._results
        while self.pending:
            if not results:
                self._step = max(-ADD_MAX, min(self.pending, ADD_MAX))
                self._ring.words.add_once(self._offset, self._step, results)
            if results[0] < 0:
                raise RingBroken(_TRUNCATED)
            self.pending -= self._step
            results.clear()


class RequestRing(Producer):
    """The ring through which the client sends requests."""

    __slots__ = ("_semaphore", "committed")

    def __init__(self, ring: Ring) -> None:
        super().__init__(ring)
        self._semaphore = SharedCount(ring, SEMAPHORE_OFFSET)
        self.committed = 0
        """The total number of requests written."""

    def _commit(self, words: int, count: int) -> None:
        write = (self._write + words) % self._ring.word_size
        self._write = write
        self._free -= words
        self._semaphore.pending += count
        self.committed += count
        self.publish()

    def publish(self) -> None:
        """Publish all written requests to the daemon. Raises RingBroken if the ring is corrupt."""
        if self._semaphore.pending:
            self._publish()
            self._semaphore.publish()


class EventRing(Consumer):
    """The ring through which the client receives events."""

    __slots__ = ("_has_wrapped", "_index", "_semaphore", "announced")

    def __init__(self, ring: Ring) -> None:
        super().__init__(ring)
        self._semaphore = SharedCount(ring, SEMAPHORE_OFFSET)
        self._index = SharedCount(ring, READ_OFFSET)
        self._has_wrapped = False
        self.announced = 0
        """The number of events that the daemon has announced and the client has not fetched."""

    def fetch(self, events: deque[Buffer]) -> None:
        """Append all announced events to `events`. Raises RingBroken if the ring is corrupt."""
        self._publish_position()
        while self.announced:
            chunks, length = self._find(self.announced)
            count, steps, size = len(chunks), length // 4, self._ring.word_size
            read = self._read + steps
            has_wrapped = read >= size
            if has_wrapped:
                read = steps = read - size
            self._read = read
            self._has_wrapped = has_wrapped
            self._index.pending = steps
            self._semaphore.pending = -count
            self._chunk_bytes = length // count
            self.announced -= count
            events.extend(chunks)
            self._publish_position()

    def _publish_position(self) -> None:
        """Publish the read position. The daemon's copy may lag behind, but is never ahead."""
        if self._has_wrapped:
            if not self._ring.words.clear(READ_OFFSET):
                raise RingBroken(_TRUNCATED)
            self._has_wrapped = False
        self._index.publish()
        self._semaphore.publish()
