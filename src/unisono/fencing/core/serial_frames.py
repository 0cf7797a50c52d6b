"""Extracts requests from the byte stream of a serial port, skipping unrelated data.

At most one partial request is buffered, and it is discarded after a pause. Corresponds to
agents/virt/server/serial.c in fence-agents.
"""

from collections.abc import Iterator

from unisono._base.ids import SECOND
from unisono.fencing.limits import FENCING_SERIAL_GAP_SECONDS_MAX
from unisono.fencing.wire.protocol import SERIAL_MAGIC, SERIAL_REQUEST_BYTES


class SerialFrames:
    """Reassembles the requests that arrive on one serial port."""

    __slots__ = ("_buffer", "_last_received_at", "skipped")

    def __init__(self) -> None:
        self._buffer = b""
        self._last_received_at = 0
        self.skipped = 0
        """Number of discarded bytes that were not part of a request."""

    def feed(self, data: bytes, now: int) -> Iterator[bytes]:
        """Add received bytes and yield each request that they complete."""
        if now - self._last_received_at > FENCING_SERIAL_GAP_SECONDS_MAX * SECOND:
            self._drop(len(self._buffer))
        self._last_received_at = now
        self._buffer += data
        while (start := self._buffer.find(SERIAL_MAGIC)) >= 0:
            self._drop(start)
            if len(self._buffer) < SERIAL_REQUEST_BYTES:
                return
            frame, self._buffer = (
                self._buffer[:SERIAL_REQUEST_BYTES],
                self._buffer[SERIAL_REQUEST_BYTES:],
            )
            yield frame
        self._drop(len(self._buffer) - len(SERIAL_MAGIC) + 1)  # keep a possible partial magic

    def _drop(self, count: int) -> None:
        if count > 0:
            self._buffer = self._buffer[count:]
            self.skipped += count
