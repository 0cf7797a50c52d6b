"""The simulated connections between the daemon of one node and its clients.

`SimulatedIpcServer` stands in for the daemon's IPC servers (Corosync's exec/ipc_glue.c), and
records client activity in the trace. Data that a client wrote is read before its disconnection is
noticed, all connections close when the daemon exits, and a process can join each group only once.

Hidden labels let the checkers tell messages and group members apart. Between the client library and
the services, each message is prefixed with a serial number, so that identical payloads are
distinct. Each connection also gets its own process ID, so that a process that rejoins counts as a
new member. Both are removed before the application sees them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from contextvars import copy_context
from functools import partial
from itertools import count
from struct import Struct
from typing import Any, Final

from unisono._base.errors import CsError, explain_uncertain_commit
from unisono._base.ids import Buffer, ClientId, Credentials, Pid
from unisono._os.socket_driver import Watcher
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
from unisono.engine.wire.stream_protocol import decode_batch, encode_batch, split_frames
from unisono.testing.simulator import trace
from unisono.testing.simulator.local_clients import Bypass, PendingRequest, Unread
from unisono.testing.simulator.messages import key_of
from unisono.testing.simulator.node import SimulatedNode

SOCKET_BYTES: Final = 212_992
"""The socket's buffer size, equal to Linux's default net.core.wmem_default."""
CONNECTION_STEP: Final = 100_000
"""The amount added to a process ID for each additional connection of that process."""
_SERIAL_NUMBER: Final = Struct("<Q")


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
            size, kind, node, pid = stream_protocol.DATAGRAM_FRAME.unpack_from(frame)
            head = stream_protocol.DATAGRAM_FRAME.pack(size, kind, node, visible_pid(pid))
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


class Connection:
    """The daemon's side of one client connection."""

    def __init__(self, server: SimulatedIpcServer, number: ClientId, pid: Pid) -> None:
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
        if frame[stream_protocol.KIND_OFFSET] == stream_protocol.DATAGRAM_KIND:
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
        size, kind, node, pid = stream_protocol.DATAGRAM_FRAME.unpack_from(frame)
        self.stream.release_space(size)
        head = stream_protocol.DATAGRAM_FRAME.pack(
            size, kind, node, self._peers.get((node, pid), 0)
        )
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


# -- labels ----------------------------------------------------------------------------------------


class Labels:
    """The source of message serial numbers for one run."""

    __slots__ = ("_numbers",)

    def __init__(self) -> None:
        self._numbers = count(1)

    def add_labels(self, frame: stream_protocol.Send) -> tuple[bytes, list[bytes]]:
        """Label the messages in a SEND frame. Return the new frame and the labelled payloads."""
        payloads = [
            _SERIAL_NUMBER.pack(next(self._numbers)) + payload
            for payload in decode_batch(frame.batch)
        ]
        return stream_protocol.encode_send(encode_batch(payloads), safe=frame.safe), payloads


def strip_labels(frame: stream_protocol.Batch, payloads: Sequence[memoryview]) -> bytes:
    """Return the BATCH frame with its labels removed."""
    batch = encode_batch([payload[_SERIAL_NUMBER.size :] for payload in payloads])
    return stream_protocol.encode_batch_frame(
        frame.node_id, visible_pid(frame.pid), batch, frame.transitional
    )


def connection_pid(pid: int, ordinal: int) -> Pid:
    """Return the process ID that the engine sees for a process's `ordinal`-th connection."""
    assert pid < CONNECTION_STEP
    return Pid(ordinal * CONNECTION_STEP + pid)


def visible_pid(pid: int) -> Pid:
    """Return the process ID that applications see for a connection's process ID."""
    return Pid(pid % CONNECTION_STEP)


def visible_view(view: stream_protocol.View) -> stream_protocol.View:
    """Return the view with application-visible process IDs, sorted as the engine sorts them."""
    return stream_protocol.View(
        _visible_members(view.members),
        _visible_members(view.joined),
        _visible_members(view.left),
        view.quorate,
    )


def _visible_members(members: Sequence[stream_protocol.Member]) -> list[stream_protocol.Member]:
    return sorted(
        stream_protocol.Member(node, visible_pid(pid), reason) for node, pid, reason in members
    )


# -- sockets ---------------------------------------------------------------------------------------


class Direction:
    """One direction of a connection: a FIFO channel with a random delay."""

    __slots__ = ("_at", "_draw_arrival_ns", "_free_at")

    def __init__(self, at: Callable[..., None], draw_arrival_ns: Callable[[], int]) -> None:
        self._at = at
        self._draw_arrival_ns = draw_arrival_ns
        self._free_at = 0

    def schedule(self, call: Callable[..., None], *arguments: Any) -> None:
        """Schedule `call(*arguments)` to run at the other end, after all earlier calls."""
        if (arrival := self._draw_arrival_ns()) > self._free_at:
            self._free_at = arrival
        self._at(self._free_at, call, *arguments)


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
            unread = self._arrived[0] if self._arrived else None
            self._on_readable()
            # A reader may leave the socket alone until a later iteration of the loop, which would
            # never come if it were called again at once.
            if unread is (self._arrived[0] if self._arrived else None):
                self._schedule_reader()
                break
        if self._on_writable is not None and self._is_writable():
            self._on_writable()


def _in_current_context(call: Watcher) -> Watcher:
    """Bind a callback to its process and that process's clock, as `loop.add_reader` would."""
    if call is None:
        return None
    context = copy_context()
    return lambda: context.copy().run(call)  # a copy, because callbacks can nest


class SimulatedSocket(WatchableSocket):
    """The client's end of a connection to the daemon.

    It behaves like a non-blocking unix(7) stream socket under an event loop: data arrives in order
    after a short delay, and a reader that falls behind exerts backpressure on the writer.
    `to_daemon(frame)` and `hang_up()` are called at the daemon's end.
    """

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
