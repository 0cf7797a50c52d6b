"""Sockets as a connection uses them, and the kernel's under the running loop.

See:         `unisono.testing.simulated_socket`, where daemons are simulated, and
             `unisono._engine.ipc.in_process`, where the other end is in this process, are the others.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Sequence
from typing import Protocol, TypeAlias

from unisono._base.ring_interface import Buffer

Watcher: TypeAlias = Callable[[], object] | None


class Socket(Protocol):
    """What a connection does with its stream, which never blocks."""

    def recv_into(self, buffer: memoryview, /) -> int:
        """Read what is there; 0 at the end; BlockingIOError, OSError."""
        ...

    def sendmsg(
        self, pieces: Sequence[Buffer], ancillary: Sequence[tuple[int, int, Buffer]], flags: int, /
    ) -> int:
        """Send what finds space; BlockingIOError, OSError."""
        ...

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

    def __init__(self, stream: socket.socket) -> None:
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
