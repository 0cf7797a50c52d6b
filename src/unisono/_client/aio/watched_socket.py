"""Sockets as a connection uses them, and the kernel's under the running loop.

See:         `unisono.testing.simulated_socket`, where daemons are simulated, and
             `unisono._engine.ipc.in_process`, where the other end is in this process, are the others.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Protocol, TypeAlias

from unisono._base.ring_interface import Buffer

Watcher: TypeAlias = Callable[[], object] | None


class _SocketIo(Protocol):
    def recv_into(self, buffer: memoryview, /) -> int:
        """Read into `buffer` like `socket.recv_into` on a non-blocking socket."""
        ...

    def sendmsg(
        self, pieces: Sequence[Buffer], ancillary: Sequence[tuple[int, int, Buffer]], flags: int, /
    ) -> int:
        """Send `pieces` like `socket.sendmsg` on a non-blocking socket."""
        ...


class RawSocket(_SocketIo, Protocol):
    """A non-blocking socket that can be registered with the running event loop."""

    def fileno(self) -> int:
        """Return the file descriptor."""
        ...

    def close(self) -> None:
        """Close the socket."""
        ...


class Socket(_SocketIo, Protocol):
    """A non-blocking stream that reports its readiness through callbacks."""

    def watch_input(self, call: Watcher) -> None:
        """Call it whenever there is something to read, until told otherwise."""
        ...

    def watch_room(self, call: Watcher) -> None:
        """Call it whenever there is space to write, until told otherwise."""
        ...

    def close(self) -> None:
        """Close it; it is not watched any more."""
        ...

    def disown(self) -> None:
        """This process was forked: give up its copy; the other end hears nothing."""
        ...


class WatchedSocket:
    """A non-blocking socket of the kernel, watched by the loop that runs when this is made."""

    __slots__ = ("_loop", "_socket", "recv_into", "sendmsg")

    def __init__(self, stream: RawSocket) -> None:
        self._loop = asyncio.get_running_loop()
        self._socket = stream
        self.recv_into = stream.recv_into
        self.sendmsg = stream.sendmsg

    def watch_input(self, call: Watcher) -> None:
        """See Socket."""
        if call is None:
            self._loop.remove_reader(self._socket)
        else:
            self._loop.add_reader(self._socket, call)

    def watch_room(self, call: Watcher) -> None:
        """See Socket."""
        if call is None:
            self._loop.remove_writer(self._socket)
        else:
            self._loop.add_writer(self._socket, call)

    def close(self) -> None:
        """See Socket."""
        self.watch_input(None)
        self.watch_room(None)
        self._socket.close()

    def disown(self) -> None:
        """See Socket. What the loop watches is the parent's, too."""
        self._socket.close()
