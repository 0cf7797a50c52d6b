"""A listening server and its clients, whatever they speak: accepting, limits, pausing, ending.

Corosync:    libqb lib/ipcs.c; corosync exec/ipc_glue.c.
Invariants:  a peer that stops at any byte of its greeting costs one socket for five seconds;
             limits by user and in all; ClientGone comes once for each ClientConnected, in a later
             turn of the loop.
"""

import asyncio
import os
import socket
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection
from errno import EACCES, EAGAIN, EMFILE
from typing import Any, ClassVar, Final, Generic, TypeVar

from unisono._base.errors import WireError
from unisono._base.ipc_interface import ClientConnected, ClientGone, Credentials, Service
from unisono._base.limits import HANDSHAKE_SECONDS_MAX
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._engine.ipc.budget import REFUSED
from unisono._engine.ipc.clients import Clients
from unisono._engine.ipc.connection import Connection, SocketConnection
from unisono._engine.ipc.handler import Handler, ignore_log
from unisono._linux.acceptor import Acceptor
from unisono._linux.credentials import peer_credentials
from unisono._linux.qb.endpoint import Endpoint

RETRY_SECONDS: Final = (0.001, 0.002, *(0.005,) * 200, 0.05)
"""Pauses between attempts to hand over what a client has no space for. One that has taken nothing
for a second is probably stopped, and costs a tenth from then on."""
_REFUSALS: Final = {
    EACCES: "not root and not listed in uidgid",
    EAGAIN: "the membership is changing, it may try again",
    EMFILE: "this user has too many connections",
}


class Greeting(ABC):
    """A peer that has connected and not yet said who it is, or what it wants."""

    __slots__ = ("holder", "owner", "refusal", "stream", "timer")

    owner: "Server[Any]"

    def __init__(self, stream: socket.socket) -> None:
        self.stream = stream
        self.timer: asyncio.TimerHandle | None = None
        self.refusal = 0
        """The errno with which the peer will be refused when it speaks."""
        self.holder = REFUSED
        """Who it is counted for."""

    def end(self) -> None:
        """Close the stream and forget this peer."""
        self.owner.end_greeting(self)

    @abstractmethod
    def read(self) -> bool:
        """Take what came; True once it is complete. WireError or OSError ends the peer."""


_Greeting = TypeVar("_Greeting", bound=Greeting)


class Server(ABC, Generic[_Greeting]):
    """A server. Call `start` inside a running asyncio loop; `close` when done."""

    _credentials: ClassVar[bool]
    """Whether accepted streams tell the sender of each message (SO_PASSCRED)."""
    _client_descriptors: int
    """What one client costs."""

    def __init__(
        self,
        service: Service,
        endpoint: Endpoint,
        handler: Handler,
        *,
        clients: Clients | None = None,
        log_events: Callable[[Log], None] = ignore_log,
        handshake_seconds_max: float = HANDSHAKE_SECONDS_MAX,
    ) -> None:
        """`clients` is shared by all servers of a daemon."""
        self.service = service
        self.endpoint = endpoint
        self.handler = handler
        self.paused = False
        self.loop: asyncio.AbstractEventLoop
        self.clients = clients or Clients()
        self._log_events = log_events
        self._budget = self.clients.budget
        self._handshake_seconds_max = handshake_seconds_max
        self._listener: socket.socket | None = None
        self._acceptor: Acceptor
        self._greetings: dict[_Greeting, None] = {}
        self._connections: dict[Connection, None] = {}
        self._stuck: dict[Connection, None] = {}
        self._retry_timer: asyncio.TimerHandle | None = None
        self._retry_step = 0

    # -- what a kind of server adds --------------------------------------------------------------

    @abstractmethod
    def _greet(self, stream: socket.socket) -> _Greeting:
        """Prepare an accepted, non-blocking stream; OSError ends it."""

    @abstractmethod
    def _welcome(self, greeting: _Greeting) -> None:
        """The greeting is complete: `_adopt` a connection, or refuse and close the stream."""

    # -- what the owner calls --------------------------------------------------------------------

    def start(self) -> None:
        """Listen; OSError when the address cannot be had."""
        self.loop = asyncio.get_running_loop()
        self._listener = self.endpoint.listen(credentials=self._credentials)
        self._acceptor = Acceptor(self._listener, self._on_accept)
        self._acceptor.start()

    def pause(self) -> None:
        """Read no more requests until `resume`; libcpg refuses multicasts with TRY_AGAIN."""
        if not self.paused:
            self.paused = True
            for connection in list(self._connections):
                if connection.alive:
                    connection.stop()

    def resume(self) -> None:
        """Read requests again."""
        if self.paused:
            self.paused = False
            for connection in list(self._connections):
                if connection.alive and not connection.is_held:
                    connection.start()

    @property
    def connections(self) -> Collection[Connection]:
        """Its own connected clients."""
        return self._connections.keys()

    def close(self) -> None:
        """Stop listening and end every client, without ClientGone. Twice is harmless."""
        if self._listener is not None:
            self._acceptor.stop()
            self._listener.close()
            self._listener = None
            self.endpoint.withdraw()
        if self._retry_timer is not None:
            self._retry_timer.cancel()
            self._retry_timer = None
        for greeting in list(self._greetings):
            self.end_greeting(greeting)
        for connection in list(self._connections):
            connection.alive = False
            self._release(connection)

    # -- what connections call -------------------------------------------------------------------

    def drop(self, connection: Connection, event: LogEvent, reason: str) -> None:
        """End a connection and tell the handler in a later turn of the loop."""
        if not connection.alive:
            return
        connection.alive = False
        self._stuck.pop(connection, None)
        self._release(connection)
        self.on_log(event, connection, reason)
        self.loop.call_soon(self.handler.submit, ClientGone(connection.client))

    def end_turn(self) -> None:
        """The requests of one reading have been passed up."""
        self.clients.flush()
        self.handler.submitted()

    def retry(self, connection: Connection) -> None:
        """Flush this connection again soon: its ring was full."""
        self._stuck[connection] = None
        if self._retry_timer is None:
            pause = RETRY_SECONDS[self._retry_step]
            self._retry_step = min(self._retry_step + 1, len(RETRY_SECONDS) - 1)
            self._retry_timer = self.loop.call_later(pause, self._on_retry)

    def on_log(self, event: LogEvent, connection: Connection, reason: str) -> None:
        """Tell the recorder about a client."""
        self._log_events(Log(event, connection.client, self.service, reason))

    def end_greeting(self, greeting: _Greeting) -> None:
        """Close the stream of a peer that has not spoken."""
        self._forget_greeting(greeting)
        greeting.stream.close()

    # -- what a kind of server uses --------------------------------------------------------------

    def _refusal(self, greeting: _Greeting, peer: Credentials) -> int:
        """0, or the errno with which to refuse this peer now that it has spoken."""
        if greeting.refusal:
            return greeting.refusal  # logged when it connected
        code = self.handler.admit(self.service, peer)
        if not code and not self._budget.admits(peer.uid, self._client_descriptors):
            code = EMFILE
        if code:
            self._refused(peer, code)
        return code

    def _refused(self, peer: Credentials, code: int) -> None:
        why = _REFUSALS.get(code, os.strerror(code))
        self._log_events(Log(LogEvent.CLIENT_REFUSED, code, self.service, f"uid {peer.uid}: {why}"))

    def _adopt(self, connection: SocketConnection) -> None:
        """Announce a connection and begin to read it."""
        peer = connection.credentials
        self._connections[connection] = None
        self.clients.connections[connection.client] = connection
        is_paid = self._budget.take(peer.uid, self._client_descriptors)
        assert is_paid, "there was space when the peer was not refused"
        self.clients.processes.watch(connection)
        self.on_log(LogEvent.CLIENT_CONNECTED, connection, f"pid {peer.pid} uid {peer.uid}")
        self.handler.submit(ClientConnected(connection.client, self.service, peer))
        if connection.alive:
            if self.paused:
                connection.stop()
            else:
                connection.start()

    # -- inside ----------------------------------------------------------------------------------

    def _on_retry(self) -> None:
        self._retry_timer = None
        stuck, self._stuck = self._stuck, {}
        before = sum(connection.output_bytes for connection in stuck)
        for connection in stuck:
            connection.flush_safely()
        if not self._stuck or sum(connection.output_bytes for connection in stuck) < before:
            self._retry_step = 0

    def _on_accept(self, stream: socket.socket, _address: object) -> None:
        try:
            self._await_greeting(self._greet(stream), peer_credentials(stream))
        except OSError:
            stream.close()

    def _await_greeting(self, greeting: _Greeting, peer: Credentials) -> None:
        """Count the peer for its user, or among those who will be refused, and listen to it."""
        greeting.owner = self
        code = self.handler.admit(self.service, peer)
        if code in (0, EAGAIN):  # by the time that it speaks, it may be welcome
            greeting.holder = peer.uid
            code = 0 if self._budget.await_greeting(greeting, peer.uid) else EMFILE
        if code:
            greeting.holder = REFUSED
            greeting.refusal = code
            self._refused(peer, code)
            self._budget.await_greeting(greeting, REFUSED)
        self._greetings[greeting] = None
        greeting.timer = self.loop.call_later(
            self._handshake_seconds_max, self.end_greeting, greeting
        )
        self.loop.add_reader(greeting.stream, self._on_greeting, greeting)

    def _on_greeting(self, greeting: _Greeting) -> None:
        try:
            if not greeting.read():
                return
        except BlockingIOError:
            return
        except (OSError, WireError):
            self.end_greeting(greeting)
            return
        self._forget_greeting(greeting)
        self._welcome(greeting)

    def _release(self, connection: Connection) -> None:
        del self._connections[connection], self.clients.connections[connection.client]
        self.clients.processes.forget(connection)
        connection.close()
        self._budget.give_back(connection.credentials.uid, self._client_descriptors)

    def _forget_greeting(self, greeting: _Greeting) -> None:
        del self._greetings[greeting]
        self._budget.forget(greeting, greeting.holder)
        self.loop.remove_reader(greeting.stream)
        if greeting.timer is not None:
            greeting.timer.cancel()
