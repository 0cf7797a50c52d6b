"""The asyncio driver, which connects any sans-I/O core to a non-blocking stream socket.

Whatever the daemon wrote before it closed the connection is delivered to the core, even if a failed
write detects the loss first.

The driver uses its socket through the `Socket` protocol. `WatchedSocket` implements that for real
sockets, and `unisono.testing.ipc_server` for simulated daemons.
"""

from __future__ import annotations

import asyncio
import weakref
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Generic, Protocol, TypeAlias, TypeVar

from unisono._base.errors import WireError
from unisono._base.ids import Buffer
from unisono._os import forks
from unisono._os.leaks import call, close_leaked
from unisono._os.portable import SEND_FLAGS
from unisono._os.socket_core import SocketCore
from unisono._os.waiters import Waiters

_Core = TypeVar("_Core", bound=SocketCore)
Watcher: TypeAlias = Callable[[], object] | None


class SocketDriver(ABC, Generic[_Core]):
    """Reads and writes a socket on behalf of a core. Subclasses add the protocol's flow control."""

    __slots__ = (
        "__weakref__",
        "_is_open",
        "_is_write_blocked",
        "_process",
        "_read_callback",
        "_socket",
        "_waiters",
        "core",
    )

    def __init__(self, stream: Socket, core: _Core) -> None:
        self._is_open = False  # for __del__, in case no event loop is running
        self._process = forks.current()
        self.core = core
        self._waiters = Waiters()
        self._socket = stream
        self._is_open = True
        self._is_write_blocked = False
        self._read_callback = partial(call, weakref.ref(self), type(self)._on_readable)
        stream.watch_readable(self._read_callback)
        forks.watch(self)

    def __del__(self) -> None:
        if self._is_open and self._process.is_ancestor():
            self.disown()  # the collector may have removed it from the watch list
        elif self._is_open:
            close_leaked(self._describe_leak(), self._waiters.loop, (), self._socket.close)

    def disown(self) -> None:
        """Release the socket in a forked child without touching the parent's event loop."""
        self.core.disown()
        self._is_open = False
        self._socket.disown()

    @abstractmethod
    def _describe_leak(self) -> str:
        """Return the warning to issue if the connection is garbage-collected while open."""

    @abstractmethod
    def _on_readable(self) -> None:
        """Handle incoming data by calling `_receive`."""

    @abstractmethod
    def _on_writable(self) -> None:
        """Continue a blocked write by calling `_write`."""

    @abstractmethod
    def _end(self, reason: str) -> None:
        """Report the end of the connection to the core, and call `_close_socket`."""

    def _close_socket(self) -> None:
        forks.check()
        if self._is_open:
            self._is_open = False
            self._socket.close()
        self._waiters.wake()

    def _write(self) -> None:
        """Send as much output as the socket accepts, and arrange for the rest to follow."""
        forks.check()
        core = self.core
        try:
            while core.unsent_bytes and self._is_open:
                core.sent(self._socket.sendmsg(core.output(), (), SEND_FLAGS))
        except BlockingIOError:
            self._set_write_blocked(True)
        except OSError as error:
            while self._is_open and self._receive():
                pass
            self._end(str(error))
        else:
            if self._is_write_blocked:
                self._set_write_blocked(False)

    def _set_write_blocked(self, is_blocked: bool) -> None:
        if self._is_open and is_blocked is not self._is_write_blocked:
            self._is_write_blocked = is_blocked
            self._socket.watch_writable(self._on_writable if is_blocked else None)

    def _receive(self) -> bool:
        """Read once. Return False if no data was available or the connection has ended."""
        forks.check()
        try:
            count = self._socket.recv_into(self.core.space())
            if not count:
                self._end("the daemon closed the connection")
            elif self.core.received(count):
                self._waiters.wake()
        except BlockingIOError:
            return False
        except OSError as error:
            self._end(str(error))
        except WireError as error:
            self._end(f"the daemon violated the protocol: {error}")
        return self._is_open


class _SocketIo(Protocol):
    def recv_into(self, buffer: memoryview, /) -> int:
        """Read into `buffer` like `socket.recv_into` on a non-blocking socket."""
        ...

    def sendmsg(
        self, pieces: Sequence[Buffer], ancillary: Sequence[tuple[int, int, Buffer]], flags: int, /
    ) -> int:
        """Send `pieces` like `socket.sendmsg` on a non-blocking socket."""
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


class RawSocket(_SocketIo, Protocol):
    """A non-blocking socket that can be registered with the running event loop."""

    def fileno(self) -> int:
        """Return the file descriptor."""
        ...

    def close(self) -> None:
        """Close the socket."""
        ...


class WatchedSocket:
    """A `Socket` that registers a non-blocking socket with the running event loop."""

    __slots__ = ("_is_writing", "_loop", "_socket", "recv_into", "sendmsg")

    def __init__(self, stream: RawSocket) -> None:
        self._loop = asyncio.get_running_loop()
        self._socket = stream
        self._is_writing = False
        self.recv_into = stream.recv_into
        self.sendmsg: Any = getattr(stream, "sendmsg", None)  # Windows can only watch and receive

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
