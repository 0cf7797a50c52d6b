"""Clients in the member's own process: frames of the stream protocol, without a socket between.

Interface:   `InProcessServer.connect` gives the client's end (`unisono._client.aio.watched_socket.Socket`).
Corosync:    none.
Invariants:  a frame that finds the member ready is served before `sendmsg` returns, and what comes
             of it is read at once; a client that does not read, or that must not be read, makes the
             other side wait exactly as a full socket does. The handler hears of a client when it
             may be read for the first time.
"""

from __future__ import annotations

import asyncio
import os
from collections import deque
from collections.abc import Callable, Collection, Sequence
from typing import Final, TypeAlias

from unisono._base.errors import WireError
from unisono._base.ids import ClientId, Pid
from unisono._base.ipc_interface import (
    ClientConnected,
    ClientGone,
    ClientRequest,
    Credentials,
    Service,
)
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Buffer, Log
from unisono._engine.ipc.clients import Clients
from unisono._engine.ipc.connection import Connection
from unisono._engine.ipc.handler import Handler
from unisono._engine.ipc.stream import FrameDecoder
from unisono._engine.limits import IN_PROCESS_BYTES_MAX

Watcher: TypeAlias = Callable[[], object] | None
_ROOM_BYTES: Final = IN_PROCESS_BYTES_MAX // 4
"""Who waits for space is told when no more than this is unread."""


class ClientEnd:
    """What the client has of its connection: the calls of a socket that never blocks."""

    __slots__ = ("_connection",)

    def __init__(self, connection: InProcessConnection) -> None:
        self._connection = connection

    def recv_into(self, buffer: memoryview, /) -> int:
        """Read what is there; 0 at the end; BlockingIOError."""
        return self._connection.read_into(buffer)

    def sendmsg(self, pieces: Sequence[Buffer], _ancillary: object, _flags: int, /) -> int:
        """Send all, or nothing while too much is unread; BlockingIOError, BrokenPipeError."""
        return self._connection.take(b"".join(pieces))

    def watch_input(self, call: Watcher) -> None:
        """Call it whenever there is something to read, until told otherwise."""
        self._connection.watch_input(call)

    def watch_room(self, call: Watcher) -> None:
        """Call it whenever there is space to write, until told otherwise."""
        self._connection.watch_room(call)

    def close(self) -> None:
        """End the connection; what was sent is still served."""
        self._connection.hang_up()

    def disown(self) -> None:
        """This process was forked: the member that it was connected to is its parent's."""


class InProcessConnection(Connection):
    """The member's side of one client."""

    __slots__ = (
        "_decoder", "_has_hung_up", "_is_known", "_on_input", "_on_room", "_output",
        "_unread_bytes",
    )  # fmt: skip

    def __init__(self, owner: InProcessServer, client: ClientId, credentials: Credentials) -> None:
        super().__init__(owner, client, credentials)
        self._decoder = FrameDecoder()
        self._output: deque[Buffer] = deque()
        self._unread_bytes = 0
        """What the client has sent and the member has not taken."""
        self._has_hung_up = False
        self._is_known = False
        """Whether the handler has heard of this client."""
        self._on_input: Watcher = None
        self._on_room: Watcher = None

    # -- for the client ----------------------------------------------------------------------------

    def take(self, data: bytes) -> int:
        """Frames, whole or in part."""
        if not self.alive:
            raise BrokenPipeError("the member has ended this connection")
        if self._unread_bytes >= IN_PROCESS_BYTES_MAX:
            raise BlockingIOError
        frame = self._decoder.whole(data) if self._is_known and self.may_serve() else None
        if frame is None:
            self._decoder.feed(data)
            self._unread_bytes += len(data)
            self._serve()
        else:
            self.owner.handler.submit(ClientRequest(self.client, frame))
            self.owner.end_turn()
        return len(data)

    def read_into(self, buffer: memoryview) -> int:
        """As many of the bytes that wait as there is space for."""
        output, at, space = self._output, 0, len(buffer)
        while output and at < space:
            piece = output[0]
            count = min(len(piece), space - at)
            if count == len(piece):
                buffer[at : at + count] = piece
                output.popleft()
            else:
                rest = memoryview(piece)
                buffer[at:space] = rest[:count]
                output[0] = rest[count:]
            at += count
        self.output_bytes -= at
        self.taken_bytes += at
        if not at and self.alive:
            raise BlockingIOError
        return at

    def watch_input(self, call: Watcher) -> None:
        """Tell of what is there in a later turn, as a loop does; of what comes, at once."""
        self._on_input = call
        if call is not None and (self._output or not self.alive):
            self.owner.loop.call_soon(self.flush_safely if self.alive else self._hand_over)

    def watch_room(self, call: Watcher) -> None:
        """Tell of space, never before the present call to the client's end has returned."""
        self._on_room = call
        if call is not None:
            self.owner.loop.call_soon(self._tell_room)

    def hang_up(self) -> None:
        """The client does not want it any more."""
        if self.owner.loop.is_closed():  # the member has ended with it
            return
        self._on_input = self._on_room = None
        self._has_hung_up = True
        self.let_end()
        self._serve()

    # -- for the member ----------------------------------------------------------------------------

    def start(self) -> None:
        """Serve requests, first those that wait."""
        self.owner.loop.call_soon(self._serve)

    def stop(self) -> None:
        """`may_serve` says so: what comes waits."""

    def reply(self, message: Buffer) -> None:
        """A frame, after all that was queued before."""
        self._output.append(message)
        self.queued(len(message))
        self.flush_safely()

    def notify(self, pieces: Sequence[Buffer]) -> None:
        """Queue a frame, given as pieces."""
        length = sum(map(len, pieces))
        self._output.extend(self.lasting(pieces, length))
        self.queued(length)

    def flush(self) -> None:
        """Let the client read, as long as it does."""
        self._hand_over()
        if bool(self._output) is self.is_behind:
            return
        if self.is_behind:
            self.is_behind = False
        else:
            self.fall_behind()

    def close(self) -> None:
        """The client reads what waits, then the end."""
        self.owner.loop.call_soon(self._hand_over)
        self.owner.loop.call_soon(self._tell_room)

    # -- inside ------------------------------------------------------------------------------------

    def _hand_over(self) -> None:
        """Call the client while it watches and reads what is there; then of the end, if it is."""
        left = -1
        while self._on_input is not None and self._output and self.output_bytes != left:
            left = self.output_bytes
            self._on_input()
        if self._on_input is not None and not self.alive:
            self._on_input()

    def _serve(self) -> None:
        """Pass frames up until none is whole, or we are stopped, or the client is gone."""
        submit, served = self.owner.handler.submit, False
        if not self._is_known and self.may_serve():
            self._is_known = True
            submit(ClientConnected(self.client, self.owner.service, self.credentials))
        try:
            while self.may_serve() and (frame := self._decoder.next()) is not None:
                self._unread_bytes -= len(frame)
                served = True
                submit(ClientRequest(self.client, frame))
        except WireError as reason:
            self.fail(LogEvent.CLIENT_MALFORMED, str(reason))
        if served:
            self.owner.end_turn()
            if self._on_room is not None:
                self.owner.loop.call_soon(self._tell_room)
        if self._has_hung_up and (self.may_serve() or not self._unread_bytes):
            self.fail(LogEvent.CLIENT_GONE, "closed its connection")

    def _tell_room(self) -> None:
        if self._on_room is not None and (self._unread_bytes <= _ROOM_BYTES or not self.alive):
            self._on_room()


class InProcessServer:
    """The server; as many clients as the program likes."""

    service = Service.STREAM

    def __init__(
        self, handler: Handler, clients: Clients, *, log_events: Callable[[Log], None]
    ) -> None:
        """To be made inside the running loop."""
        self.handler = handler
        self.clients = clients
        self.loop = asyncio.get_running_loop()
        self.paused = False
        self._log_events = log_events
        self._connections: dict[Connection, None] = {}

    @property
    def connections(self) -> Collection[Connection]:
        """Its connected clients."""
        return self._connections.keys()

    def connect(self) -> ClientEnd:
        """A new client."""
        credentials = Credentials(Pid(os.getpid()), os.geteuid(), os.getegid())
        connection = InProcessConnection(self, self.clients.next_number(), credentials)
        self._connections[connection] = None
        self.clients.connections[connection.client] = connection
        return ClientEnd(connection)

    def pause(self) -> None:
        """Serve no more requests until `resume`."""
        self.paused = True

    def resume(self) -> None:
        """Serve them again."""
        if self.paused:
            self.paused = False
            for connection in self._connections:
                connection.start()

    def close(self) -> None:
        """End every client."""
        for connection in list(self._connections):
            self._end(connection)

    # -- what connections call ---------------------------------------------------------------------

    def drop(self, connection: Connection, event: LogEvent, reason: str) -> None:
        """End a connection and tell the handler in a later turn of the loop."""
        if connection.alive:
            self._end(connection)
            self.on_log(event, connection, reason)
            self.loop.call_soon(self.handler.submit, ClientGone(connection.client))

    def retry(self, connection: Connection) -> None:
        """No client of this kind asks for it."""
        raise AssertionError(connection)

    def end_turn(self) -> None:
        """The requests of one call have been passed up."""
        self.clients.flush()
        self.handler.submitted()

    def on_log(self, event: LogEvent, connection: Connection, reason: str) -> None:
        """Tell the recorder about a client."""
        self._log_events(Log(event, connection.client, self.service, reason))

    def _end(self, connection: Connection) -> None:
        connection.alive = False
        del self._connections[connection], self.clients.connections[connection.client]
        connection.close()
