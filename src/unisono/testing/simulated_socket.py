"""The client's end of a simulated connection to the daemon.

It behaves like a non-blocking unix(7) stream socket under an event loop: data arrives in order
after a short delay, and a reader that falls behind exerts backpressure on the writer.
"""

from collections import deque
from collections.abc import Callable, Sequence
from contextvars import copy_context
from typing import Any, Final

from unisono._base.ids import Buffer
from unisono._os.socket_driver import Watcher
from unisono.engine.wire.stream_protocol import split_frames

SOCKET_BYTES: Final = 212_992
"""The socket's buffer size, equal to Linux's default net.core.wmem_default."""


class Direction:
    """One direction of a connection: a FIFO channel with a random delay."""

    __slots__ = ("_at", "_draw_arrival_ns", "_free_at")

    def __init__(self, at: Callable[..., None], draw_arrival_ns: Callable[[], int]) -> None:
        self._at = at
        self._draw_arrival_ns = draw_arrival_ns
        self._free_at = 0

    def schedule(self, call: Callable[..., None], *arguments: Any) -> None:
        """Schedule `call(*arguments)` to run at the other end, after all earlier calls."""
        self._free_at = max(self._free_at, self._draw_arrival_ns())
        self._at(self._free_at, call, *arguments)


def _in_current_context(call: Watcher) -> Watcher:
    """Bind a callback to its process and that process's clock, as `loop.add_reader` would."""
    if call is None:
        return None
    context = copy_context()
    return lambda: context.copy().run(call)  # a copy, because callbacks can nest


class WatchableSocket:
    """One end of a simulated stream, which the virtual loop can watch for readiness."""

    def __init__(self, events: Direction) -> None:
        """Create the socket. Readiness callbacks are queued on `events`, in order with its data."""
        self.is_closed = False
        """Whether this end has been closed, explicitly or because its process was killed."""
        self._events = events
        self._arrived: deque[memoryview] = deque()
        self._peer_closed = False
        """Whether the peer has closed its end and all of its data has arrived."""
        self._unread_bytes = 0
        """The number of bytes sent that the peer has not read."""
        self._on_readable: Watcher = None
        self._on_writable: Watcher = None

    def watch_readable(self, call: Watcher) -> None:
        """Set the callback to run while the socket is readable, or remove it if None."""
        self._on_readable = _in_current_context(call)
        self._schedule_reader()

    def _schedule_reader(self) -> None:
        if self._on_readable is not None and (self._arrived or self._peer_closed):
            self._events.schedule(self._notify)

    def watch_writable(self, call: Watcher) -> None:
        """Set the callback to run when the socket is writable, or remove it if None."""
        self._on_writable = _in_current_context(call)
        if call is not None and self._is_writable():
            self._events.schedule(self._notify)

    def release_space(self, size: int) -> None:
        """Free buffer space after the peer has read `size` bytes."""
        self._unread_bytes -= size
        if self._on_writable is not None and self._is_writable():
            self._events.schedule(self._notify)

    def arrive(self, data: bytes | None) -> None:
        """Receive data from the peer. None signals end of stream."""
        if self.is_closed:
            return
        if data is None:
            self._peer_closed = True
        elif data:
            self._arrived.append(memoryview(data))
        self._notify()

    def _take(self, size: int) -> memoryview:
        """Return up to `size` bytes of the peer's next write, or an empty view at end of stream."""
        if not self._arrived:
            if self._peer_closed:
                return memoryview(b"")
            raise BlockingIOError
        data = self._arrived.popleft()
        if len(data) > size:
            self._arrived.appendleft(data[size:])
        return data[:size]

    def _is_writable(self) -> bool:
        """Return True if three quarters of the buffer are free or the peer has closed."""
        return self._peer_closed or self._unread_bytes * 4 <= SOCKET_BYTES

    def _notify(self) -> None:
        """Run the readiness callbacks that are due."""
        while self._on_readable is not None and (self._arrived or self._peer_closed):
            unread = next(iter(self._arrived), None)
            self._on_readable()
            # A reader may leave the socket alone until a later iteration of the loop, which would
            # never come if it were called again at once.
            if unread is next(iter(self._arrived), None):
                self._schedule_reader()
                break
        if self._on_writable is not None and self._is_writable():
            self._on_writable()


class SimulatedSocket(WatchableSocket):
    """A client's socket. `to_daemon(frame)` and `hang_up()` are called at the daemon's end."""

    def __init__(
        self,
        outbound: Direction,
        inbound: Direction,
        to_daemon: Callable[[bytes], None],
        hang_up: Callable[[], None],
    ) -> None:
        super().__init__(inbound)
        self.pending_read_bytes = 0
        """The number of bytes that the daemon has written and the client has not read."""
        self.read_bytes = 0
        """The number of bytes that the client has read."""
        self._outbound = outbound
        self._inbound = inbound
        self._to_daemon = to_daemon
        self._hang_up = hang_up
        self._partial_frame = b""

    # -- socket interface --------------------------------------------------------------------------

    def recv_into(self, buffer: memoryview, /) -> int:
        """Read from the daemon's next write into `buffer`. Return the byte count, or 0 at EOF."""
        data = self._take(len(buffer))
        count = len(data)
        buffer[:count] = data
        self.pending_read_bytes -= count
        self.read_bytes += count
        return count

    def sendmsg(self, pieces: Sequence[Buffer], _ancillary: object, _flags: int, /) -> int:
        """Send as much as fits in the buffer. Each frame is forwarded once it is complete."""
        if self._peer_closed:
            raise BrokenPipeError("the daemon has closed the connection")
        space = SOCKET_BYTES - self._unread_bytes
        if space <= 0:
            raise BlockingIOError
        data = b"".join(pieces)[:space]
        stream = self._partial_frame + data
        frames, used = split_frames(memoryview(stream))
        # The daemon reads a partial frame immediately, so it occupies no buffer space.
        self._partial_frame = stream[used:]
        for frame in frames:
            self._unread_bytes += len(frame)
            self._outbound.schedule(self._to_daemon, bytes(frame))
        return len(data)

    def close(self) -> None:
        """Close the socket. Data that was already sent still reaches the daemon."""
        self._on_readable = self._on_writable = None
        if not self.is_closed:
            self.is_closed = True
            self.pending_read_bytes = 0
            self._outbound.schedule(self._hang_up)

    def disown(self) -> None:
        """Do nothing: a forked child has no real descriptor to release."""

    # -- for the process ---------------------------------------------------------------------------

    def kill(self) -> None:
        """Close the socket for a killed process, whose reader sees end of stream immediately."""
        if not self.is_closed:
            self.is_closed = self._peer_closed = True
            self._arrived.clear()
            self.pending_read_bytes = 0
            self._outbound.schedule(self._hang_up)
            self._notify()

    # -- from the daemon ---------------------------------------------------------------------------

    def send(self, data: bytes) -> None:
        """Send data from the daemon to the client."""
        if not self.is_closed:
            self.pending_read_bytes += len(data)
            self._inbound.schedule(self.arrive, data)

    def end(self) -> None:
        """Close the daemon's end. Data that it already sent still reaches the client."""
        self._inbound.schedule(self.arrive, None)
