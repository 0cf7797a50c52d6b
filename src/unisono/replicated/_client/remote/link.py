"""Either end of a connection between a remote client and a member, on the shared socket driver."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable
from typing import Final

from unisono._base.limits import KIB
from unisono._base.ring_interface import Buffer
from unisono._base.wire.framing import FrameDecoder
from unisono._os.socket_driver import SocketDriver
from unisono._os.watched_socket import Socket
from unisono.replicated._client.remote.wire import FRAME_BYTES_MAX, LENGTH_BYTES

READ_BYTES: Final = 64 * KIB
SEND_FLAGS: Final = getattr(socket, "MSG_NOSIGNAL", 0)


class _ReadBuffer(threading.local):
    """One buffer for all connections of an event loop, since each read is copied out at once."""

    def __init__(self) -> None:
        self.view = memoryview(bytearray(READ_BYTES))


_read_buffer: Final = _ReadBuffer()


class FrameCore:
    """The buffers of a connection. It implements `SocketCore`."""

    def __init__(self) -> None:
        self.decoder = FrameDecoder(LENGTH_BYTES, FRAME_BYTES_MAX, includes_header=False)
        self.version = 0
        """Increases with each successful read or write."""
        self.sent_counts: list[int] = []
        self.received_counts: list[int] = []
        self.unsent_bytes = 0
        self.has_frames = False
        self._queued: list[bytes] = []
        self._sending = memoryview(b"")
        """TLS requires an interrupted write to be repeated with the same data."""

    def queue(self, frame: bytes) -> None:
        """Append a frame to the output."""
        self._queued.append(frame)
        self.unsent_bytes += len(frame)

    def output(self) -> list[Buffer]:
        """Return the next buffer to send."""
        if not self._sending:
            self._sending, self._queued = memoryview(b"".join(self._queued)), []
        return [self._sending]

    def sent(self, count: int = 0) -> None:
        """Discard `count` bytes of output."""
        self.unsent_bytes -= count
        self._sending = self._sending[count:] or memoryview(b"")

    def space(self) -> memoryview:
        """Return the buffer for the next read."""
        return _read_buffer.view

    def received(self, count: int = 0) -> bool:
        """Pass the bytes that were read into `space` to the decoder."""
        self.decoder.feed(bytes(_read_buffer.view[:count]))
        self.version += 1
        return False

    def disown(self) -> None:
        """Do nothing, since the buffers need no cleanup after a fork."""


class Link(SocketDriver[FrameCore]):
    """A stream of frames. The owner takes them from `core.decoder` when it is ready for them.

    Only `close` calls the owner back directly, so a failed write never re-enters its caller.
    """

    __slots__ = ("_meter", "_on_closed", "_on_drained", "_on_input", "is_open", "is_reading")

    def __init__(
        self,
        stream: Socket,
        on_input: Callable[[], object],
        on_closed: Callable[[str], object],
        on_drained: Callable[[], object] = lambda: None,
        meter: Callable[[Callable[[], object]], object] = lambda work: work(),
    ) -> None:
        """Start reading.

        `on_drained` is called when a write that had blocked is complete. `meter` runs the work for
        each event of the socket.
        """
        self.is_open = True
        """True until `on_closed` is called."""
        self.is_reading = True
        self._on_input, self._on_closed, self._on_drained = on_input, on_closed, on_drained
        self._meter = meter
        super().__init__(stream, FrameCore())

    @property
    def is_writable(self) -> bool:
        """Whether the socket is open and has taken all output."""
        return self._is_open and not self.core.unsent_bytes

    def flush(self) -> None:
        """Start sending the queued frames."""
        if not self._is_write_blocked:
            self._write()

    def set_reading(self, *, is_reading: bool) -> None:
        """Resume or pause reading, which makes the peer wait."""
        if self._is_open and is_reading is not self.is_reading:
            self.is_reading = is_reading
            self._socket.watch_readable(self._read_callback if is_reading else None)

    def close(self, reason: str) -> None:
        """Close the socket and call `on_closed`, unless that has already happened."""
        if self.is_open:
            self.is_open = False
            self._close_socket()
            self._on_closed(reason)

    def close_soon(self, reason: str) -> None:
        """Close the socket now, and let the owner finish its current work before it is told."""
        if self._is_open:
            self._close_socket()
            self._waiters.loop.call_soon(self._finish, reason)

    def disown(self) -> None:
        """Release the socket in a forked child."""
        self.is_open = False
        super().disown()

    def _describe_leak(self) -> str:
        return "a connection between a client and a member was never closed"

    def _on_readable(self) -> None:
        self._meter(self._read)

    def _read(self) -> None:
        self._receive()
        self._on_input()

    def _on_writable(self) -> None:
        self._meter(self._write)
        self.core.version += 1
        if self.is_writable:
            self._on_drained()

    def _end(self, reason: str) -> None:
        self.close_soon(reason.replace("the daemon", "the peer"))

    def _finish(self, reason: str) -> None:
        if self.is_open:
            self._on_input()  # the peer's last frames may say why
            self.close(reason)
