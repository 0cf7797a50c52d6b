"""Simulated socket pairs that connect an AIS daemon to its clients.

Both ends behave like non-blocking unix(7) stream sockets: data arrives in order after a short
delay, and the amount of unread data is limited.
"""

import socket
from collections.abc import Callable, Iterable
from struct import Struct
from typing import Any, Final

from unisono._base.control import Credentials
from unisono._base.ids import Buffer
from unisono.testing.simulated_socket import SOCKET_BYTES, Direction, WatchableSocket

_UCRED: Final = Struct("=iII")
DESCRIPTOR: Final = 1 << 20
"""A fake file descriptor. Only the virtual loop can watch these sockets."""


class LocalSocket(WatchableSocket):
    """One end of a simulated socket pair."""

    def __init__(self, out: Direction, credentials: Credentials) -> None:
        super().__init__(out)
        self.peer: LocalSocket
        self._out = out
        self._credentials = _UCRED.pack(credentials.pid, credentials.uid, credentials.gid)

    # -- socket interface --------------------------------------------------------------------------

    def fileno(self) -> int:
        """Return a fake file descriptor, or -1 if the socket is closed."""
        return -1 if self.is_closed else DESCRIPTOR

    def setblocking(self, _flag: bool) -> None:
        """Do nothing, since the socket is always non-blocking."""

    def recv(self, size: int) -> bytes:
        """Return up to `size` bytes of the peer's next write, or b"" at end of stream."""
        data = bytes(self._take(size))
        if data:
            self.peer.release_space(len(data))
        return data

    def recv_into(self, buffer: memoryview, /) -> int:
        """Like `recv`, but copy the data into `buffer` and return its length."""
        data = self.recv(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def recvmsg_into(self, buffers: tuple[memoryview], _ancillary: int) -> tuple[Any, ...]:
        """Receive data as `recv_into` does, with the peer's credentials as ancillary data."""
        size = self.recv_into(*buffers)
        credentials = (socket.SOL_SOCKET, socket.SCM_CREDENTIALS, self.peer._credentials)
        return size, [credentials] if size else [], 0, None

    def send(self, data: Buffer, _flags: int = 0) -> int:
        """Send as much of `data` as fits in the buffer, and return the number of bytes sent."""
        if self._peer_closed or self.is_closed:
            raise BrokenPipeError("cannot send: the simulated socket or its peer is closed")
        space = SOCKET_BYTES - self._unread_bytes
        if space <= 0:
            raise BlockingIOError
        sent = bytes(data[:space])
        self._unread_bytes += len(sent)
        self._out.schedule(self.peer.arrive, sent)
        return len(sent)

    def sendmsg(self, pieces: Iterable[Buffer], _ancillary: Any = (), _flags: int = 0) -> int:
        """Send the concatenation of `pieces`, and return the number of bytes sent."""
        return self.send(b"".join(pieces))

    def close(self) -> None:
        """Close the socket. Data that was already sent still reaches the peer."""
        self._on_readable = self._on_writable = None
        if not self.is_closed:
            self.is_closed = True
            self._out.schedule(self.peer.arrive, None)

    # -- for the process ---------------------------------------------------------------------------

    def kill(self) -> None:
        """Close the socket for a killed process, discarding unread data and waking its reader."""
        self._arrived.clear()
        self._peer_closed = True
        on_readable = self._on_readable
        self.close()
        if on_readable is not None:
            on_readable()


def connect(
    client: Credentials, daemon: Credentials, create_direction: Callable[[], Direction]
) -> tuple[LocalSocket, LocalSocket]:
    """Return a connected pair of sockets: the client's end and the daemon's end."""
    ends = LocalSocket(create_direction(), client), LocalSocket(create_direction(), daemon)
    ends[0].peer, ends[1].peer = ends[1], ends[0]
    return ends
