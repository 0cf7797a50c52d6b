"""The stream protocol without a socket, for clients in the member's own process.

`InProcessServer.connect` returns an object that implements the client's `Socket` protocol. If the
member is ready, a frame is served before `sendmsg` returns and any response is delivered
immediately. Back-pressure works in both directions as it does on a socket. The handler learns of a
client the first time that its requests may be read.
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
    ClientDisconnected,
    ClientRequest,
    Credentials,
    Service,
)
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Buffer, Log
from unisono._base.wire.framing import FrameDecoder
from unisono._engine.ipc.clients import Clients
from unisono._engine.ipc.connection import Connection
from unisono._engine.ipc.handler import Handler
from unisono._engine.limits import IN_PROCESS_BYTES_MAX

Watcher: TypeAlias = Callable[[], object] | None
_LOW_WATER_BYTES: Final = IN_PROCESS_BYTES_MAX // 4
"""Unread input at or below which a blocked writer is woken."""


class ClientEnd:
    """The client's end of an in-process connection, which behaves like a non-blocking socket."""

    __slots__ = ("_connection",)

    def __init__(self, connection: InProcessConnection) -> None:
        self._connection = connection

    def recv_into(self, buffer: memoryview, /) -> int:
        """Read available bytes and return their count, or 0 at EOF. May raise BlockingIOError."""
        return self._connection.read_into(buffer)

    def sendmsg(self, pieces: Sequence[Buffer], _ancillary: object, _flags: int, /) -> int:
        """Send all of `pieces` and return their total length.

        Raises:
            BlockingIOError: If the member has too much unread input. Nothing is sent.
            BrokenPipeError: If the member has closed the connection.
        """
        return self._connection.write(b"".join(pieces))

    def watch_readable(self, callback: Watcher) -> None:
        """Set the callback to run whenever the connection is readable. None removes it."""
        self._connection.watch_readable(callback)

    def watch_writable(self, callback: Watcher) -> None:
        """Set the callback to run whenever the connection is writable. None removes it."""
        self._connection.watch_writable(callback)

    def close(self) -> None:
        """Close the connection. Requests that were already sent are still served."""
        self._connection.hang_up()

    def disown(self) -> None:
        """Do nothing: after a fork, the member belongs to the parent and no descriptor is open."""


class InProcessConnection(Connection):
    """The member's end of an in-process connection."""

    __slots__ = (
        "_decoder", "_has_hung_up", "_is_announced", "_on_readable", "_on_writable", "_output",
        "_unread_bytes",
    )  # fmt: skip

    def __init__(self, owner: InProcessServer, client: ClientId, credentials: Credentials) -> None:
        super().__init__(owner, client, credentials)
        self._decoder = FrameDecoder()
        self._output: deque[Buffer] = deque()
        self._unread_bytes = 0
        """Bytes sent by the client that the member has not yet consumed."""
        self._has_hung_up = False
        self._is_announced = False
        """Whether `ClientConnected` has been submitted for this client."""
        self._on_readable: Watcher = None
        self._on_writable: Watcher = None

    # -- client side -------------------------------------------------------------------------------

    def write(self, data: bytes) -> int:
        """Accept bytes from the client, serve any complete frames, and return the length."""
        if not self.alive:
            raise BrokenPipeError("the embedded member has closed this connection")
        if self._unread_bytes >= IN_PROCESS_BYTES_MAX:
            raise BlockingIOError
        frame = (
            self._decoder.single_frame(data) if self._is_announced and self.may_serve() else None
        )
        if frame is None:
            self._decoder.feed(data)
            self._unread_bytes += len(data)
            self._serve()
        else:
            self.owner.handler.submit(ClientRequest(self.client, frame))
            self.owner.end_batch()
        return len(data)

    def read_into(self, buffer: memoryview) -> int:
        """Copy as much queued output into `buffer` as fits, and return the byte count."""
        output, offset, capacity = self._output, 0, len(buffer)
        while output and offset < capacity:
            piece = output[0]
            count = min(len(piece), capacity - offset)
            if count == len(piece):
                buffer[offset : offset + count] = piece
                output.popleft()
            else:
                rest = memoryview(piece)
                buffer[offset:capacity] = rest[:count]
                output[0] = rest[count:]
            offset += count
        self.output_bytes -= offset
        self.taken_bytes += offset
        if not offset and self.alive:
            raise BlockingIOError
        return offset

    def watch_readable(self, callback: Watcher) -> None:
        """Set the read callback. Output already queued is signalled in a later iteration."""
        self._on_readable = callback
        if callback is not None and (self._output or not self.alive):
            self.owner.loop.call_soon(self.flush_or_drop if self.alive else self._notify_readable)

    def watch_writable(self, callback: Watcher) -> None:
        """Set the write callback. It never runs before this call has returned."""
        self._on_writable = callback
        if callback is not None:
            self.owner.loop.call_soon(self._notify_writable)

    def hang_up(self) -> None:
        """Close the client's end and serve the remaining requests."""
        if self.owner.loop.is_closed():  # the member stopped together with the loop
            return
        self._on_readable = self._on_writable = None
        self._has_hung_up = True
        self.release_hold_permanently()
        self._serve()

    # -- member side -------------------------------------------------------------------------------

    def start(self) -> None:
        """Resume serving requests, starting with those already buffered."""
        self.owner.loop.call_soon(self._serve)

    def stop(self) -> None:
        """Do nothing: input is buffered for as long as `may_serve` returns False."""

    def reply(self, message: Buffer) -> None:
        self._output.append(message)
        self.count_output(len(message))
        self.flush_or_drop()

    def notify(self, pieces: Sequence[Buffer]) -> None:
        length = sum(map(len, pieces))
        self._output.extend(self.copy_if_backlogged(pieces, length))
        self.count_output(length)

    def flush(self) -> None:
        """Deliver output for as long as the client keeps reading, then update `is_behind`."""
        self._notify_readable()
        if bool(self._output) is self.is_behind:
            return
        if self.is_behind:
            self.is_behind = False
        else:
            self.mark_behind()

    def close(self) -> None:
        """Let the client read the remaining output, followed by EOF."""
        self.owner.loop.call_soon(self._notify_readable)
        self.owner.loop.call_soon(self._notify_writable)

    # -- internals ---------------------------------------------------------------------------------

    def _notify_readable(self) -> None:
        """Run the read callback while it makes progress, and once more to signal EOF if closed."""
        remaining = -1
        while self._on_readable is not None and self._output and self.output_bytes != remaining:
            remaining = self.output_bytes
            self._on_readable()
        if self._on_readable is not None and not self.alive:
            self._on_readable()

    def _serve(self) -> None:
        """Submit buffered frames until none is complete or the client may no longer be served."""
        submit, served = self.owner.handler.submit, False
        if not self._is_announced and self.may_serve():
            self._is_announced = True
            submit(ClientConnected(self.client, self.owner.service, self.credentials))
        try:
            while self.may_serve() and (frame := self._decoder.next()) is not None:
                self._unread_bytes -= len(frame)
                served = True
                submit(ClientRequest(self.client, frame))
        except WireError as reason:
            self.fail(LogEvent.CLIENT_MALFORMED, str(reason))
        if served:
            self.owner.end_batch()
            if self._on_writable is not None:
                self.owner.loop.call_soon(self._notify_writable)
        if self._has_hung_up and (self.may_serve() or not self._unread_bytes):
            self.fail(LogEvent.CLIENT_GONE, "client closed the connection")

    def _notify_writable(self) -> None:
        if self._on_writable is not None and (
            self._unread_bytes <= _LOW_WATER_BYTES or not self.alive
        ):
            self._on_writable()


class InProcessServer:
    """A server for any number of clients in the same process. It requires a running loop."""

    service = Service.STREAM

    def __init__(
        self, handler: Handler, clients: Clients, *, log_events: Callable[[Log], None]
    ) -> None:
        self.handler = handler
        self.clients = clients
        self.loop = asyncio.get_running_loop()
        self.paused = False
        self._log_events = log_events
        self._connections: dict[Connection, None] = {}

    @property
    def connections(self) -> Collection[Connection]:
        """The open connections of this server."""
        return self._connections.keys()

    def connect(self) -> ClientEnd:
        """Open a connection and return the client's end."""
        credentials = Credentials(Pid(os.getpid()), os.geteuid(), os.getegid())
        connection = InProcessConnection(self, self.clients.next_client_id(), credentials)
        self._connections[connection] = None
        self.clients.connections[connection.client] = connection
        return ClientEnd(connection)

    def pause(self) -> None:
        """Stop serving requests until `resume` is called."""
        self.paused = True

    def resume(self) -> None:
        """Resume serving requests."""
        if self.paused:
            self.paused = False
            for connection in self._connections:
                connection.start()

    def close(self) -> None:
        """Close all connections."""
        for connection in list(self._connections):
            self._close_connection(connection)

    # -- called by connections ---------------------------------------------------------------------

    def drop(self, connection: Connection, event: LogEvent, reason: str) -> None:
        """Close a connection and submit `ClientDisconnected` in a later loop iteration."""
        if connection.alive:
            self._close_connection(connection)
            self.on_log(event, connection, reason)
            self.loop.call_soon(self.handler.submit, ClientDisconnected(connection.client))

    def retry(self, connection: Connection) -> None:
        """Fail: in-process connections never need a retry."""
        raise AssertionError(connection)

    def end_batch(self) -> None:
        """Flush new events and tell the handler that the batch of requests is complete."""
        self.clients.flush()
        self.handler.end_batch()

    def on_log(self, event: LogEvent, connection: Connection, reason: str) -> None:
        """Emit a log event about a client."""
        self._log_events(Log(event, connection.client, self.service, reason))

    def _close_connection(self, connection: Connection) -> None:
        connection.alive = False
        del self._connections[connection], self.clients.connections[connection.client]
        connection.close()
