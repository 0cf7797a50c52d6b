"""An embedded member: ring, services, clients and transport on the application's event loop.

`RingMember` assembles the same components as the daemon (in Corosync, exec/main.c). Its clients
are all in its own process, and connect through `LocalServer`. Its replicas also exchange datagrams
with those of other members through `DirectChannels`, which bypass the ring.

A failure here never terminates the application. Instead, the member stops and closes its
connections.
"""

from __future__ import annotations

import asyncio
import os
import socket
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from struct import Struct
from typing import TYPE_CHECKING, Final, TypeAlias

from unisono._base.control import DumpRequested
from unisono._base.errors import ConfigError, ConnectionLost
from unisono._base.ids import MS, SECOND, Buffer, Credentials, NodeId, Pid
from unisono._base.limits import CLIENT_UNSENT_BYTES_MAX
from unisono._base.log_events import Log, LogEvent
from unisono._base.version import VERSION
from unisono._daemon.logs import failure_text
from unisono._os import forks
from unisono._os.waiters import Waiters
from unisono.engine.client.aio.direct import DirectConnection, DirectCore
from unisono.engine.client.core import CLIENT_INBOX_BYTES_MAX
from unisono.engine.config.changes import SettingsChanged
from unisono.engine.config.settings import Settings
from unisono.engine.driver.builder import build_node
from unisono.engine.driver.observer_driver import ObserverDriver
from unisono.engine.ipc.connection import Connection, Handler
from unisono.engine.ipc.server import Clients
from unisono.engine.ipc.stream import StreamConnection, StreamHandshake
from unisono.engine.ipc_interface import (
    ClientConnected,
    ClientDisconnected,
    DirectEvent,
    DirectRequest,
    ReopenLogs,
    Service,
    ShutDown,
    StoreExpectedVotes,
)
from unisono.engine.limits import LEAVE_SECONDS_MAX
from unisono.engine.net.links.events import DIRECT_PREFIX
from unisono.engine.net.sockets.linked import LinkedTransport
from unisono.engine.ring_interface import Leave, Left, NodeDown
from unisono.engine.totem import Start
from unisono.engine.totem.context import State
from unisono.engine.wire.stream_protocol import ToClient, Verb
from unisono.replication.interfaces import DirectChannel, DirectReceiver
from unisono.replication.protocol.configuration import ProcessId
from unisono.store.embedded.loop_monitor import unwatch_loop, watch_loop
from unisono.store.embedded.member_log import BACKGROUND_LOG, MemberLog

if TYPE_CHECKING:
    from unisono.engine.driver.keyring_driver import KeyStore
    from unisono.engine.status import DaemonStatus

_SCOPE_BYTES: Final = 8
_DATAGRAM_HEADER: Final = Struct(f"<{_SCOPE_BYTES}sI")
Transmit: TypeAlias = Callable[[NodeId, bytes], None]


class RingMember:
    """A ring member in the running loop. Call `start`, await `formed`, then use its `server`."""

    def __init__(
        self, settings: Settings, *, log: MemberLog, key_store: KeyStore | None = None
    ) -> None:
        self._settings = settings
        self._log = log
        log.peers = {node.node_id: node.name for node in settings.nodes}
        self._loop = loop = asyncio.get_running_loop()
        self._created_at = time.monotonic()
        self._observer = ObserverDriver(settings.node_id, time.monotonic_ns, self.fail)
        self._on_log = self._observer.tap(self._write_log)
        self.clients = Clients()
        self._server = LocalServer(self, self.clients, log_events=self._on_log)
        self.formed: asyncio.Future[None] = loop.create_future()
        """Resolves when the first configuration is agreed."""
        self.stopped: asyncio.Future[str] = loop.create_future()
        """Resolves to the reason why the member stopped."""
        self.forming = asyncio.Event()
        """Is set while the members of the next ring are being gathered."""
        self._is_watched = False
        """Whether this member holds a reference to the loop monitor and the background log."""
        self._leave_timer: asyncio.TimerHandle | None = None
        components = build_node(
            lambda: self._settings,
            self,
            observer=self._observer,
            ring_seq=first_ring_seq(),
            get_status=self._status_report,
            on_log=self._on_log,
            on_failure=self.fail,
            clock=time.monotonic_ns,
            has_external_clients=False,
        )
        self.direct: DirectChannels | None = None
        """The channels that bypass the ring, which are available after `start`."""
        self._totem = components.totem
        self._driver = components.driver
        self._network = components.network
        self._network.key_store = key_store
        self._reloader = components.reloader
        # Implement `Handler` with the driver's bound methods, which saves a call per message.
        self.submit = self._driver.submit_client_event
        self.submit_run = self._driver.submit_client_run
        self.end_batch = self._driver.end_batch
        self._driver.register_handler(self._server.deliver, DirectEvent)
        self._driver.register_handler(self._on_end, Left, ShutDown)
        self._driver.register_handler(
            self._ignore_effect,
            StoreExpectedVotes,
            DumpRequested,
            ReopenLogs,
            SettingsChanged,
        )

    # -- lifecycle ---------------------------------------------------------------------------------

    def start(self) -> None:
        """Open the sockets and start the ring. Raises ConfigError on failure."""
        self.pause()  # the core resumes the server when it is ready
        try:
            self._network.open(self._settings)
        except ConfigError:
            self.close("start-up failed")
            raise
        self.direct = DirectChannels(self._driver.transport.send_to)
        self._driver.on_direct = self.direct.on_datagram
        self._driver.on_direct_end = self.direct.on_batch_end
        self._observer.start()
        forks.watch(self)
        watch_loop(self.hang_seconds_max, self._timer_due)
        BACKGROUND_LOG.acquire()
        self._is_watched = True
        self._driver.submit(Start())

    async def stop(self) -> None:
        """Leave the ring cleanly and release all resources."""
        if not self.stopped.done() and self._leave_timer is None:
            self._leave_timer = self._loop.call_later(LEAVE_SECONDS_MAX, self._finish_leaving)
            self._driver.submit(Leave())
        try:
            await asyncio.shield(self.stopped)
        except asyncio.CancelledError:  # the loop is shutting down, so a clean leave is impossible
            self.close("closed by the application")
            raise

    def close(self, reason: str) -> None:
        """Release all resources without notifying the peers. This is idempotent."""
        if self._leave_timer is not None:
            self._leave_timer.cancel()
        if self._is_watched:
            self._is_watched = False
            unwatch_loop(self._timer_due)
            BACKGROUND_LOG.release()
        self._driver.stop()
        self._observer.close()
        self._reloader.close()
        self._server.close()
        self._network.close()
        if not self.stopped.done():
            self.stopped.set_result(reason)

    def fail(self, error: Exception) -> None:
        """Log an unexpected exception and stop this member."""
        self._log.failure(error)
        self.close(failure_text(error))

    def disown(self) -> None:
        """Stop the member in a forked child, without affecting the parent."""
        self._driver.stop()
        self._observer.close()
        self._network.disown()
        if not self.stopped.done():
            self.stopped.set_result("the member belongs to the parent of this forked process")

    @property
    def server(self) -> LocalServer:
        """The source of connections. Raises ConnectionLost if the member has stopped."""
        forks.check()
        if self.stopped.done():
            raise ConnectionLost(f"the embedded member has stopped: {self.stopped.result()}")
        return self._server

    def reconfigure(self, settings: Settings) -> None:
        """Apply a changed list of peers and addresses."""
        self._settings = settings
        self._log.peers = {node.node_id: node.name for node in settings.nodes}
        self._network.reconfigure(settings)

    async def rotate(
        self, verb: Verb, argument: bytes, *, force: bool, seconds: float
    ) -> dict[str, object]:
        """Run a step of the key rotation, and return the response with names for node IDs."""
        body = await self._network.keyring.call(verb, argument, force=force, seconds=seconds)
        for field, nodes in body.items():
            if isinstance(nodes, list):
                body[field] = sorted(self._log.peers.get(node, str(node)) for node in nodes)
        return body

    @property
    def hang_seconds_max(self) -> float:
        """The time after which the other members remove this one if it is unresponsive."""
        ring, failover_ns = self._settings.ring, self._settings.failover.timeout_ns
        return (failover_ns or ring.token_timeout_ns + ring.consensus_ns) / SECOND

    @property
    def ring_size(self) -> int:
        """The number of members in the current ring."""
        return len(self._totem.members)

    @property
    def awaited(self) -> list[NodeId]:
        """The nodes that the forming ring is still waiting for."""
        return self._totem.awaited

    def stop_waiting_for(self, node: NodeId) -> None:
        """Stop waiting for `node` and form the ring without it."""
        self._driver.submit(NodeDown(node))

    @property
    def transport(self) -> LinkedTransport:
        """The secure transport, which is available after `start`."""
        transport = self._network.transport
        assert isinstance(transport, LinkedTransport)
        return transport

    def _has_peers(self) -> bool:
        return len(self._settings.nodes) > 1

    def _timer_due(self) -> float | None:
        due_ns = self._driver.timer_due_ns
        return due_ns / SECOND if due_ns and self._has_peers() else None

    def _status_report(self) -> DaemonStatus:
        """Return the member's section of the status report, with the same keys as a daemon's."""
        return {
            "version": VERSION,
            "pid": os.getpid(),
            "node_id": self._settings.node_id,
            "nodelist": {str(node.node_id): [node.name] for node in self._settings.nodes},
            "uptime_seconds": round(time.monotonic() - self._created_at, 3),
            "state": self._totem.state.value,
            "disk_writes": self._network.disk_writes(),
            "ring_counters": dict(self._totem.counters),
            "transport": {"kind": self._settings.transport.kind, **self._network.status()},
        }

    # -- client interface for the driver -----------------------------------------------------------

    def pause(self) -> None:
        """Stop serving requests until `resume` is called."""
        self._server.pause()

    def answer(self) -> None:
        """Do nothing: in-process clients use none of the services that stay available."""

    def resume(self) -> None:
        """Resume serving requests."""
        self._server.resume()

    def admit(self, service: Service, credentials: Credentials) -> int:
        """Admit every client, since all of them are part of the application."""
        del service, credentials
        return 0

    # -- effects -----------------------------------------------------------------------------------

    def _on_end(self, effect: Left | ShutDown) -> None:
        if isinstance(effect, Left):
            self._finish_leaving()
        else:
            self._loop.call_soon(self.close, effect.reason)

    def _finish_leaving(self) -> None:
        """Notify the peers' transports and close, after leaving the ring or timing out."""
        self._network.announce_shutdown()
        self._loop.call_soon(self.close, "closed by the application")  # more effects may follow

    def _ignore_effect(self, _effect: object) -> None:
        """Ignore an effect that applies only to a daemon."""

    def _write_log(self, entry: Log) -> None:
        if entry.event is LogEvent.MEMBERS_AGREED and not self.formed.done():
            self.formed.set_result(None)
        if entry.event is LogEvent.STATE_ENTERED:
            if self._totem.state is State.GATHER:
                self.forming.set()
            else:
                self.forming.clear()
        if entry.event is not LogEvent.PAUSE_DETECTED or self._has_peers():
            self._log.on_log(entry)


def first_ring_seq() -> int:
    """Return an initial ring sequence that exceeds those of earlier incarnations.

    The wall clock in milliseconds replaces a state file. This works because the ring sequence
    grows by less than one per millisecond.
    """
    return time.time_ns() // MS


# -- Clients ---------------------------------------------------------------------------------------


class LocalServer:
    """The owner of an embedded member's connections. It requires a running loop.

    Clients on the member's event loop, including its replicas, call it directly. Those in other
    threads have to block on something, so each gets a socket pair and is served like a daemon's
    client.
    """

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


# -- Datagrams that bypass the ring ----------------------------------------------------------------


class DirectChannels:
    """The channels of one member, which has at most one replica in each group.

    Their datagrams are encrypted and authenticated like the ring's own, but are neither ordered nor
    retransmitted. Each starts with `DIRECT_PREFIX`, a hash of its group's name, and the sender's
    PID.
    """

    def __init__(self, transmit: Transmit) -> None:
        self.dropped = 0
        """The number of datagrams that were malformed, or were for no open channel."""
        self._transmit = transmit
        self._receivers: dict[bytes, DirectReceiver] = {}
        self._batch: dict[bytes, DirectReceiver] = {}

    def open(self, name: bytes, me: ProcessId, receiver: DirectReceiver) -> DirectChannel:
        """Open the channel of the group `name`."""
        scope = sha256(name).digest()[:_SCOPE_BYTES]
        self._receivers[scope] = receiver
        header = DIRECT_PREFIX + _DATAGRAM_HEADER.pack(scope, me[1])
        return _GroupChannel(self._transmit, header, partial(self._close, scope, receiver))

    def on_datagram(self, data: memoryview, source: NodeId) -> None:
        """Pass on a datagram, given without `DIRECT_PREFIX`."""
        scope, pid = (
            _DATAGRAM_HEADER.unpack_from(data) if len(data) >= _DATAGRAM_HEADER.size else (b"", 0)
        )
        if (receiver := self._receivers.get(scope)) is None:
            self.dropped += 1
            return
        self._batch[scope] = receiver
        receiver.on_datagram(data[_DATAGRAM_HEADER.size :], (source, pid))

    def on_batch_end(self) -> None:
        """Notify the receivers that no more datagrams are waiting."""
        while self._batch:
            self._batch.popitem()[1].on_batch_end()

    def _close(self, scope: bytes, receiver: DirectReceiver) -> None:
        if self._receivers.get(scope) is receiver:
            del self._receivers[scope]
            self._batch.pop(scope, None)


@dataclass(slots=True)
class _GroupChannel:
    transmit: Transmit
    header: bytes
    close: Callable[[], None]

    def send(self, target: ProcessId, datagram: bytes) -> None:
        self.transmit(NodeId(target[0]), self.header + datagram)
