"""The member's end of a client's socket."""

import socket
from collections.abc import Callable
from typing import Final

from unisono._base.wire.framing import FrameDecoder
from unisono._os import forks
from unisono._os.watched_socket import Socket
from unisono.replicated._wire.messages import FRAME_BYTES_MAX, LENGTH_BYTES

SEND_FLAGS: Final = getattr(socket, "MSG_NOSIGNAL", 0)


class Stream:
    """A non-blocking socket and its buffers. Only the event loop calls the owner back."""

    def __init__(
        self, stream: Socket, on_readable: Callable[[], object], on_writable: Callable[[], object]
    ) -> None:
        self.decoder = FrameDecoder(LENGTH_BYTES, FRAME_BYTES_MAX, includes_header=False)
        self.is_open = self.is_reading = True
        self.is_write_blocked = False
        self.is_broken = False
        """Whether a write has failed. The client's last requests can still be read."""
        self.progress = 0
        """Increases whenever the client sends something, or makes room for a blocked write."""
        self.unsent_bytes = 0
        self._socket = stream
        self._on_readable, self._on_writable = on_readable, on_writable
        self._queued: list[bytes] = []
        self._sending: bytes | memoryview = b""
        """TLS requires an interrupted write to be repeated with the same data."""
        stream.watch_readable(on_readable)
        forks.watch(self)

    def receive(self, buffer: memoryview) -> bool:
        """Pass one read through `buffer` to the decoder. Return False at the end of the stream."""
        try:
            count = self._socket.recv_into(buffer)
        except BlockingIOError:
            return True
        except OSError:
            return False
        self.decoder.feed(bytes(buffer[:count]))
        self.progress += 1
        return count > 0

    def set_reading(self, *, is_reading: bool) -> None:
        """Resume or pause reading, which makes the client wait."""
        self.is_reading = is_reading
        self._socket.watch_readable(self._on_readable if is_reading else None)

    def queue(self, frame: bytes, *, is_urgent: bool = False) -> None:
        """Add a frame to the output. If it `is_urgent`, it overtakes the others."""
        if not self.is_broken:
            self._queued.insert(0 if is_urgent else len(self._queued), frame)
            self.unsent_bytes += len(frame)

    def flush(self) -> None:
        """Send what the socket will take. If it is full, `on_writable` has to call this again."""
        try:
            while self.unsent_bytes:
                if not self._sending:
                    self._sending, self._queued = b"".join(self._queued), []
                data = self._sending
                count = self._socket.sendmsg((data,), (), SEND_FLAGS)
                self.unsent_bytes -= count
                self._sending = memoryview(data)[count:] if count < len(data) else b""
        except BlockingIOError:
            pass
        except OSError:
            self._discard_output()
        if self.is_write_blocked is not (self.unsent_bytes > 0):
            self.is_write_blocked = not self.is_write_blocked
            self._socket.watch_writable(self._on_room if self.is_write_blocked else None)

    def _on_room(self) -> None:
        self.progress += 1
        self._on_writable()

    def _discard_output(self) -> None:
        self._queued, self._sending, self.unsent_bytes, self.is_broken = [], b"", 0, True

    def close(self) -> None:
        """Close the socket."""
        self.is_open = self.is_write_blocked = False
        self._discard_output()
        self._socket.close()
        self._on_readable = self._on_writable = bool  # they would form a cycle with the owner

    def disown(self) -> None:
        """Release the socket in a forked child."""
        self.is_open = False
        self._socket.disown()
