"""A bridge that gives other threads a real socket to an embedded member.

Back-pressure is preserved, because nothing is read until the previous chunk has been written.
Closing either side closes the other.
"""

import socket
from collections.abc import Callable
from typing import Final

from unisono._client.aio.watched_socket import Socket, WatchedSocket

PIECE_BYTES: Final = 64 * 1024


def open_thread_socket(member: Socket) -> socket.socket:
    """Return a new socket that is bridged to the connection `member`. Call this in its loop."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    outside = WatchedSocket(ours)

    def close() -> None:
        member.close()
        outside.close()

    _Pump(member, outside, close).start()
    _Pump(outside, member, close).start()
    return theirs


class _Pump:
    """A one-way copier between two sockets."""

    __slots__ = ("_close", "_rest", "_source", "_space", "_target")

    def __init__(self, source: Socket, target: Socket, close: Callable[[], None]) -> None:
        self._source = source
        self._target = target
        self._close = close
        self._space = memoryview(bytearray(PIECE_BYTES))
        self._rest = b""

    def start(self) -> None:
        """Start or resume copying."""
        self._source.watch_input(self._read)

    def _read(self) -> None:
        try:
            count = self._source.recv_into(self._space)
        except BlockingIOError:
            return
        except OSError:
            count = 0
        if not count:
            self._close()
            return
        self._rest = bytes(self._space[:count])
        if not self._write():
            self._source.watch_input(None)
            self._target.watch_room(self._go_on)

    def _write(self) -> bool:
        """Write the pending bytes, and return False if some must wait for room."""
        try:
            count = self._target.sendmsg((self._rest,), (), socket.MSG_NOSIGNAL)
        except BlockingIOError:
            return False
        except OSError:
            self._close()
            return True
        self._rest = self._rest[count:]
        return not self._rest

    def _go_on(self) -> None:
        if self._write():
            self._target.watch_room(None)
            self.start()
