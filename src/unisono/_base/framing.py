"""Incremental decoding of length-prefixed frames.

Decision record 0015 explains which readers use this decoder and why two of them do not.
"""

from struct import Struct
from typing import Final

from unisono._base.errors import WireError
from unisono._base.limits import STREAM_FRAME_BYTES_MAX

_unpack_length: Final = Struct("<I").unpack_from
_EMPTY: Final = memoryview(b"")


class FrameDecoder:
    """Splits a byte stream into frames that start with a 32-bit little-endian length.

    Frames include their header and are views of immutable data, so callers may keep them. The
    defaults describe the stream protocol.

    Args:
        header_bytes: The size of the header, which is also the minimum size of a frame.
        bytes_max: The maximum size of a frame, including its header.
        includes_header: Whether the length field counts the header as well as the body.
    """

    __slots__ = (
        "_buffered", "_bytes_max", "_chunks", "_header_bytes", "_needed", "_offset", "_uncounted",
        "_view",
    )  # fmt: skip

    def __init__(
        self,
        header_bytes: int = 8,
        bytes_max: int = STREAM_FRAME_BYTES_MAX,
        *,
        includes_header: bool = True,
    ) -> None:
        self._header_bytes = header_bytes
        self._bytes_max = bytes_max
        self._uncounted = 0 if includes_header else header_bytes
        self._chunks: list[bytes] = []
        """Data that has been fed but not yet merged into `_view`."""
        self._buffered = 0
        self._needed = header_bytes
        self._view = _EMPTY
        self._offset = 0

    @property
    def buffered_bytes(self) -> int:
        """The number of bytes that have been fed but not yet returned in a frame."""
        return self._buffered

    def single_frame(self, data: bytes | memoryview) -> memoryview | None:
        """Return `data` if it is exactly one frame and nothing is buffered, or None otherwise.

        This is a fast path that does not enforce `bytes_max`. After None, pass `data` to `feed`.
        """
        length = len(data)
        if (
            self._buffered
            or length < self._header_bytes
            or _unpack_length(data)[0] + self._uncounted != length
        ):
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
        view, offset, header_bytes = self._view, self._offset, self._header_bytes
        length = _unpack_length(view, offset)[0] + self._uncounted
        if not header_bytes <= length <= self._bytes_max:
            expected = f"{header_bytes} to {self._bytes_max} bytes"
            raise WireError(f"invalid frame length {length}: expected {expected}")
        if length <= self._buffered:
            self._offset = offset + length
            self._buffered -= length
            self._needed = header_bytes
            return view[offset : offset + length]
        # Copy the incomplete frame, so that it does not keep the preceding frames in memory.
        self._needed = length
        self._view = memoryview(bytes(view[offset:]))
        self._offset = 0
        return None
