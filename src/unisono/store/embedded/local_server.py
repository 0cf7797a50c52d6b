"""The clients of an embedded member, all of which are in its own process.

Those on the member's event loop, including its replicas, call it directly. Those in other threads
have to block on something, so each gets a socket pair and is served like a daemon's client.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Callable, Sequence

from unisono._base.control import Credentials
from unisono._base.ids import Buffer, Pid
from unisono._base.limits import CLIENT_UNSENT_BYTES_MAX
from unisono._base.log_events import Log, LogEvent
from unisono._os.waiters import Waiters
from unisono.engine.client.aio.direct import DirectConnection, DirectCore
from unisono.engine.client.core import CLIENT_INBOX_BYTES_MAX
from unisono.engine.ipc.connection import Connection, Handler
from unisono.engine.ipc.server import Clients
from unisono.engine.ipc.stream import StreamConnection, StreamHandshake
from unisono.engine.ipc_interface import (
    ClientConnected,
    ClientDisconnected,
    DirectEvent,
    DirectRequest,
    Service,
)
from unisono.engine.wire.stream_protocol import ToClient


class _DirectClient(Connection):
    """A `MemberEnd`. Flow control counts the inbox's excess over its limit as unread output."""

    __slots__ = ("core", "waiters")

    def __init__(self, owner: LocalServer) -> None:
        super().__init__(owner, owner.clients.next_client_id(), owner.credentials)
        self.core = DirectCore()
        self.waiters = Waiters()

    def serve(self) -> None:
        core, owner = self.core, self.owner
        if core.requests and self.may_serve():
            if core.unsent_bytes >= CLIENT_UNSENT_BYTES_MAX:
                self.waiters.wake()
            while core.requests and self.may_serve():
                owner.handler.submit(DirectRequest(self.client, core.take_request()))
            owner.end_batch()
        if self._has_hung_up and not core.requests:
            self.fail(LogEvent.CLIENT_GONE, "client closed the connection")

    def deliver(self, record: ToClient) -> None:
        self.core.receive(record)
        self.waiters.wake()
        growth = self.core.inbox_bytes - CLIENT_INBOX_BYTES_MAX - self.output_bytes
        if growth > 0:
            if not self.is_behind:
                self.mark_behind()
            self.count_output(growth)

    def on_read(self) -> None:
        if self.is_behind:
            excess = max(0, self.core.inbox_bytes - CLIENT_INBOX_BYTES_MAX)
            self.taken_bytes += self.output_bytes - excess
            self.output_bytes, self.is_behind = excess, excess > 0

    def hang_up(self) -> None:
        if not self.owner.loop.is_closed():  # otherwise the member stopped together with the loop
            self.waiters.wake()
            self.release_hold_permanently()
            self.serve()

    def start(self) -> None:
        self.owner.loop.call_soon(self.serve)

    def stop(self) -> None:
        """Do nothing: requests stay in the core while `may_serve` returns False."""

    def flush(self) -> None:
        """Do nothing: `deliver` keeps nothing back."""

    def reply(self, message: Buffer) -> None:
        self.notify((message,))

    def notify(self, pieces: Sequence[Buffer]) -> None:
        raise AssertionError(f"a direct client takes no frames, got {pieces}")

    def close(self) -> None:
        self.core.fail("the embedded member closed the connection")
        self.waiters.wake()


class LocalServer:
    """The owner of an embedded member's connections. It requires a running loop."""

    service = Service.STREAM

    def __init__(
        self, handler: Handler, clients: Clients, *, log_events: Callable[[Log], None]
    ) -> None:
        self.handler = handler
        self.clients = clients
        self.credentials = Credentials(Pid(os.getpid()), os.geteuid(), os.getegid())
        self.loop = asyncio.get_running_loop()
        self.paused = False
        self._log_events = log_events

    def connect(self) -> DirectConnection:
        """Open a connection for a client on this event loop."""
        client = _DirectClient(self)
        self._register(client)
        return DirectConnection(client)

    def open_socket(self) -> socket.socket:
        """Open a connection for a client in another thread."""
        ours, theirs = socket.socketpair()
        for end in (ours, theirs):
            end.setblocking(False)  # gevent's sockets ignore SOCK_NONBLOCK
        peer, client = StreamHandshake(ours, self.credentials), self.clients.next_client_id()
        self._register(StreamConnection(self, peer, client, self.credentials, None))
        return theirs

    def _register(self, connection: Connection) -> None:
        self.clients.connections[connection.client] = connection
        self.handler.submit(ClientConnected(connection.client, self.service, self.credentials))
        if connection.may_serve():
            connection.start()

    def deliver(self, effect: DirectEvent) -> None:
        """Pass a record to a direct client, unless it has disconnected."""
        client = self.clients.connections.get(effect.client)
        if type(client) is _DirectClient:
            client.deliver(effect.event)

    def pause(self) -> None:
        """Stop serving requests until `resume` is called."""
        self.paused = True
        for connection in self.clients.connections.values():
            connection.stop()

    def resume(self) -> None:
        """Resume serving the clients that are not held."""
        self.paused = False
        for connection in self.clients.connections.values():
            if not connection.is_held:
                connection.start()

    def close(self) -> None:
        """Close all connections."""
        for connection in list(self.clients.connections.values()):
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
        del self.clients.connections[connection.client]
        connection.close()
