"""A client's connection to a member, on an event loop."""

from __future__ import annotations

import asyncio
import socket
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from unisono._base.limits import KIB
from unisono._os import forks, leaks
from unisono._os.watched_socket import Socket

READ_BYTES: Final = 64 * KIB
SEND_FLAGS: Final = getattr(socket, "MSG_NOSIGNAL", 0)


class _ReadBuffer(threading.local):
    """One buffer for all connections of an event loop, since each read is copied out at once."""

    def __init__(self) -> None:
        self.view = memoryview(bytearray(READ_BYTES))


_read_buffer: Final = _ReadBuffer()


class Link:
    """A stream of bytes, with a queue for the output that the socket does not take.

    Only `close` calls the owner back directly, so a failed write never re-enters its caller.
    Whatever the peer wrote before it left is delivered, even if a write detects the loss first.
    """

    is_open = False
    """True until `on_closed` is called."""

    def __init__(
        self,
        stream: Socket,
        on_input: Callable[[bytes], object],
        on_closed: Callable[[str], object],
        on_progress: Callable[[], object] = lambda: None,
    ) -> None:
        """Start reading. `on_progress` is called whenever a write that had blocked continues."""
        self._on_input, self._on_closed, self._on_progress = on_input, on_closed, on_progress
        self._loop, self._buffer = asyncio.get_running_loop(), _read_buffer.view
        self._process = forks.current()
        self._socket, self.is_open = stream, True
        self._queued: list[bytes] = []
        self._sending: bytes | memoryview = b""
        """TLS requires an interrupted write to be repeated with the same data."""
        stream.watch_readable(partial(leaks.call, weakref.ref(self), Link._read))
        forks.watch(self)

    def __del__(self) -> None:
        if self.is_open and self._process.is_ancestor():
            self.disown()  # the collector may have removed it from the watch list
        elif self.is_open:
            warning = "a connection between a client and a member was never closed"
            leaks.close_leaked(warning, self._loop, (), self._socket.close)

    def send(self, data: bytes) -> None:
        """Write now, unless earlier output is still waiting."""
        if self._sending:
            self._queued.append(data)
        elif self.is_open:
            self._sending = data
            if not self._write():
                self._socket.watch_writable(self._on_writable)

    def close(self, reason: str) -> None:
        """Close the socket and call `on_closed`, unless that has already happened."""
        if self.is_open:
            self.is_open, self._sending, self._queued = False, b"", []
            self._socket.close()
            self._on_closed(reason)

    def disown(self) -> None:
        """Release the socket in a forked child without touching the parent's event loop."""
        self.is_open = False
        self._socket.disown()

    def _read(self) -> None:
        forks.check()
        try:
            count = self._socket.recv_into(self._buffer)
        except BlockingIOError:
            self._on_input(b"")  # a part of a TLS record also shows that the peer is alive
        except OSError as error:
            self.close(str(error))
        else:
            if count:
                self._on_input(self._buffer[:count].tobytes())
            else:
                self.close("the peer closed the connection")

    def _write(self) -> bool:
        """Return False if the socket is full."""
        try:
            while self._sending:
                count = self._socket.sendmsg([self._sending], (), SEND_FLAGS)
                if count < len(self._sending):
                    self._sending = memoryview(self._sending)[count:]
                else:
                    self._sending, self._queued = b"".join(self._queued), []
        except BlockingIOError:
            return False
        except OSError as error:
            self._loop.call_soon(self._finish, str(error))
        return True

    def _on_writable(self) -> None:
        forks.check()
        sending = self._sending
        if self._write():
            self._socket.watch_writable(None)
        if self._sending is not sending:
            self._on_progress()

    def _finish(self, reason: str) -> None:
        """Close after a failed write. The peer's last frames may say why."""
        forks.check()
        with suppress(OSError):
            while self.is_open and (count := self._socket.recv_into(self._buffer)):
                self._on_input(self._buffer[:count].tobytes())
        self.close(reason)
