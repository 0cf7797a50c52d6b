"""A bridge that gives other threads a real socket to an embedded member.

Back-pressure is preserved, because nothing is read until the previous chunk has been written.
Closing either side closes the other.
"""

import socket
from collections.abc import Callable
from typing import Final

from unisono._os.watched_socket import Socket, WatchedSocket

CHUNK_BYTES: Final = 64 * 1024


def open_thread_socket(member: Socket) -> socket.socket:
    """Return a new socket that is bridged to the connection `member`. Call this in its loop."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    thread_side = WatchedSocket(ours)

    def close() -> None:
        member.close()
        thread_side.close()

    _Pump(member, thread_side, close).start()
    _Pump(thread_side, member, close).start()
    return theirs


class _Pump:
    """A one-way copier between two sockets."""

    __slots__ = ("_buffer", "_close", "_pending", "_source", "_target")

    def __init__(self, source: Socket, target: Socket, close: Callable[[], None]) -> None:
        self._source = source
        self._target = target
        self._close = close
        self._buffer = memoryview(bytearray(CHUNK_BYTES))
        self._pending = b""

    def start(self) -> None:
        """Start or resume copying."""
        self._source.watch_readable(self._read)

    def _read(self) -> None:
        try:
            count = self._source.recv_into(self._buffer)
        except BlockingIOError:
            return
        except OSError:
            count = 0
        if not count:
            self._close()
            return
        self._pending = bytes(self._buffer[:count])
        if not self._write():
            self._source.watch_readable(None)
            self._target.watch_writable(self._on_writable)

    def _write(self) -> bool:
        """Write the pending bytes, and return False if some must wait for room."""
        try:
            count = self._target.sendmsg((self._pending,), (), socket.MSG_NOSIGNAL)
        except BlockingIOError:
            return False
        except OSError:
            self._close()
            return True
        self._pending = self._pending[count:]
        return not self._pending

    def _on_writable(self) -> None:
        if self._write():
            self._target.watch_writable(None)
            self.start()
