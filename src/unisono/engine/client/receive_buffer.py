"""A reusable buffer that splits the data from `recv_into` into length-prefixed frames.

The driver reads into `space` and reports the byte count to `add`. Frames are views that remain
valid until the next read, and a read allocates no buffer. A partial frame is moved at most once,
plus once more if the buffer has to grow. Unlike `FrameDecoder`, it can resume after an exception
from a signal handler, and it takes about a third less time for each frame.
"""

from typing import Final

from unisono._base.limits import STREAM_FRAME_BYTES_MAX
from unisono.engine.wire import stream_protocol

SMALL_BYTES: Final = 16 * 1024
"""The initial buffer size, which is enough for a quiet connection."""
NORMAL_BYTES: Final = 256 * 1024
"""The buffer size of a busy connection, roughly the capacity of a socket."""
_SHORT_BYTES: Final = 4 * 1024
"""Partial frames shorter than this are always moved to the front, to allow a large read."""
_SHRINK_AFTER_READS: Final = 64
"""The number of reads without a large frame after which an enlarged buffer shrinks again."""


class ReceiveBuffer:
    """A receive buffer that grows and shrinks with the size of the frames."""

    __slots__ = ("_end", "_small_reads", "_start", "_view", "frames")

    def __init__(self) -> None:
        self._view = memoryview(bytearray(SMALL_BYTES))
        self._start = self._end = 0
        self._small_reads = 0
        self.frames: list[memoryview] = []
        """The complete frames found by the last call of `add`."""

    def space(self) -> memoryview:
        """Return a non-empty buffer for the next read. This invalidates all earlier frames."""
        start, end, size = self._start, self._end, len(self._view)
        if start == end and size == NORMAL_BYTES:
            self._start = self._end = 0
            return self._view
        partial_bytes = end - start
        needed = stream_protocol.HEADER_BYTES
        if partial_bytes >= needed:
            needed = stream_protocol.frame_bytes(self._view, start)
        if needed > size or (end == size and size < NORMAL_BYTES):
            self._resize(NORMAL_BYTES if needed <= NORMAL_BYTES else STREAM_FRAME_BYTES_MAX)
        elif size > NORMAL_BYTES and self._should_shrink(needed):
            self._resize(NORMAL_BYTES)
        elif start and (partial_bytes < _SHORT_BYTES or start + needed > size):
            self._view[:partial_bytes] = self._view[start:end]
            self._start, self._end = 0, partial_bytes
        return self._view[self._end :]

    def add(self, counts: list[int]) -> None:
        """Account for a read of `counts[0]` bytes, update `frames` and clear `counts`.

        Raises:
            WireError: If a frame's length is out of bounds.
        """
        end = self._end + counts[0]
        frames, used = stream_protocol.split_frames(self._view[self._start : end])
        start = self._start + used
        # One atomic step with respect to signal handlers; see unisono.engine.client.core.
        self.frames, self._start, self._end = frames, start, end
        counts.clear()

    def _should_shrink(self, needed: int) -> bool:
        """Count this read, and return True if no recent frame has needed the enlarged buffer."""
        is_large = needed > NORMAL_BYTES
        self._small_reads = 0 if is_large else self._small_reads + 1
        return self._small_reads > _SHRINK_AFTER_READS

    def _resize(self, size: int) -> None:
        partial_bytes = self._end - self._start
        view = memoryview(bytearray(size))
        view[:partial_bytes] = self._view[self._start : self._end]
        self._view = view
        self._start, self._end = 0, partial_bytes
        self._small_reads = 0
