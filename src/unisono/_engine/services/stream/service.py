"""Stream clients: our own protocol with batches, on the same groups as libcpg's clients.

Interface:   wire.stream_protocol; the group "unisono" on the ring (wire.service.extension).
Corosync:    corosync exec/cpg.c, for the meaning.
Invariants:  a batch is not looked into as long as every member of the ring is Unisono; all ignore
             one that was ordered on any other ring, and its sender sends the messages as CPG.
"""

from collections.abc import Callable
from itertools import islice
from json import dumps
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from unisono._base.errors import CsError, WireError
from unisono._base.ids import Nanos, NodeId, Pid
from unisono._base.ipc_interface import DumpAsked, DumpReport, Notify
from unisono._base.ipc_interface import Service as ServiceId
from unisono._base.keyring_interface import KeyringAsked, KeyringDelivered, KeyringView
from unisono._base.limits import BATCH_BYTES_MAX, CPG_ATOMIC_BYTES_MAX
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Buffer, Delivered, Guarantee, Multicast
from unisono._base.wire import stream_protocol as stream
from unisono._base.wire.batch import HEADER_BYTES, WORD_BYTES, count_batch, decode_batch
from unisono._base.wire.ipc.cpg import Fragment
from unisono._base.wire.service import extension as ring
from unisono._base.wire.service.cpg import McastHeaders, PartialMcast
from unisono._base.wire.service.header import GROUP_EXTENSION
from unisono._engine.services.access import Role
from unisono._engine.services.cfg import Cfg
from unisono._engine.services.cpg import Cpg
from unisono._engine.services.cpg.groups import Group
from unisono._engine.services.service import Connection, Handler, SendAlone, Service, ServiceContext
from unisono._engine.services.stream.client import StreamClient

if TYPE_CHECKING:
    from unisono._base.status import Status

_BATCH_MESSAGES_MAX: Final = (BATCH_BYTES_MAX - HEADER_BYTES) // WORD_BYTES
"""More do not fit the largest batch, however short they are."""
_KEYS_REFUSED: Final = b'{"text":"only root and the daemon\'s own user may change keys"}'
_Query: TypeAlias = Callable[[StreamClient, stream.Query], bytes | None]
"""Gives the answer, if that is known at once."""


class Stream(Service):
    """The service, and the batches of this node that are on their way."""

    id = ServiceId.STREAM
    header = stream.KIND_HEADER
    connection = StreamClient

    def __init__(self, context: ServiceContext) -> None:
        super().__init__(context)
        self._cpg = context.find(Cpg)
        self._reload = context.find(Cfg).reload
        self.in_flight = 0
        """Own batches that are not yet ordered."""
        self.delivered = 0
        """Batches of groups seen."""
        self.requests = {stream.Kind.HELLO: Handler(self._on_hello)}
        """Until a client has said who it is."""
        self._greeted = self.requests | {
            stream.Kind.SEND: Handler(self._on_send, Role.WRITE),
            stream.Kind.JOIN: Handler(self._on_join, Role.WRITE),
            stream.Kind.LEAVE: Handler(self._on_leave, Role.WRITE),
            stream.Kind.QUERY: Handler(self._on_query),
            stream.Kind.KEYRING: Handler(self._on_keyring),
        }
        self._queries: dict[int, tuple[_Query, Role]] = {
            stream.What.STATUS: (self._on_status, Role.READ),
            stream.What.MEMBERS: (self._on_members, Role.READ),
            stream.What.DUMP: (self._on_dump, Role.ADMIN),
            stream.What.RELOAD: (self._on_reload, Role.ADMIN),
        }
        self.messages = {
            ring.BATCH: self.on_batch,
            ring.KEYRING: self.on_keyring,
        }

    def connected(self, connection: StreamClient) -> None:
        """A client may join once it has said HELLO."""
        self._cpg.connected(connection)

    def gone(self, connection: StreamClient) -> None:
        """It leaves, if it had not."""
        self._cpg.gone(connection)

    def refuse(self, connection: Connection, ident: int) -> Buffer:
        """No answer would be understood. WireError."""
        if stream.Kind.SEND not in connection.handlers:
            raise WireError("the first frame must be HELLO")
        raise WireError(f"a client sent a frame of kind {ident}")

    def sync_init(self, survivors: frozenset[NodeId]) -> None:
        """Keys are for the members."""
        if self.context.has_keyring:
            self.context.effects.append(KeyringView(self.context.members))

    def quorum_known(self) -> None:
        """Batches that were queued on an all-Unisono ring may have to be sent again first."""
        self.context.holds_clients = self.in_flight > 0 and not self.context.all_unisono

    def status(self) -> "Status":
        """Messages of either kind."""
        return {"messages": {"cpg": self._cpg.delivered, "batches": self.delivered}}

    # -- out ---------------------------------------------------------------------------------------

    def relay(
        self, connection: StreamClient, message: memoryview, try_fast_send: SendAlone, now: Nanos
    ) -> list[Any] | None:
        """A SEND while none of the client's is on its way: ordered, and delivered here, at once."""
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
            or not context.is_agreed
            or context.node_id not in group.nodes
            or group.name in self._cpg.held.names
        ):
            return None
        payload = ring.encode_batch(group.name, connection.pid, batch)
        effects = try_fast_send(GROUP_EXTENSION, payload, now)
        if effects is None:
            return None
        self.delivered += 1
        header = stream.batch_header(context.node_id, connection.pid, len(batch))
        pieces: list[Buffer] = [header, batch]
        effects[1:1] = [Notify(client, pieces) for client in group.stream]
        return effects

    def _on_send(self, client: StreamClient, frame: memoryview) -> None:
        # Every batch of a client passes here, whole or as CPG messages.
        sent = stream.decode_send(frame)
        if client.headers is None:
            return
        batch = sent.batch
        guarantee = Guarantee.SAFE if sent.safe else Guarantee.AGREED
        count = count_batch(batch)
        if count > _BATCH_MESSAGES_MAX:
            # Each message may have to leave alone: no client makes too many at once.
            raise WireError(f"batch of {count} messages")
        if not self.context.all_unisono:
            self._send_cpg(client.headers, decode_batch(batch), guarantee)
        elif count:
            client.batches.append(guarantee)
            self.in_flight += 1
            payload = ring.encode_batch(client.name, client.pid, batch)
            self.context.effects.append(Multicast(GROUP_EXTENSION, payload, guarantee))
        if client.name in self._cpg.held.names:
            self._cpg.held.hold(client.client, client.name)

    def _send_cpg(
        self, headers: McastHeaders, payloads: list[memoryview], guarantee: Guarantee
    ) -> None:
        for payload in payloads:
            length = len(payload)
            if length <= CPG_ATOMIC_BYTES_MAX:
                self.context.multicast(headers.header(length) + payload, guarantee)
                continue
            for fragment, piece in _fragments(payload):
                head = headers.partial_header(length, len(piece), fragment)
                self.context.multicast(head + piece, guarantee)

    # -- in ----------------------------------------------------------------------------------------

    def on_keyring(self, event: Delivered) -> None:
        """A message about authkeys, for those who hold them. WireError."""
        if self.context.has_keyring:
            body = bytes(ring.decode_body(event.payload))
            self.context.effects.append(KeyringDelivered(event.origin, body))

    def on_batch(self, event: Delivered) -> None:
        """A batch, for local members if the sender's node has a member. WireError."""
        message = ring.decode_batch(event.payload)
        is_valid = event.ring == self.context.all_unisono_ring
        if event.origin == self.context.node_id:
            self._settle(message, is_valid)
        if is_valid:
            self._deliver(event.origin, message)
        else:
            self.context.on_log(LogEvent.BATCH_STALE, event.origin, message.pid)

    def _settle(self, message: ring.Batch, is_valid: bool) -> None:
        """An own batch is ordered; when the ring had a Corosync member by then, send it again."""
        member = self._cpg.local(message.name, message.pid)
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
                self._send_cpg(headers, decode_batch(message.batch), guarantee)
        finally:
            self._cpg.batch_ordered(member)

    def _deliver(self, origin: NodeId, message: ring.Batch) -> None:
        self.delivered += 1
        group = self._cpg.groups.by_name.get(message.name)
        if group is None or origin not in group.nodes:
            self.context.on_log(LogEvent.SENDER_UNKNOWN, origin, message.pid)
            return
        batch = message.batch
        if group.stream:
            effects = self.context.effects
            flags = self.context.is_transitional
            header = stream.batch_header(origin, message.pid, len(batch), flags)
            pieces: list[Buffer] = [header, batch]
            for client in group.stream:
                effects.append(Notify(client, pieces))
        if group.libcpg:
            for payload in decode_batch(batch):
                self._deliver_libcpg(group, origin, message.pid, payload)

    def _deliver_libcpg(self, group: Group, origin: NodeId, pid: Pid, payload: memoryview) -> None:
        length = len(payload)
        if length <= CPG_ATOMIC_BYTES_MAX:
            self._cpg.deliver_libcpg(group, origin, pid, payload)
            return
        for fragment, piece in _fragments(payload):
            partial = PartialMcast(b"", length, pid, fragment, piece)
            self._cpg.deliver_partial(group, origin, partial)

    # -- requests ----------------------------------------------------------------------------------

    def _on_hello(self, client: StreamClient, frame: memoryview) -> bytes:
        hello = stream.decode_hello(frame)
        if hello.version != stream.VERSION:
            raise WireError(f"stream protocol version {hello.version} is not {stream.VERSION}")
        client.offer(self._greeted)
        return stream.encode_welcome(self.context.node_id, client.pid, self.context.ring)

    def _on_join(self, client: StreamClient, frame: memoryview) -> bytes:
        join = stream.decode_join(frame)
        error = self._cpg.join(client, join.name)
        if error is CsError.OK:
            client.wants_rings = join.rings
        return stream.encode_reply(stream.Kind.JOIN, error)

    def _on_leave(self, client: StreamClient, frame: memoryview) -> bytes:
        stream.decode_leave(frame)
        return stream.encode_reply(stream.Kind.LEAVE, self._cpg.leave(client))

    def _on_keyring(self, client: StreamClient, frame: memoryview) -> bytes | None:
        """Those who hold the keys answer."""
        asked = stream.decode_keyring(frame)
        if not self.context.has_keyring:
            return stream.encode_answer(asked.request, b"", CsError.NOT_SUPPORTED)
        if asked.verb != stream.Verb.SHOW and Role.ADMIN not in client.roles:
            return stream.encode_answer(asked.request, _KEYS_REFUSED, CsError.ACCESS)
        self.context.effects.append(
            KeyringAsked(
                client.client,
                asked.request,
                asked.verb,
                asked.is_forced,
                asked.timeout_ms,
                asked.argument,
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

    def _on_status(self, _client: StreamClient, _query: stream.Query) -> bytes:
        """With as many groups as fit into the answer."""
        status = self.context.status()
        body, groups = _encode(status), status["groups"]
        shown = len(groups)
        while len(body) > stream.ANSWER_BYTES_MAX and shown:
            shown //= 2
            status["groups"] = dict(islice(groups.items(), shown))
            status["groups_left_out"] = len(groups) - shown
            status["groups_held"] = status["groups_held"][:shown]
            body = _encode(status)
        return body

    def _on_members(self, _client: StreamClient, query: stream.Query) -> bytes:
        group = self._cpg.groups.by_name.get(query.argument)
        members = group.members if group is not None else []
        return stream.view_body([stream.Member(*one) for one in members])

    def dumped(self, connection: StreamClient, report: DumpReport) -> None:
        """The answer to a DUMP query."""
        answer = stream.encode_answer(report.request, report.text, report.error)
        self.context.reply(connection.client, answer)

    def _on_dump(self, client: StreamClient, query: stream.Query) -> None:
        asked = DumpAsked(client.client, query.request)
        self.context.effects.append(asked)

    def _on_reload(self, client: StreamClient, query: stream.Query) -> None:
        def answer(error: CsError, outcome: dict[str, Any]) -> None:
            body = dumps(outcome).encode()
            if len(body) > stream.ANSWER_BYTES_MAX:  # what very many nodes say is in their logs
                body = dumps({**outcome, "nodes": {}}).encode()
            self.context.reply(client.client, stream.encode_answer(query.request, body, error))

        self._reload.ask(answer)


def _encode(status: "Status") -> bytes:
    return dumps(status, separators=(",", ":")).encode()


def _fragments(payload: memoryview) -> list[tuple[Fragment, memoryview]]:
    """Pieces of at most CPG_ATOMIC_BYTES_MAX of a payload that is longer than that."""
    step: Final = CPG_ATOMIC_BYTES_MAX
    pieces = [payload[at : at + step] for at in range(0, len(payload), step)]
    kinds = [Fragment.FIRST] + [Fragment.CONTINUED] * (len(pieces) - 2) + [Fragment.LAST]
    return list(zip(kinds, pieces, strict=True))
