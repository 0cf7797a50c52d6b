"""The program's end of a simulated socket: what the client library reads, writes and watches.

Interface:   a non-blocking socket's calls to the client library; frames and bytes to the server.
See also:    unix(7) stream sockets, and a loop that looks at them.
Invariants:  each direction in order and a little late; who does not read is told so to the writer.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final

from unisono._base.ring_interface import Buffer
from unisono._base.wire.stream_protocol import split_frames
from unisono._client.aio.watched_socket import Watcher

SOCKET_BYTES: Final = 212_992
"""What a socket takes before writes are refused: net.core.wmem_default of Linux."""


class Direction:
    """One direction: what enters leaves in order, after a delay."""

    __slots__ = ("_at", "_draw_arrival_ns", "_free_at")

    def __init__(self, at: Callable[..., None], draw_arrival_ns: Callable[[], int]) -> None:
        self._at = at
        self._draw_arrival_ns = draw_arrival_ns
        self._free_at = 0

    def pass_on(self, call: Callable[..., None], *arguments: Any) -> None:
        """Let `call(*arguments)` happen at the other end."""
        self._free_at = max(self._free_at, self._draw_arrival_ns())
        self._at(self._free_at, call, *arguments)


class Watched:
    """One end of a stream, as a loop can watch it."""

    def __init__(self, turns: Direction) -> None:
        """`turns`: a loop looks in a later turn, in order with what passes there."""
        self.is_closed = False
        """This end is closed, by itself or because the process was killed."""
        self._turns = turns
        self._arrived: deque[memoryview] = deque()
        self._is_ended = False
        """The other end is closed, and all that it wrote has arrived."""
        self._unread_bytes = 0
        """Sent, and the other end has not read it."""
        self._on_readable: Watcher = None
        self._on_room: Watcher = None

    def watch_input(self, call: Watcher) -> None:
        """Call it whenever something has arrived, until told otherwise."""
        self._on_readable = call
        if call is not None and (self._arrived or self._is_ended):
            self._turns.pass_on(self._look)

    def watch_room(self, call: Watcher) -> None:
        """Call it whenever there is space to write, until told otherwise."""
        self._on_room = call
        if call is not None and self._has_room():
            self._turns.pass_on(self._look)

    def was_read(self, size: int) -> None:
        """The other end has read so many bytes."""
        self._unread_bytes -= size
        if self._on_room is not None and self._has_room():
            self._turns.pass_on(self._look)

    def arrive(self, data: bytes | None) -> None:
        """From the other end; None: its end."""
        if self.is_closed:
            return
        if data is None:
            self._is_ended = True
        elif data:
            self._arrived.append(memoryview(data))
        self._look()

    def _take(self, size: int) -> memoryview:
        """What has arrived with one write, at most so much; nothing at the end."""
        if not self._arrived:
            if self._is_ended:
                return memoryview(b"")
            raise BlockingIOError
        data = self._arrived.popleft()
        if len(data) > size:
            self._arrived.appendleft(data[size:])
        return data[:size]

    def _has_room(self) -> bool:
        """Whether a loop would say so: as soon as three quarters are free, or nobody reads."""
        return self._is_ended or self._unread_bytes * 4 <= SOCKET_BYTES

    def _look(self) -> None:
        """Call who watches, as long as there is something for them."""
        while self._on_readable is not None and (self._arrived or self._is_ended):
            self._on_readable()
        if self._on_room is not None and self._has_room():
            self._on_room()


class SimulatedSocket(Watched):
    """A connected stream. `to_daemon(frame)` and `hang_up()` are called at the daemon's end."""

    def __init__(
        self,
        there: Direction,
        back: Direction,
        to_daemon: Callable[[bytes], None],
        hang_up: Callable[[], None],
    ) -> None:
        super().__init__(back)
        self.unwanted_bytes = 0
        """Bytes that the daemon has written and the program does not read."""
        self.read_bytes = 0
        """Bytes that the program has read."""
        self._there = there
        self._back = back
        self._to_daemon = to_daemon
        self._hang_up = hang_up
        self._rest = b""

    # -- what the client library calls -------------------------------------------------------------

    def recv_into(self, buffer: memoryview, /) -> int:
        """Read what has arrived with one write of the daemon; 0 at the end."""
        data = self._take(len(buffer))
        count = len(data)
        buffer[:count] = data
        self.unwanted_bytes -= count
        self.read_bytes += count
        return count

    def sendmsg(self, pieces: Sequence[Buffer], _ancillary: object, _flags: int, /) -> int:
        """Send what finds space; frames leave as soon as they are whole."""
        if self._is_ended:
            raise BrokenPipeError("the daemon has closed the connection")
        space = SOCKET_BYTES - self._unread_bytes
        if space <= 0:
            raise BlockingIOError
        data = b"".join(pieces)[:space]
        stream = self._rest + data
        frames, used = split_frames(memoryview(stream))
        # The daemon reads the beginning of a frame at once: it takes no space.
        self._rest = stream[used:]
        for frame in frames:
            self._unread_bytes += len(frame)
            self._there.pass_on(self._to_daemon, bytes(frame))
        return len(data)

    def close(self) -> None:
        """End the connection; what was written still arrives."""
        self._on_readable = self._on_room = None
        if not self.is_closed:
            self.is_closed = True
            self.unwanted_bytes = 0
            self._there.pass_on(self._hang_up)

    def disown(self) -> None:
        """A fork of the program that simulates: there is nothing to give up."""

    # -- for the process ---------------------------------------------------------------------------

    def kill(self) -> None:
        """The process is dead: to the daemon as by `close`, on this side the end at once."""
        if not self.is_closed:
            self.is_closed = self._is_ended = True
            self._arrived.clear()
            self.unwanted_bytes = 0
            self._there.pass_on(self._hang_up)
            self._look()

    # -- from the daemon ---------------------------------------------------------------------------

    def send(self, data: bytes) -> None:
        """The daemon writes."""
        if not self.is_closed:
            self.unwanted_bytes += len(data)
            self._back.pass_on(self.arrive, data)

    def end(self) -> None:
        """The daemon closes, or is gone: what it wrote before still arrives."""
        self._back.pass_on(self.arrive, None)
