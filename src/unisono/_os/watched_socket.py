"""The socket interface that the asyncio driver uses, and its implementation for real sockets.

Another implementation is in `unisono.testing.simulated_socket`, for simulated daemons.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Protocol, TypeAlias

from unisono._base.ids import Buffer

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

    def watch_readable(self, call: Watcher) -> None:
        """Set the callback to call whenever the socket is readable. None removes it."""
        ...

    def watch_writable(self, call: Watcher) -> None:
        """Set the callback to call whenever the socket is writable. None removes it."""
        ...

    def close(self) -> None:
        """Remove the callbacks and close the socket."""
        ...

    def disown(self) -> None:
        """Close a forked child's copy of the socket without affecting the peer."""
        ...


class WatchedSocket:
    """A `Socket` that registers a non-blocking socket with the running event loop."""

    __slots__ = ("_is_writing", "_loop", "_socket", "recv_into", "sendmsg")

    def __init__(self, stream: RawSocket) -> None:
        self._loop = asyncio.get_running_loop()
        self._socket = stream
        self._is_writing = False
        self.recv_into = stream.recv_into
        self.sendmsg = stream.sendmsg

    def watch_readable(self, call: Watcher) -> None:
        """Register or unregister the read callback."""
        if call is None:
            self._loop.remove_reader(self._socket)
        else:
            self._loop.add_reader(self._socket, call)

    def watch_writable(self, call: Watcher) -> None:
        """Register or unregister the write callback."""
        if call is not None:
            self._loop.add_writer(self._socket, call)
        elif self._is_writing:  # the selector formats an error for a socket that it does not know
            self._loop.remove_writer(self._socket)
        self._is_writing = call is not None

    def close(self) -> None:
        """Unregister the callbacks and close the socket."""
        self.watch_readable(None)
        self.watch_writable(None)
        self._socket.close()

    def disown(self) -> None:
        """Close the descriptor, but keep the loop's registrations, which the parent shares."""
        self._socket.close()
