"""Connected stream sockets of which both ends are in the test: of an AIS daemon and its programs.

Interface:   `connect` makes both ends; they have the calls of a non-blocking socket.
See also:    unix(7): each direction in order and a little late, and a limit to what nobody reads.
"""

import socket
from collections.abc import Callable, Iterable
from struct import Struct
from typing import Any, Final

from unisono._base.ipc_interface import Credentials
from unisono._base.ring_interface import Buffer
from unisono.testing.simulated_socket import SOCKET_BYTES, Direction, Watched

_UCRED: Final = Struct("=iII")
DESCRIPTOR: Final = 1 << 20
"""No descriptor: only the virtual loop can watch it."""


class LocalSocket(Watched):
    """One end."""

    def __init__(self, out: Direction, who: Credentials) -> None:
        super().__init__(out)
        self.peer: LocalSocket
        self._out = out
        self._who = _UCRED.pack(who.pid, who.uid, who.gid)

    # -- a socket's calls --------------------------------------------------------------------------

    def fileno(self) -> int:
        """Negative when it is closed."""
        return -1 if self.is_closed else DESCRIPTOR

    def setblocking(self, _flag: bool) -> None:
        """It never blocks."""

    def recv(self, size: int) -> bytes:
        """What has arrived with one write; nothing at the end."""
        data = bytes(self._take(size))
        if data:
            self.peer.was_read(len(data))
        return data

    def recvmsg(self, size: int, _ancillary: int, _flags: int = 0) -> tuple[Any, ...]:
        """The same, with the writer's credentials."""
        data = self.recv(size)
        who = (socket.SOL_SOCKET, socket.SCM_CREDENTIALS, self.peer._who)
        return data, [who] if data else [], 0, None

    def send(self, data: Buffer, _flags: int = 0) -> int:
        """Send what finds space."""
        if self._is_ended or self.is_closed:
            raise BrokenPipeError("the other end is closed")
        space = SOCKET_BYTES - self._unread_bytes
        if space <= 0:
            raise BlockingIOError
        sent = bytes(data[:space])
        self._unread_bytes += len(sent)
        self._out.pass_on(self.peer.arrive, sent)
        return len(sent)

    def sendmsg(self, pieces: Iterable[Buffer], _ancillary: Any = (), _flags: int = 0) -> int:
        """The same of several."""
        return self.send(b"".join(pieces))

    def close(self) -> None:
        """What was written still arrives."""
        self._on_readable = self._on_room = None
        if not self.is_closed:
            self.is_closed = True
            self._out.pass_on(self.peer.arrive, None)

    # -- for the process ---------------------------------------------------------------------------

    def kill(self) -> None:
        """The process is dead: it reads and writes no more."""
        self._arrived.clear()
        self._is_ended = True
        on_readable = self._on_readable
        self.close()
        if on_readable is not None:
            on_readable()


def connect(
    program: Credentials, daemon: Credentials, make_direction: Callable[[], Direction]
) -> tuple[LocalSocket, LocalSocket]:
    """The program's end and the daemon's."""
    ends = LocalSocket(make_direction(), program), LocalSocket(make_direction(), daemon)
    ends[0].peer, ends[1].peer = ends[1], ends[0]
    return ends
