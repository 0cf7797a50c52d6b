"""Incremental decoding of length-prefixed frames.

Two readers on the message path do not use it. `ReceiveBuffer` reuses one buffer, which the servers
cannot do because they keep frames, and the AIS daemon scans runs of requests in place.
"""

from struct import Struct
from typing import Final

from unisono._base.errors import WireError
from unisono._base.limits import STREAM_FRAME_BYTES_MAX

_unpack_length: Final = Struct("<I").unpack_from
_EMPTY: Final = memoryview(b"")
_HEADER_BYTES: Final = 8


class FrameDecoder:
    """Splits a byte stream into frames that start with a 32-bit little-endian length.

    Frames include their header and are views of immutable data, so callers may keep them.
    """

    __slots__ = ("_buffered", "_chunks", "_needed", "_offset", "_view")

    def __init__(self) -> None:
        self._chunks: list[bytes] = []
        """Data that has been fed but not yet merged into `_view`."""
        self._buffered = 0
        self._needed = _HEADER_BYTES
        self._view = _EMPTY
        self._offset = 0

    @property
    def buffered_bytes(self) -> int:
        """The number of bytes that have been fed but not yet returned in a frame."""
        return self._buffered

    def single_frame(self, data: bytes | memoryview) -> memoryview | None:
        """Return `data` if it is exactly one frame and nothing is buffered, or None otherwise.

        This is a fast path that does not limit the size. After None, pass `data` to `feed`.
        """
        length = len(data)
        if self._buffered or length < _HEADER_BYTES or _unpack_length(data)[0] != length:
            return None
        return memoryview(data)

    def feed(self, data: bytes) -> None:
        """Append received data to the buffer."""
        if self._buffered:
            self._chunks.append(data)
        else:
            self._view, self._offset = memoryview(data), 0
        self._buffered += len(data)

    def next(self) -> memoryview | None:
        """Return the next complete frame, or None if more data is needed.

        Raises:
            WireError: If the length is out of bounds. The body need not have arrived.
        """
        if self._buffered < self._needed:
            if not self._buffered:
                self._view = _EMPTY
                self._offset = 0
            return None
        if self._chunks:
            self._view = memoryview(b"".join([self._view[self._offset :], *self._chunks]))
            self._chunks, self._offset = [], 0
        view, offset = self._view, self._offset
        length = _unpack_length(view, offset)[0]
        if not _HEADER_BYTES <= length <= STREAM_FRAME_BYTES_MAX:
            expected = f"{_HEADER_BYTES} to {STREAM_FRAME_BYTES_MAX} bytes"
            raise WireError(f"invalid frame length {length}: expected {expected}")
        if length <= self._buffered:
            self._offset = offset + length
            self._buffered -= length
            self._needed = _HEADER_BYTES
            return view[offset : offset + length]
        # Copy the incomplete frame, so that it does not keep the preceding frames in memory.
        self._needed = length
        self._view = memoryview(bytes(view[offset:]))
        self._offset = 0
        return None
