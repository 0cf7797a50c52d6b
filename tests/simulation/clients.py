"""Simulated CPG clients that use either the libqb protocol or the stream protocol.

They exchange the same messages as Corosync's lib/cpg.c and our own client library. Each client
joins one group, sends only while it is a member, and exits when its daemon does.
"""

import contextlib
from collections import deque
from collections.abc import Callable, Sequence
from itertools import count
from typing import Final

from tests.simulation.payloads import PayloadGenerator
from tests.simulation.workload import ClientAction
from unisono._base.errors import CsError, WireError, explain_uncertain_commit
from unisono._base.ids import MS, ClientId, Credentials, NodeId, Pid
from unisono._base.limits import KIB, MIB
from unisono._base.log_events import LogEvent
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
from unisono.engine.services.readers import Bounds, Queue
from unisono.engine.wire import stream_protocol
from unisono.engine.wire.ipc import cpg
from unisono.engine.wire.ipc.qb import decode_status, message_id
from unisono.engine.wire.stream_protocol import decode_batch, encode_batch
from unisono.testing.simulator import trace
from unisono.testing.simulator.checkers import Violation
from unisono.testing.simulator.cluster import Cluster
from unisono.testing.simulator.local_clients import PendingRequest, Unread
from unisono.testing.simulator.messages import key_of
from unisono.testing.simulator.node import SimulatedNode

_FIRST_PID: Final = 1_000
READER_BOUNDS: Final = Bounds(
    slow_bytes=32 * KIB,
    paced_bytes=512 * KIB,
    all_bytes=2 * MIB,
    progress_bytes=1,
    stall_timeout_ns=1_000 * MS,
    ring_share_bytes=64 * KIB,
    queued_bytes=32 * KIB,
)
"""Flow control limits, far below the daemon's defaults so that short runs reach them."""


class SimulatedClient:
    """A simulated client process. `member` is its identity in its group."""

    def __init__(
        self,
        server: "SimulatedIpc",
        number: ClientId,
        member: trace.Member,
        group: bytes,
        is_stream: bool,
    ) -> None:
        self.number = number
        self.member = member
        self.group = group
        self.is_stream = is_stream
        self.joined = False
        self.leaving = False
        self.is_stalled = False
        self.unread_bytes = 0
        self.read_bytes = 0
        self.unaccepted = 0
        """The number of requests that the daemon has not read yet."""
        self._is_greedy = False
        self._server = server
        self._uncommitted: set[int] = set()
        """The keys of this client's safe messages that have not been delivered back to it."""
        self._is_quorate = False
        self._fragments: dict[trace.Member, list[bytes]] = {}
        self._unsent: deque[tuple[list[bytes], bool]] = deque()

    def open(self) -> None:
        """Connect to the daemon and join the group."""
        credentials = Credentials(Pid(self.member.pid), 0, 0)
        service = Service.STREAM if self.is_stream else Service.CPG
        self._server.queue_request(ClientConnected(self.number, service, credentials))
        if self.is_stream:
            self._request(stream_protocol.encode_hello())
            self._request(stream_protocol.encode_join(self.group))
        else:
            self._request(cpg.encode_join(self.group, self.member.pid))

    def send(self, payloads: list[bytes], *, safe: bool) -> None:
        """Send payloads to the group, as one stream batch or as one libqb request each."""
        if self.leaving:
            return
        if not self.joined or self.is_stalled:
            self._unsent.append((payloads, safe))
        elif self.is_stream:
            frame = stream_protocol.encode_send(encode_batch(payloads), safe=safe)
            self._request(frame, payloads, safe)
        else:
            guarantee = cpg.GUARANTEE_SAFE if safe else cpg.GUARANTEE_AGREED
            for payload in payloads:
                self._request(cpg.encode_mcast(payload, guarantee), [payload], safe)

    def send_greedily(self, payloads: list[bytes]) -> None:
        """Send a burst unless one is pending, and from now on read only after an accepted send."""
        self.is_stalled = self._is_greedy = True
        for payload in () if self.unaccepted else payloads:
            self._request(cpg.encode_mcast(payload, cpg.GUARANTEE_AGREED), [payload])

    def stall(self, nanoseconds: int) -> None:
        """Stop reading for the given time, letting the daemon's output pile up in the socket."""
        if not self.is_stalled:
            self.is_stalled = True
            self._server.call_later(nanoseconds, self.wake)

    def wake(self) -> None:
        """Resume reading and send any queued messages, unless the client has exited."""
        if not self.is_stalled or self.number not in self._server.clients:
            return
        self.is_stalled = False
        self.read_bytes += self.unread_bytes
        self.unread_bytes = 0
        self._send_unsent()

    def leave(self) -> None:
        """Leave the group. The client exits once it sees the resulting view."""
        if self.joined and not self.leaving:
            self.leaving = True
            if self.is_stream:
                self._request(stream_protocol.encode_leave())
            else:
                self._request(cpg.encode_leave(self.group, self.member.pid))

    def _request(self, message: bytes, payloads: Sequence[bytes] = (), safe: bool = False) -> None:
        def on_read() -> None:
            self.unaccepted -= 1
            if self._is_greedy:
                # A delivery is slightly larger than the request that caused it.
                taken = min(self.unread_bytes, len(message) + KIB // 4)
                self.unread_bytes -= taken
                self.read_bytes += taken
            for payload in payloads:
                key = key_of(self.group, payload)
                self._server.sent(self, key, safe)
                if safe and self.is_stream:
                    self._uncommitted.add(key)

        self.unaccepted += 1
        self._server.queue_request(ClientRequest(self.number, memoryview(message)), on_read)

    # -- from the daemon --------------------------------------------------------------------------

    def reply(self, message: memoryview) -> None:
        """Check that the daemon's reply reports success. Raises Violation otherwise."""
        if self.is_stream:
            frame = stream_protocol.decode_to_client(message)
            error = frame.error if isinstance(frame, stream_protocol.Reply) else CsError.OK
        else:
            error = decode_status(message)
        if error != CsError.OK:
            raise Violation(
                "client replies",
                self._server.now,
                f"request of client {self.member} failed with {error}",
            )

    def notify(self, message: memoryview) -> None:
        """Handle a message delivery or a membership change."""
        if self.is_stream:
            self._notify_stream(message)
        else:
            self._notify_libcpg(message)

    def _notify_stream(self, message: memoryview) -> None:
        match stream_protocol.decode_to_client(message):
            case stream_protocol.Batch(node_id, pid, batch, transitional):
                # Like the client library, drop malformed batches.
                with contextlib.suppress(WireError):
                    for payload in decode_batch(batch):
                        self._delivered(trace.Member(node_id, pid), payload)
                        if self._uncommitted:
                            self._committed(key_of(self.group, payload), transitional)
            case stream_protocol.View(members, joined, left, quorate):
                self._is_quorate = quorate
                self._viewed(members, joined, left)
            case _:
                pass

    def _notify_libcpg(self, message: memoryview) -> None:
        match message_id(message):
            case cpg.Response.DELIVER:
                event = cpg.decode_deliver(message)
                self._delivered(trace.Member(event.node_id, event.pid), event.payload)
            case cpg.Response.PARTIAL_DELIVER:
                self._assemble(cpg.decode_partial_deliver(message))
            case cpg.Response.CONFCHG:
                change = cpg.decode_confchg(message)
                self._viewed(change.members, change.joined, change.left)
            case _:
                pass

    def _assemble(self, part: cpg.PartialDeliver) -> None:
        sender = trace.Member(part.node_id, part.pid)
        if part.fragment == cpg.Fragment.FIRST:
            self._fragments[sender] = []
        pieces = self._fragments.get(sender)
        if pieces is None:
            return
        pieces.append(bytes(part.payload))
        if part.fragment == cpg.Fragment.LAST:
            self._delivered(sender, b"".join(self._fragments.pop(sender)))

    def _delivered(self, sender: trace.Member, payload: bytes | memoryview) -> None:
        self._server.delivered(self, sender, key_of(self.group, payload))

    def _committed(self, key: int, transitional: bool) -> None:
        if key in self._uncommitted:
            self._uncommitted.remove(key)
            doubt = explain_uncertain_commit(transitional=transitional, quorate=self._is_quorate)
            self._server.committed(self, key, doubt)

    def _viewed(
        self,
        members: Sequence[stream_protocol.Member | cpg.Member],
        joined: Sequence[stream_protocol.Member | cpg.Member],
        left: Sequence[stream_protocol.Member | cpg.Member],
    ) -> None:
        now = tuple(trace.Member(*entry[:2]) for entry in members)
        self._server.viewed(self, now, _with_reasons(joined), _with_reasons(left))
        if self.member in now and not self.joined:
            self.joined = True
            self._send_unsent()
        elif self.leaving and self.member not in now:
            self._server.end(self, died=False)

    def _send_unsent(self) -> None:
        while self._unsent and self.joined and not self.is_stalled:
            payloads, safe = self._unsent.popleft()
            self.send(payloads, safe=safe)


def _with_reasons(
    members: Sequence[stream_protocol.Member | cpg.Member],
) -> tuple[tuple[trace.Member, int], ...]:
    return tuple((trace.Member(*entry[:2]), entry[2]) for entry in members)


class SimulatedIpc:
    """The IPC layer and all simulated clients of one node."""

    def __init__(self, node: SimulatedNode) -> None:
        self._node = node
        self._numbers = count(1)
        self._pids = count(_FIRST_PID)
        self.clients: dict[ClientId, SimulatedClient] = {}
        self.bounds = READER_BOUNDS
        node.ipc = self

    @property
    def now(self) -> int:
        """The current virtual time, in nanoseconds."""
        return self._node.world.scheduler.now

    # -- for the workload -------------------------------------------------------------------------

    def open(self, group: bytes, *, is_stream: bool) -> SimulatedClient | None:
        """Start a client that joins `group`. Return None if the daemon is not running."""
        if not self._node.running:
            return None
        member = trace.Member(self._node.node, next(self._pids))
        client = SimulatedClient(self, ClientId(next(self._numbers)), member, group, is_stream)
        self.clients[client.number] = client
        self._add(trace.ClientStarted(self.now, self._node.process, member, group, is_stream))
        client.open()
        return client

    def pick(self, choice: int) -> SimulatedClient | None:
        """Return the client at index `choice` modulo the number of clients, or None if none."""
        clients = list(self.clients.values())
        return clients[choice % len(clients)] if clients else None

    def kill(self, client: SimulatedClient) -> None:
        """Kill a client, discarding any of its requests that the daemon has not read."""
        self._node.withdraw(client.number)
        self.end(client, died=True)

    def perform(self, action: ClientAction, payload_generator: PayloadGenerator) -> None:
        """Execute one client action from a plan."""
        client = self.pick(action.choice)
        if action.verb == "open":
            self.open(action.group, is_stream=action.is_stream)
        elif client is None:
            return
        elif action.verb in ("send", "die_sending"):
            client.send(
                [payload_generator.generate(size) for size in action.sizes], safe=action.safe
            )
            if action.verb == "die_sending":
                self.kill(client)
        elif action.verb == "doze":
            client.stall(action.stall_ns)
        elif action.verb == "leave":
            client.leave()
        else:
            self.kill(client)

    def stall_all(self) -> None:
        """Make all clients stop reading until they are woken."""
        for client in self.clients.values():
            client.is_stalled = True

    def wake_all(self) -> None:
        """Make all stalled clients resume reading."""
        for client in list(self.clients.values()):
            if client.is_stalled:
                client.wake()

    # -- for the clients --------------------------------------------------------------------------

    def queue_request(
        self, request: ClientConnected | ClientRequest, on_read: Callable[[], None] | None = None
    ) -> None:
        """Queue a request for the daemon. `on_read` is called when the daemon reads it."""
        self._node.offer(PendingRequest(request, on_read))

    def end(self, client: SimulatedClient, *, died: bool) -> None:
        """Remove a client that has exited, and notify the daemon."""
        if self.clients.pop(client.number, None) is not None:
            self._add(
                trace.ClientEnded(self.now, self._node.process, client.member, client.group, died)
            )
            self._node.post_notification(ClientDisconnected(client.number))

    def sent(self, client: SimulatedClient, key: int, safe: bool) -> None:
        """Record that the daemon has read a client's message."""
        process = self._node.process
        self._add(trace.GroupSent(self.now, process, client.member, client.group, key, safe))

    def delivered(self, client: SimulatedClient, sender: trace.Member, key: int) -> None:
        """Record that a client has received a message."""
        process = self._node.process
        self._add(trace.GroupDelivered(self.now, process, client.member, client.group, sender, key))

    def committed(self, client: SimulatedClient, key: int, doubt: str) -> None:
        """Record the outcome of a client's safe message."""
        process = self._node.process
        self._add(trace.GroupCommitted(self.now, process, client.member, client.group, key, doubt))

    def viewed(
        self,
        client: SimulatedClient,
        members: tuple[trace.Member, ...],
        joined: tuple[tuple[trace.Member, int], ...],
        left: tuple[tuple[trace.Member, int], ...],
    ) -> None:
        """Record that a client has received a view."""
        process, member, group = self._node.process, client.member, client.group
        self._add(trace.GroupViewed(self.now, process, member, group, members, joined, left))

    def call_later(self, nanoseconds: int, call: Callable[[], None]) -> None:
        """Schedule `call` to run after the given delay."""
        self._node.world.scheduler.after(nanoseconds, call)

    def queues(self) -> list[Queue]:
        """Return the read progress of each client."""
        return [
            Unread(number, client.unread_bytes, client.read_bytes)
            for number, client in self.clients.items()
        ]

    def _overflow(self, number: ClientId) -> None:
        """Disconnect a stalled client. Raises Violation if the client was merely slow."""
        client, core = self.clients[number], self._node.core
        if core is not None and number not in core.readers.stalled:
            text = (
                f"client {client.member} overflowed with {client.unread_bytes} unread bytes "
                "before it was considered stalled"
            )
            raise Violation("reader backpressure", self.now, text)
        self.kill(client)

    # -- for the node -----------------------------------------------------------------------------

    def handle_effect(self, effect: Reply | Notify | Disconnect) -> None:
        """Deliver an effect to its client, or drop it if the client has exited."""
        client = self.clients.get(effect.client)
        if client is None:
            return
        if client.is_stalled and isinstance(effect, Notify):
            client.unread_bytes += sum(map(len, effect.pieces))
            if client.unread_bytes > self.bounds.slow_bytes:
                self._node.post_notification(ClientBehind(client.number, is_slow=True))
            if client.unread_bytes > self.bounds.all_bytes:
                self._overflow(client.number)
                return
        match effect:
            case Reply():
                client.reply(memoryview(effect.message))
            case Notify():
                client.notify(memoryview(b"".join(effect.pieces)))
            case Disconnect(event=LogEvent.CLIENT_TOO_SLOW):
                self._overflow(client.number)
            case Disconnect():
                raise Violation(
                    "client replies",
                    self.now,
                    f"the daemon disconnected client {client.member}: {effect.reason}",
                )

    def on_daemon_exit(self) -> None:
        """Terminate all clients because their daemon has exited."""
        for client in list(self.clients.values()):
            self.end(client, died=True)

    def _add(self, record: trace.Record) -> None:
        self._node.world.trace.add(record)


def ipc_of(cluster: Cluster, node: NodeId) -> SimulatedIpc:
    """Return the simulated clients of a node that runs the services."""
    server = cluster.ipc[node]
    assert isinstance(server, SimulatedIpc)
    return server
