"""The daemon's side of the simulated client sockets on one node.

It stands in for the daemon's IPC servers (Corosync's exec/ipc_glue.c), and records client activity
in the trace. Data that a client wrote is read before its disconnection is noticed, all connections
close when the daemon exits, and a process can join each group only once.
"""

from collections.abc import Callable
from functools import partial
from itertools import count

from unisono._base.control import Credentials
from unisono._base.errors import CsError, explain_uncertain_commit
from unisono._base.ids import ClientId, Pid
from unisono.engine.ipc_interface import (
    ClientBehind,
    ClientConnected,
    ClientDisconnected,
    ClientRequest,
    Disconnect,
    Notify,
    Reply,
    Service,
)
from unisono.engine.net.links.events import DIRECT_PREFIX
from unisono.engine.services import ServiceManager
from unisono.engine.services.readers import BOUNDS, Queue
from unisono.engine.services.stream import UNREAD_BYTES_MAX, Relay
from unisono.engine.wire import stream_protocol
from unisono.engine.wire import stream_protocol as relay
from unisono.engine.wire.stream_protocol import decode_batch
from unisono.testing.labels import Labels, connection_pid, strip_labels, visible_pid, visible_view
from unisono.testing.simulated_socket import Direction, SimulatedSocket
from unisono.testing.simulator import trace
from unisono.testing.simulator.messages import key_of
from unisono.testing.simulator.node import Bypass, PendingRequest, SimulatedNode, Unread


class Connection:
    """The daemon's side of one client connection."""

    def __init__(self, server: "SimulatedIpcServer", number: ClientId, pid: Pid) -> None:
        self.number = number
        self.pid = pid
        self.member = trace.Member(server.node.node, pid)
        self.group: bytes | None = None
        """The group that the client has joined or asked to join, or None once it has left."""
        self.has_hung_up = False
        self._server = server
        self._is_member = False
        self._is_quorate = False
        self._uncommitted: set[int] = set()
        """The keys of this client's safe messages that have not been delivered back to it."""
        self._member_queries: set[int] = set()
        """The IDs of pending membership queries, whose responses contain process IDs to translate.
        """
        self._peers: dict[tuple[int, int], Pid] = {}
        """The daemons' PID for each member of the group, by its node and visible PID."""
        self.stream: SimulatedSocket

    # -- from the client ---------------------------------------------------------------------------

    def request(self, frame: bytes) -> None:
        """Queue a frame from the client, for the daemon to read once it accepts requests."""
        server, size = self._server, len(frame)
        if not server.is_open(self):
            return
        if frame[relay.KIND_OFFSET] == relay.DATAGRAM:
            server.node.offer(PendingRequest(Bypass(self.number), partial(self._relay, frame)))
            return
        content = stream_protocol.decode_to_daemon(memoryview(frame))
        payloads: list[bytes] = []
        if isinstance(content, stream_protocol.Send):
            frame, payloads = server.labels.add_labels(content)
        elif isinstance(content, stream_protocol.Join):
            if server.has_joined_elsewhere(self, content.name):
                self.stream.release_space(size)
                self.stream.send(
                    stream_protocol.encode_reply(stream_protocol.Kind.JOIN, CsError.EXIST)
                )
                return
            self.group = content.name
        elif (
            isinstance(content, stream_protocol.Query)
            and content.what == stream_protocol.QueryType.MEMBERS
        ):
            self._member_queries.add(content.request)

        def on_read() -> None:
            self.stream.release_space(size)
            if isinstance(content, stream_protocol.Join):
                server.add(
                    trace.ClientStarted(*server.record_prefix, self.member, content.name, True)
                )
            elif isinstance(content, stream_protocol.Send) and self.group is not None:
                for payload in payloads:
                    key = key_of(self.group, payload)
                    server.add(
                        trace.GroupSent(
                            *server.record_prefix, self.member, self.group, key, content.safe
                        )
                    )
                    if content.safe:
                        self._uncommitted.add(key)

        server.node.offer(PendingRequest(ClientRequest(self.number, memoryview(frame)), on_read))

    def _relay(self, frame: bytes) -> None:
        size, kind, node, pid = relay.FRAME.unpack_from(frame)
        self.stream.release_space(size)
        head = relay.FRAME.pack(size, kind, node, self._peers.get((node, pid), 0))
        if self._server.relay is not None and self._server.is_open(self):
            self._server.relay.on_frame(self.number, memoryview(head + frame[len(head) :]))

    def hang_up(self) -> None:
        """Handle the client closing its socket. The daemon reads any earlier frames first."""
        if self._server.is_open(self):
            self.has_hung_up = True
            gone = ClientDisconnected(self.number)
            self._server.node.offer(PendingRequest(gone, lambda: self._server.remove(self)))

    # -- from the daemon ---------------------------------------------------------------------------

    def post_notification(self, frame: memoryview) -> None:
        """Record a frame in the trace, strip its labels and send it to the client."""
        content = stream_protocol.decode_to_client(frame)
        data = bytes(frame)
        if isinstance(content, stream_protocol.Batch):
            data = self._process_batch(content)
        elif isinstance(content, stream_protocol.View):
            data = self._process_view(content)
        elif isinstance(content, stream_protocol.Welcome):
            pid = visible_pid(content.pid)
            data = stream_protocol.encode_welcome(content.node_id, pid, content.ring, content.level)
        elif (
            isinstance(content, stream_protocol.Answer) and content.request in self._member_queries
        ):
            self._member_queries.remove(content.request)
            view = visible_view(stream_protocol.decode_view_body(content.body))
            body = stream_protocol.view_body(view.members, view.joined, view.left)
            data = stream_protocol.encode_answer(content.request, body, content.error)
        self.stream.send(data)

    def _process_batch(self, batch: stream_protocol.Batch) -> bytes:
        assert self.group is not None
        payloads = decode_batch(batch.batch)
        sender = trace.Member(batch.node_id, batch.pid)
        for payload in payloads:
            key = key_of(self.group, payload)
            self._server.add(
                trace.GroupDelivered(
                    *self._server.record_prefix, self.member, self.group, sender, key
                )
            )
            if key in self._uncommitted:
                self._uncommitted.remove(key)
                doubt = explain_uncertain_commit(
                    transitional=batch.transitional, quorate=self._is_quorate
                )
                self._server.add(
                    trace.GroupCommitted(
                        *self._server.record_prefix, self.member, self.group, key, doubt
                    )
                )
        return strip_labels(batch, payloads)

    def _process_view(self, view: stream_protocol.View) -> bytes:
        assert self.group is not None
        self._is_quorate = view.quorate
        members = tuple(trace.Member(*member[:2]) for member in view.members)
        self._peers = {(node, visible_pid(pid)): pid for node, pid, _ in view.members}
        joined, left = _with_reasons(view.joined), _with_reasons(view.left)
        server = self._server
        server.add(
            trace.GroupViewed(*server.record_prefix, self.member, self.group, members, joined, left)
        )
        if self.member in members:
            self._is_member = True
        elif self._is_member:
            self.end(died=False)
        plain = visible_view(view)
        return stream_protocol.encode_view(
            plain.members, plain.joined, plain.left, quorate=plain.quorate
        )

    def end(self, *, died: bool) -> None:
        """Record that the client is no longer a member of its group."""
        if self.group is not None:
            server, group, self.group = self._server, self.group, None
            server.add(trace.ClientEnded(*server.record_prefix, self.member, group, died))


def _with_reasons(members: list[stream_protocol.Member]) -> tuple[tuple[trace.Member, int], ...]:
    return tuple((trace.Member(node, pid), reason) for node, pid, reason in members)


class SimulatedIpcServer:
    """The simulated IPC server of one node."""

    def __init__(
        self, node: SimulatedNode, labels: Labels, draw_arrival_ns: Callable[[], int]
    ) -> None:
        self.node = node
        self.labels = labels
        self._draw_arrival_ns = draw_arrival_ns
        self._numbers = count(1)
        self._connections: dict[ClientId, Connection] = {}
        self._ordinals: dict[Pid, int] = {}
        self.bounds = BOUNDS
        self.relay: Relay | None = None
        node.ipc = self

    # -- for processes -----------------------------------------------------------------------------

    def connect(self, pid: Pid) -> SimulatedSocket:
        """Open a connection for process `pid`. The daemon must be running."""
        self._start_relay()
        at = self.node.world.scheduler.at
        ordinal = self._ordinals[pid] = self._ordinals.get(pid, -1) + 1
        connection = Connection(self, ClientId(next(self._numbers)), connection_pid(pid, ordinal))
        to_daemon, to_client = (Direction(at, self._draw_arrival_ns) for _ in range(2))
        connection.stream = SimulatedSocket(
            to_daemon, to_client, connection.request, connection.hang_up
        )
        self._connections[connection.number] = connection
        credentials = Credentials(connection.pid, 0, 0)
        waiting = PendingRequest(ClientConnected(connection.number, Service.STREAM, credentials))
        to_daemon.schedule(self._offer_if_known, connection, waiting)
        return connection.stream

    def _start_relay(self) -> None:
        """Give the daemon its relay, unless it has one or the node is an embedded member."""
        node = self.node
        if node.on_direct is None and isinstance(node.services, ServiceManager):
            self.relay = node.services.open_relay(
                lambda target, packet: node.send_direct(target, DIRECT_PREFIX + packet),
                self._deliver_datagram,
                lambda: node.world.scheduler.now,
            )
            node.on_direct = self.relay.on_packet

    def _deliver_datagram(self, client: ClientId, frame: bytes) -> None:
        connection = self._connections.get(client)
        if connection is not None and connection.stream.pending_read_bytes < UNREAD_BYTES_MAX:
            size, kind, node, pid = relay.FRAME.unpack_from(frame)
            head = relay.FRAME.pack(size, kind, node, visible_pid(pid))
            connection.stream.send(head + frame[len(head) :])

    def _offer_if_known(self, connection: Connection, waiting: PendingRequest) -> None:
        if self.is_open(connection):
            self.node.offer(waiting)

    # -- for connections ---------------------------------------------------------------------------

    @property
    def record_prefix(self) -> tuple[int, trace.Process]:
        """The current time and daemon incarnation, which are the first two fields of a record."""
        return self.node.world.scheduler.now, self.node.process

    def add(self, record: trace.Record) -> None:
        """Append a record to the trace."""
        self.node.world.trace.add(record)

    def is_open(self, connection: Connection) -> bool:
        """Return True if the daemon that accepted the connection still has it open."""
        return connection.number in self._connections

    def has_joined_elsewhere(self, connection: Connection, group: bytes) -> bool:
        """Return True if another connection of the same process is in or joining `group`."""
        pid = visible_pid(connection.pid)
        return any(
            other is not connection
            and other.group == group
            and not other.has_hung_up
            and visible_pid(other.pid) == pid
            for other in self._connections.values()
        )

    def remove(self, connection: Connection) -> None:
        """Remove a closed connection."""
        self._connections.pop(connection.number, None)
        connection.end(died=True)

    # -- for the daemon ----------------------------------------------------------------------------

    def handle_effect(self, effect: Reply | Notify | Disconnect) -> None:
        """Deliver an effect to its client, or drop it if the client has disconnected."""
        connection = self._connections.get(effect.client)
        if connection is None:
            return
        match effect:
            case Reply():
                connection.post_notification(memoryview(effect.message))
            case Notify():
                connection.post_notification(memoryview(b"".join(effect.pieces)))
                unread = connection.stream.pending_read_bytes
                if unread > self.bounds.slow_bytes:
                    self.node.post_notification(ClientBehind(connection.number, is_slow=True))
                if unread > self.bounds.all_bytes:
                    self._disconnect(connection)
            case Disconnect():
                self._disconnect(connection)

    def _disconnect(self, connection: Connection) -> None:
        self.remove(connection)
        connection.stream.end()
        self.node.post_notification(ClientDisconnected(connection.number))

    def on_daemon_exit(self) -> None:
        """Close all connections because the daemon has exited."""
        self.relay = None
        connections, self._connections = self._connections, {}
        for connection in connections.values():
            connection.end(died=True)
            connection.stream.end()

    def queues(self) -> list[Queue]:
        """Return the read progress of each client."""
        return [
            Unread(number, connection.stream.pending_read_bytes, connection.stream.read_bytes)
            for number, connection in self._connections.items()
        ]
