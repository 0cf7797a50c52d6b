"""The stream service: Unisono's batched client protocol, sharing process groups with libcpg.

While all members run Unisono, a batch crosses the ring as one opaque message. If a batch is ordered
on any other ring, all nodes ignore it and the sender resends its contents as CPG messages. Group
semantics are those of Corosync's exec/cpg.c.

Besides `Stream`, which orders messages, `Relay` carries unordered datagrams between the replicas in
a group. The formats are defined in `wire.stream_protocol` and `wire.service.extension`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice
from json import dumps
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from unisono._base.control import DumpReport, DumpRequested
from unisono._base.errors import CsError, WireError
from unisono._base.ids import MS, Buffer, ClientId, Credentials, Nanos, NodeId, Pid
from unisono._base.limits import BATCH_BYTES_MAX, CPG_ATOMIC_BYTES_MAX, KIB, MIB
from unisono._base.log_events import LogEvent
from unisono.engine.ipc_interface import DirectEvent, DirectRequest, Notify
from unisono.engine.ipc_interface import Service as ServiceId
from unisono.engine.ring_interface import (
    Delivered,
    Guarantee,
    KeyringDelivered,
    KeyringRequested,
    KeyringView,
    Multicast,
    StoreVote,
)
from unisono.engine.services.cfg import Cfg
from unisono.engine.services.cpg import Cpg
from unisono.engine.services.groups import Group, GroupChange, LocalMember, MemberState
from unisono.engine.services.service import (
    Connection,
    Handler,
    Role,
    Service,
    ServiceContext,
    TrySend,
)
from unisono.engine.wire import stream_protocol as stream
from unisono.engine.wire.ipc.cpg import Fragment
from unisono.engine.wire.service import extension
from unisono.engine.wire.service.cpg import McastHeaders, PartialMcast
from unisono.engine.wire.service.header import GROUP_EXTENSION
from unisono.engine.wire.service.reload import body_to_wire
from unisono.engine.wire.stream_protocol import (
    BATCH_HEADER_BYTES,
    BATCH_WORD_BYTES,
    DATAGRAM_FRAME,
    DATAGRAM_KIND,
    RELAY_CREDIT,
    RELAY_DATA,
    RELAY_OFFER,
    RELAY_PACKET,
    RELAY_PAYLOAD_BYTES_MAX,
    RELAY_POLL,
    count_batch,
    decode_batch,
)

if TYPE_CHECKING:
    from unisono.engine.status import Diagnosis, Status

_BATCH_MESSAGES_MAX: Final = (BATCH_BYTES_MAX - BATCH_HEADER_BYTES) // BATCH_WORD_BYTES
"""The largest number of messages that fit in a batch, even if all are empty."""
_KEYS_REFUSED: Final = b'{"text":"only root and the daemon\'s own user may change keys"}'
DIAGNOSIS_BYTES_MAX: Final = 800 * KIB
RELAY_WINDOW_BYTES: Final = MIB
"""The cost of the datagrams that may be in flight to one node."""
OVERHEAD_BYTES: Final = 2048
"""What a datagram costs in addition to its size."""
POLL_BYTES: Final = RELAY_WINDOW_BYTES // 4
POLL_INTERVAL_NS: Final = 10 * MS
"""The least time between two polls while the window is full."""
UNREAD_BYTES_MAX: Final = 2 * MIB
"""The backlog at which a client's datagrams are dropped, long before its group would wait."""
_OFFSET_MASK: Final = 0xFFFF_FFFF
_Query: TypeAlias = Callable[["StreamClient", stream.Query], bytes | None]
"""A query handler. It returns the response body, or None if the response is deferred."""


class StreamClient(LocalMember):
    """A connection that speaks the stream protocol.

    Each view is sent together with the quorum state that applies to it, so views are deferred while
    the services synchronise.
    """

    __slots__ = ("_deferred", "_sent_quorate", "group", "is_direct", "uses_relay")

    def __init__(self, service: Service, client: ClientId, credentials: Credentials) -> None:
        super().__init__(service, client, credentials)
        self.group: Group | None = None
        """The group whose messages the client receives, or None."""
        self.is_direct = False
        """Whether the client exchanges records instead of frames."""
        self.uses_relay = False
        """Whether the client and the daemon have agreed on DATAGRAM frames."""
        self._deferred: list[GroupChange | stream.Ring] = []
        """The group and ring changes that are waiting for the quorum state."""
        self._sent_quorate: bool | None = None
        """The quorum state that was last sent to the client."""

    def attach(self, group: Group) -> None:
        """Start delivering the group's messages as BATCH frames."""
        group.stream.append(self.client)
        self.group = group
        if self.is_direct:
            assert group.stream == [self.client]
            group.direct = self.client

    def detach(self, group: Group) -> None:
        """Stop delivering the group's messages."""
        if self.client in group.stream:
            group.stream.remove(self.client)
            group.direct = None
        self.group = None

    def group_changed(self, change: GroupChange) -> None:
        """Send a VIEW frame as soon as the quorum state is known."""
        self._enqueue(change)

    def ring_changed(self, *, joined: bool) -> None:
        """Send a RING frame if the client subscribed to them when it joined."""
        del joined
        if self.wants_rings:
            self._enqueue(stream.Ring(self.context.ring, list(self.context.members)))

    def _enqueue(self, change: GroupChange | stream.Ring) -> None:
        self._deferred.append(change)
        # Transitional changes must stay in order with messages, which are never deferred.
        if self.context.is_synced or self.context.is_transitional:
            self.flush_changes(self.context.is_quorate)

    def flush_changes(self, quorate: bool | None) -> None:
        """Send the deferred frames, adding a VIEW if only the quorum state has changed."""
        changes, self._deferred = self._deferred, []
        group = self.group
        quorum_changed = quorate is not None and quorate is not self._sent_quorate
        # A client that is leaving still receives its own messages, and settles commits with them.
        is_member = self.state in (MemberState.JOINED, MemberState.LEAVE_STARTED)
        if quorum_changed and group is not None and is_member:
            if not any(isinstance(change, GroupChange) for change in changes):
                changes.insert(0, GroupChange(group, (), ()))
        for change in changes:
            if isinstance(change, GroupChange):
                self._send_view(change, bool(quorate))
            elif self.is_direct:
                self.send_record(change)
            else:
                self.context.notify(self.client, stream.encode_ring(change.ring, change.members))

    def _send_view(self, change: GroupChange, quorate: bool) -> None:
        self._sent_quorate = quorate
        if self.is_direct:
            self.send_record(change.as_record(quorate=quorate))
        else:
            self.context.notify(self.client, change.as_view(quorate=quorate))

    def send_record(self, record: stream.ToClient) -> None:
        """Send a reply or an event to a direct client."""
        self.context.effects.append(DirectEvent(self.client, record))


class Stream(Service):
    """The service that handles stream clients and tracks this node's in-flight batches."""

    id = ServiceId.STREAM
    header = stream.KIND_HEADER
    connection = StreamClient

    def __init__(self, context: ServiceContext) -> None:
        super().__init__(context)
        self._cpg = context.find(Cpg)
        self._reload = context.find(Cfg).reload
        self._store_quorums: dict[ClientId, int] = {}
        """The argument of each connection's last VOTE query."""
        self._published_quorum = 0
        self.in_flight = 0
        """The number of this node's batches that have not been ordered yet."""
        self.delivered = 0
        """The number of batches received from the ring."""
        self.requests = {stream.Kind.HELLO: Handler(self._on_hello)}
        """The requests allowed before the handshake."""
        self._session_requests = self.requests | {
            stream.Kind.SEND: Handler(self._on_send, Role.WRITE),
            stream.Kind.JOIN: Handler(self._on_join, Role.WRITE),
            stream.Kind.LEAVE: Handler(self._on_leave, Role.WRITE),
            stream.Kind.QUERY: Handler(self._on_query),
            stream.Kind.KEYRING: Handler(self._on_keyring),
        }
        self._queries: dict[int, tuple[_Query, Role]] = {
            stream.QueryType.STATUS: (self._on_status, Role.READ),
            stream.QueryType.MEMBERS: (self._on_members, Role.READ),
            stream.QueryType.REPLICA: (self._on_replica, Role.READ),
            stream.QueryType.VOTE: (self._on_vote, Role.WRITE),
            stream.QueryType.DUMP: (self._on_dump, Role.ADMIN),
            stream.QueryType.RELOAD: (self._on_reload, Role.ADMIN),
        }
        self.messages = {
            extension.BATCH: self.on_batch,
            extension.KEYRING: self.on_keyring,
        }
        self.reports = {DirectRequest: self._on_direct}

    def connected(self, connection: StreamClient) -> None:
        """Register the connection with the CPG service."""
        self._cpg.connected(connection)

    def disconnected(self, connection: StreamClient) -> None:
        """Remove the client from its group, and withdraw its vote."""
        self._cpg.disconnected(connection)
        if self._store_quorums.pop(connection.client, 0):
            self._publish_vote()

    def reject(self, connection: Connection, handler_id: int) -> Buffer:
        """Disconnect the client by raising WireError; the protocol has no generic error reply."""
        if stream.Kind.SEND not in connection.handlers:
            raise WireError(f"the first frame must be HELLO, got frame kind {handler_id}")
        raise WireError(f"unexpected frame kind {handler_id} from client")

    def sync_init(self, survivors: frozenset[NodeId]) -> None:
        """Report the new membership to the keyring."""
        if self.context.has_keyring:
            self.context.effects.append(KeyringView(self.context.members))

    def quorum_known(self) -> None:
        """Pause clients on a mixed ring until the in-flight batches have been resent."""
        self.context.holds_clients = self.in_flight > 0 and not self.context.all_unisono
        self._publish_vote()

    def status(self) -> Status:
        """Return the numbers of CPG messages and batches received, and the supported levels."""
        return {
            "messages": {"cpg": self._cpg.delivered, "batches": self.delivered},
            "relayed": dict(self.context.relayed or {}),
            "stream_levels": list(stream.STREAM_LEVELS),
        }

    # -- sending -----------------------------------------------------------------------------------

    def relay(
        self, connection: StreamClient, message: memoryview, try_send: TrySend, now: Nanos
    ) -> list[Any] | None:
        """Order and locally deliver a SEND in one step, if the client has no batch in flight."""
        batch = stream.split_send(message)
        group = connection.group
        context = self.context
        if (
            batch is None
            or group is None
            or group.libcpg
            or connection.headers is None
            or connection.batches
            or not context.all_unisono
            or not context.is_synced
            or context.node_id not in group.nodes
            or group.name in self._cpg.held.names
        ):
            return None
        payload = extension.encode_batch(group.name, connection.pid, batch)
        effects = try_send(GROUP_EXTENSION, payload, now)
        if effects is None:
            return None
        self.delivered += 1
        header = stream.batch_header(context.node_id, connection.pid, len(batch))
        buffers: list[Buffer] = [header, batch]
        effects[1:1] = [Notify(client, buffers) for client in group.stream]
        return effects

    def _on_send(self, client: StreamClient, frame: memoryview) -> None:
        self._send(client, stream.decode_send(frame))

    def _send(self, client: StreamClient, sent: stream.Send) -> None:
        # Hot path: send the batch whole, or as separate CPG messages on a mixed ring.
        if client.headers is None:
            return
        batch = sent.batch
        guarantee = Guarantee.SAFE if sent.safe else Guarantee.AGREED
        count = count_batch(batch)
        if count > _BATCH_MESSAGES_MAX:
            # Each message may have to be sent separately, so limit the work per request.
            raise WireError(f"too many messages in batch: {count} (maximum {_BATCH_MESSAGES_MAX})")
        if not self.context.all_unisono:
            self._send_cpg(client.client, client.headers, decode_batch(batch), guarantee)
        elif count:
            payload = extension.encode_batch(client.name, client.pid, batch)
            client.batches.append(guarantee)
            self.in_flight += 1
            self.context.effects.append(
                Multicast(GROUP_EXTENSION, payload, guarantee, client.client)
            )
        if client.name in self._cpg.held.names:
            self._cpg.held.hold(client)

    def _send_cpg(
        self,
        client: ClientId,
        headers: McastHeaders,
        payloads: list[memoryview],
        guarantee: Guarantee,
    ) -> None:
        for payload in payloads:
            length = len(payload)
            if length <= CPG_ATOMIC_BYTES_MAX:
                self.context.multicast(headers.header(length) + payload, guarantee, client)
                continue
            for fragment, chunk in _fragments(payload):
                head = headers.partial_header(length, len(chunk), fragment)
                self.context.multicast(head + chunk, guarantee, client)

    # -- receiving ---------------------------------------------------------------------------------

    def on_keyring(self, event: Delivered) -> None:
        """Forward a key management message to the keyring, if there is one."""
        if self.context.has_keyring:
            body = bytes(extension.decode_body(event.payload))
            self.context.effects.append(KeyringDelivered(event.origin, body))

    def on_batch(self, event: Delivered) -> None:
        """Deliver a batch locally, provided that it was ordered on an all-Unisono ring."""
        name, pid, batch = extension.decode_batch(event.payload)
        origin, context = event.origin, self.context
        is_valid = event.ring == context.all_unisono_ring
        if origin == context.node_id:
            self._retire(name, pid, batch, is_valid=is_valid)
        if not is_valid:
            context.on_log(LogEvent.BATCH_STALE, origin, pid)
            return
        self.delivered += 1
        group = self._cpg.groups.by_name.get(name)
        if group is None or origin not in group.nodes:
            context.on_log(LogEvent.SENDER_UNKNOWN, origin, pid)
            return
        if group.stream:
            self._cpg.deliver_batch(group, origin, pid, batch)
        if group.libcpg:
            for payload in decode_batch(batch):
                self._deliver_libcpg(group, origin, pid, payload)

    def _retire(self, name: bytes, pid: Pid, batch: memoryview, *, is_valid: bool) -> None:
        """Retire one of this node's batches, resending it as CPG messages if it is not valid."""
        member = self._cpg.local(name, pid)
        if member is None or not member.batches:
            return
        guarantee = member.batches.popleft()
        self.in_flight -= 1
        if not self.in_flight:
            self.context.holds_clients = False
        try:
            if not is_valid:
                self.context.on_log(LogEvent.BATCH_RESENT, member.client)
                headers = McastHeaders(member.name, member.pid, self.context.node_id)
                self._send_cpg(member.client, headers, decode_batch(batch), guarantee)
        finally:
            self._cpg.batch_ordered(member)

    def _deliver_libcpg(self, group: Group, origin: NodeId, pid: Pid, payload: memoryview) -> None:
        length = len(payload)
        if length <= CPG_ATOMIC_BYTES_MAX:
            self._cpg.deliver_libcpg(group, origin, pid, payload)
            return
        for fragment, chunk in _fragments(payload):
            partial = PartialMcast(b"", length, pid, fragment, chunk)
            self._cpg.deliver_partial(group, origin, partial)

    # -- requests ----------------------------------------------------------------------------------

    def _on_direct(self, direct: DirectRequest) -> None:
        """Serve this process's own client, which has every role and the same protocol level."""
        client, context = self._cpg.members.get(direct.client), self.context
        if client is None:  # a member that is stopping has dismissed this replica
            return
        assert isinstance(client, StreamClient)
        match request := direct.request:
            case stream.Send():
                self._send(client, request)
            case stream.Hello():
                client.is_direct, level = True, stream.STREAM_LEVELS.high
                client.send_record(stream.Welcome(level, context.node_id, client.pid, context.ring))
            case stream.Join():
                client.send_record(stream.Reply(stream.Kind.JOIN, self._join(client, request)))
            case stream.Leave():
                client.send_record(stream.Reply(stream.Kind.LEAVE, self._cpg.leave(client)))
            case _:
                assert isinstance(request, stream.Query)
                body = self._queries[request.what][0](client, request)
                assert body is not None
                client.send_record(stream.Answer(request.request, CsError.OK, memoryview(body)))

    def _on_hello(self, client: StreamClient, frame: memoryview) -> bytes:
        ours, theirs = stream.THIS_PROCESS, stream.decode_hello(frame).announcement
        if (level := ours.level_with(theirs)) is not None:
            client.set_handlers(self._session_requests)
            return stream.encode_welcome(self.context.node_id, client.pid, self.context.ring, level)
        self.context.reply(client.client, stream.encode_incompatible(ours))
        raise WireError(stream.describe_mismatch(f"process {client.pid}", theirs))

    def _on_join(self, client: StreamClient, frame: memoryview) -> bytes:
        return stream.encode_reply(stream.Kind.JOIN, self._join(client, stream.decode_join(frame)))

    def _join(self, client: StreamClient, join: stream.Join) -> CsError:
        error = self._cpg.join(client, join.name)
        if error is CsError.OK:
            client.wants_rings = join.rings
        return error

    def _on_leave(self, client: StreamClient, frame: memoryview) -> bytes:
        stream.decode_leave(frame)
        return stream.encode_reply(stream.Kind.LEAVE, self._cpg.leave(client))

    def _on_keyring(self, client: StreamClient, frame: memoryview) -> bytes | None:
        """Check a keyring request's permissions and forward it to the keyring, which replies."""
        request = stream.decode_keyring(frame)
        if not self.context.has_keyring:
            return stream.encode_answer(request.request, b"", CsError.NOT_SUPPORTED)
        if request.verb != stream.Verb.SHOW and Role.ADMIN not in client.roles:
            return stream.encode_answer(request.request, _KEYS_REFUSED, CsError.ACCESS)
        self.context.effects.append(
            KeyringRequested(
                client.client,
                request.request,
                request.verb,
                request.is_forced,
                request.timeout_ms,
                request.argument,
            )
        )
        return None

    def _on_query(self, client: StreamClient, frame: memoryview) -> bytes | None:
        query = stream.decode_query(frame)
        if query.what not in self._queries:
            return stream.encode_answer(query.request, b"", CsError.NOT_SUPPORTED)
        handle, role = self._queries[query.what]
        if role not in client.roles:
            return stream.encode_answer(query.request, b"", CsError.ACCESS)
        body = handle(client, query)
        return None if body is None else stream.encode_answer(query.request, body)

    def _on_status(self, _client: StreamClient, query: stream.Query) -> bytes:
        """Return the status as JSON, omitting entries until it fits in one response."""
        status = self.context.status()
        if query.argument == stream.WITH_DIAGNOSIS and self.context.diagnosis is not None:
            status["diagnosis"] = limit_diagnosis(self.context.diagnosis(), status["node_id"])
        body, groups = _encode_status(status), status["groups"]
        shown = len(groups)
        while len(body) > stream.ANSWER_BYTES_MAX and shown:
            shown //= 2
            status["groups"] = dict(islice(groups.items(), shown))
            status["groups_left_out"] = len(groups) - shown
            status["groups_held"] = status["groups_held"][:shown]
            body = _encode_status(status)
        return body

    def _on_members(self, _client: StreamClient, query: stream.Query) -> bytes:
        group = self._cpg.groups.by_name.get(query.argument)
        members = group.members if group is not None else []
        return stream.view_body([stream.Member(*member) for member in members])

    def _on_replica(self, client: StreamClient, query: stream.Query) -> bytes:
        client.is_replica = True
        client.uses_relay = query.argument == RELAY_OFFER and self.context.relayed is not None
        return RELAY_OFFER if client.uses_relay else b""

    def _on_vote(self, client: StreamClient, query: stream.Query) -> bytes | None:
        # A vote can take another node out of the ring, so the right to connect is not enough.
        grant = f"{stream.MEMBER_GRANT_PREFIX}{client.credentials.uid}"
        if Role.ADMIN not in client.roles and self.context.key(grant) != 1:
            refusal = stream.encode_answer(query.request, b"", CsError.ACCESS)
            self.context.reply(client.client, refusal)
            return None
        if len(query.argument) != 1:
            raise WireError(f"invalid vote of {len(query.argument)} bytes: expected 1")
        self._store_quorums[client.client] = query.argument[0]
        self._publish_vote()
        return b""

    def _publish_vote(self) -> None:
        """Notify the health monitor, unless a member would ignore votes and choose another ring."""
        quorum = max(self._store_quorums.values(), default=0) if self.context.all_unisono else 0
        if quorum != self._published_quorum:
            self._published_quorum = quorum
            self.context.effects.append(StoreVote(quorum, is_guest=True))

    def on_dumped(self, connection: StreamClient, report: DumpReport) -> None:
        """Send the response to a DUMP query."""
        answer = stream.encode_answer(report.request, report.text, report.error)
        self.context.reply(connection.client, answer)

    def _on_dump(self, client: StreamClient, query: stream.Query) -> None:
        request = DumpRequested(client.client, query.request)
        self.context.effects.append(request)

    def _on_reload(self, client: StreamClient, query: stream.Query) -> None:
        def answer(error: CsError, outcome: dict[str, Any]) -> None:
            nodes = {node: body_to_wire(report) for node, report in outcome["nodes"].items()}
            body = dumps({**outcome, "nodes": nodes}).encode()
            if len(body) > stream.ANSWER_BYTES_MAX:  # too many reports; each node logs its own
                body = dumps({**outcome, "nodes": {}}).encode()
            self.context.reply(client.client, stream.encode_answer(query.request, body, error))

        self._reload.start(answer)


def _fragments(payload: memoryview) -> list[tuple[Fragment, memoryview]]:
    """Split a payload that exceeds CPG_ATOMIC_BYTES_MAX into fragments of at most that size."""
    step: Final = CPG_ATOMIC_BYTES_MAX
    buffers = [payload[index : index + step] for index in range(0, len(payload), step)]
    kinds = [Fragment.FIRST] + [Fragment.CONTINUED] * (len(buffers) - 2) + [Fragment.LAST]
    return list(zip(kinds, buffers, strict=True))


def _encode_status(status: Status) -> bytes:
    return dumps(status, separators=(",", ":")).encode()


def limit_diagnosis(diagnosis: Diagnosis, local_node: int) -> Diagnosis:
    """Drop the first half of the largest list until `diagnosis` fits, and return it.

    Otherwise the status of a large cluster would not fit in one response. The row of `local_node`
    is always kept.
    """
    local_rows = [row for row in diagnosis["matrix"] if row["node"] == local_node]
    peer_rows = [row for row in diagnosis["matrix"] if row["node"] != local_node]
    lists: list[list[Any]] = [
        diagnosis["series"]["links"],
        diagnosis["observations"],
        diagnosis["incidents"],
        peer_rows,
    ]
    sizes = [_json_size(entries) for entries in lists]
    bytes_max = DIAGNOSIS_BYTES_MAX - _json_size(local_rows)
    while sum(sizes) > bytes_max:
        largest = sizes.index(max(sizes))
        del lists[largest][: (len(lists[largest]) + 1) // 2]
        sizes[largest] = _json_size(lists[largest])
        diagnosis["is_truncated"] = True
    diagnosis["matrix"] = sorted(local_rows + peer_rows, key=lambda row: row["node"])
    return diagnosis


def _json_size(entries: list[Any]) -> int:
    return len(dumps(entries, separators=(",", ":")))


class Relay:
    """One daemon's relay of unordered, unreliable datagrams between the replicas in a group.

    They share the ring's transport but bypass the ring and the node core. The sender's daemon
    supplies its PID and group, and the transport its node.

    Nothing is queued for the network. Credit-based flow control (Kung, Blackwell and Chapman, 1994)
    limits what can be ahead of the token in another daemon's socket, and the excess is dropped.
    """

    def __init__(
        self,
        context: ServiceContext,
        transmit: Callable[[NodeId, bytes], None],
        deliver: Callable[[ClientId, bytes], None],
        clock: Callable[[], int],
    ) -> None:
        """Offer the relay to the replicas that connect from now on.

        Args:
            context: The state of the daemon's services.
            transmit: Sends a packet to another node's relay.
            deliver: Sends a frame to a client, unless it has `UNREAD_BYTES_MAX` unread.
            clock: Returns the monotonic time in nanoseconds.
        """
        self._context = context
        self._cpg = context.find(Cpg)
        self._transmit = transmit
        self._deliver = deliver
        self._clock = clock
        self._windows: defaultdict[NodeId, _Window] = defaultdict(_Window)
        self._counts = context.relayed = {"sent": 0, "received": 0, "dropped": 0, "malformed": 0}

    def on_frame(self, client: ClientId, frame: memoryview) -> None:
        """Forward or drop a client's DATAGRAM frame. Raises WireError if it is invalid."""
        sender, payload = self._cpg.members.get(client), frame[DATAGRAM_FRAME.size :]
        if sender is None:  # a daemon that is stopping has dismissed this replica
            self._counts["dropped"] += 1
            return
        if type(sender) is not StreamClient or not sender.uses_relay:
            raise WireError("unexpected DATAGRAM frame: the client has not asked for the relay")
        if not 0 < (size := len(payload)) <= RELAY_PAYLOAD_BYTES_MAX:
            raise WireError(
                f"invalid datagram size {size}: expected 1 to {RELAY_PAYLOAD_BYTES_MAX} bytes"
            )
        _, _, node, pid = DATAGRAM_FRAME.unpack_from(frame)
        context, group = self._context, sender.group
        if group is None or node not in group.nodes:
            self._counts["dropped"] += 1
        elif node == context.node_id:
            self._pass_to_client(group.name, pid, node, sender.pid, payload)
        elif context.is_synced and context.all_unisono:
            self._send(sender, node, pid, payload)
        else:
            self._counts["dropped"] += 1

    def _send(self, sender: StreamClient, node: NodeId, pid: Pid, payload: memoryview) -> None:
        window, cost = self._windows[node], len(payload) + OVERHEAD_BYTES
        if window.in_flight + cost <= RELAY_WINDOW_BYTES:
            window.in_flight += cost
            window.offset = window.offset + cost & _OFFSET_MASK
            head = RELAY_PACKET.pack(RELAY_DATA, len(sender.name), window.offset, sender.pid, pid)
            self._transmit(node, head + sender.name + payload)
            self._counts["sent"] += 1
            must_poll = window.offset % POLL_BYTES < cost
        else:
            self._counts["dropped"] += 1
            must_poll = self._clock() >= window.next_poll_ns
        if must_poll:
            window.next_poll_ns = self._clock() + POLL_INTERVAL_NS
            self._transmit(node, RELAY_PACKET.pack(RELAY_POLL, 0, window.offset, 0, 0))

    def on_packet(self, packet: memoryview, node: NodeId) -> None:
        """Process a packet from another node's relay."""
        if len(packet) < RELAY_PACKET.size:
            self._counts["malformed"] += 1
            return
        kind, name_bytes, offset, sender, target = RELAY_PACKET.unpack_from(packet)
        start = RELAY_PACKET.size + name_bytes
        if kind == RELAY_DATA and start < len(packet):
            name = bytes(packet[RELAY_PACKET.size : start])
            self._pass_to_client(name, target, node, sender, packet[start:])
        elif kind == RELAY_POLL:
            self._transmit(node, RELAY_PACKET.pack(RELAY_CREDIT, 0, offset, 0, 0))
        elif kind == RELAY_CREDIT and (window := self._windows.get(node)):
            window.in_flight = min(window.in_flight, window.offset - offset & _OFFSET_MASK)
        else:
            self._counts["malformed"] += 1

    def _pass_to_client(
        self, name: bytes, pid: Pid, node: NodeId, sender: Pid, payload: memoryview
    ) -> None:
        target = self._cpg.local(name, pid)
        group = target.group if type(target) is StreamClient and target.uses_relay else None
        if target is None or group is None or node not in group.nodes:
            self._counts["dropped"] += 1
            return
        self._counts["received"] += 1
        head = DATAGRAM_FRAME.pack(DATAGRAM_FRAME.size + len(payload), DATAGRAM_KIND, node, sender)
        self._deliver(target.client, head + payload)


@dataclass(slots=True)
class _Window:
    offset: int = 0
    in_flight: int = 0
    next_poll_ns: int = 0
