"""Serial frames: requests out of the bytes of a serial port, which may begin and end anywhere.

Corosync:    fence-agents agents/virt/server/serial.c.
Invariants:  at most one request is held; what came before a pause is no part of what comes after.
"""

from collections.abc import Iterator

from unisono._base.ids import SECOND
from unisono._fencing.limits import FENCING_SERIAL_GAP_SECONDS_MAX
from unisono._fencing.wire.protocol import SERIAL_MAGIC, SERIAL_REQUEST_BYTES


class SerialFrames:
    """The bytes of one port that are not a whole request yet."""

    __slots__ = ("_held", "_last", "skipped")

    def __init__(self) -> None:
        self._held = b""
        self._last = 0
        self.skipped = 0
        """Bytes that belonged to no request."""

    def feed(self, data: bytes, now: int) -> Iterator[bytes]:
        """The requests that are whole now."""
        if now - self._last > FENCING_SERIAL_GAP_SECONDS_MAX * SECOND:
            self._drop(len(self._held))
        self._last = now
        self._held += data
        while (start := self._held.find(SERIAL_MAGIC)) >= 0:
            self._drop(start)
            if len(self._held) < SERIAL_REQUEST_BYTES:
                return
            frame, self._held = (
                self._held[:SERIAL_REQUEST_BYTES],
                self._held[SERIAL_REQUEST_BYTES:],
            )
            yield frame
        self._drop(len(self._held) - len(SERIAL_MAGIC) + 1)  # it may end with half of the magic

    def _drop(self, count: int) -> None:
        if count > 0:
            self._held = self._held[count:]
            self.skipped += count
