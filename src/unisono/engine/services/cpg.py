"""The CPG service (id 2): totally ordered joins, leaves and messages for process groups.

Joins and leaves take effect on delivery, so every node applies them in the same order. After a
membership change, the join lists are authoritative and replace whatever was known about other
nodes' processes. A client can join only under the pid that the kernel reports for it, and cannot
claim more payload than it has sent.

`Cpg` handles libcpg's requests as in Corosync's exec/cpg.c. It collects the `Joinlists` while the
services synchronise, and pauses the senders to `HeldGroups`. The table of groups is in the module
`groups`, `stream` handles Unisono's own protocol, and the IPC server manages zero-copy buffers.

A busy libcpg client's messages arrive by the hundred. Dispatching each of them through the IPC
layer, the core and the services would cost more than everything else that a daemon does.
`Cpg.encode_run` and `Cpg.deliver` therefore convert a run of multicasts in one pass, from requests
and into DELIVER events. A single message is a run of one.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable
from itertools import count
from typing import TYPE_CHECKING, Any, Final

from unisono._base.errors import CsError, WireError
from unisono._base.ids import Buffer, ClientId, Credentials, Nanos, NodeId, Pid
from unisono._base.limits import HELD_GROUPS_MAX
from unisono._base.log_events import LogEvent
from unisono.engine.ipc_interface import (
    DirectEvent,
    HoldClient,
    Notify,
    NotifyAll,
    ReadersBehind,
    ReleaseClient,
)
from unisono.engine.ipc_interface import Service as ServiceId
from unisono.engine.limits import (
    CPG_LISTED_PER_USER_MAX,
    CPG_PROCESSES_MAX,
    ITERATIONS_PER_CLIENT_MAX,
)
from unisono.engine.ring_interface import Delivered, Guarantee, Multicast
from unisono.engine.services.groups import (
    Group,
    GroupChange,
    Groups,
    LocalMember,
    MemberState,
)
from unisono.engine.services.service import Handler, Role, Service, ServiceContext, TrySend
from unisono.engine.wire.ipc import cpg as ipc
from unisono.engine.wire.ipc.cpg import (
    Member,
    Reason,
    Request,
    Response,
    agreed_payload,
    encode_totem_confchg,
)
from unisono.engine.wire.ipc.qb import encode_status
from unisono.engine.wire.service import cpg as wire
from unisono.engine.wire.service import extension
from unisono.engine.wire.service.cpg import MCAST_BYTES, Process
from unisono.engine.wire.service.header import GROUP_EXTENSION, GROUP_SERVICES
from unisono.engine.wire.stream_protocol import Batch, batch_header, encode_batch

if TYPE_CHECKING:
    from unisono.engine.status import GroupMember, Status

_SAFE: Final = ipc.GUARANTEE_SAFE
_AGREED: Final = Guarantee.AGREED
_IterationEntry = tuple[bytes, NodeId, Pid]


class CpgClient(LocalMember):
    """A libcpg connection (struct cpg_pd in Corosync's exec/cpg.c)."""

    __slots__ = ("changes", "changes_at_first_fragment", "handles", "iterations")

    def __init__(self, service: Service, client: ClientId, credentials: Credentials) -> None:
        super().__init__(service, client, credentials)
        self.iterations: dict[int, list[_IterationEntry]] = {}
        self.handles = count(1)
        self.changes = 0
        """The number of group changes sent to the client. A fragmented message must not span one.
        """
        self.changes_at_first_fragment = 0

    def attach(self, group: Group) -> None:
        """Start delivering the group's messages as DELIVER events."""
        group.libcpg.append(self.client)

    def detach(self, group: Group) -> None:
        """Stop delivering the group's messages."""
        if self.client in group.libcpg:
            group.libcpg.remove(self.client)

    def group_changed(self, change: GroupChange) -> None:
        """Send a CONFCHG event."""
        self.changes += 1
        self.context.notify(self.client, change.as_confchg())

    def ring_changed(self, *, joined: bool) -> None:
        """Send a TOTEM_CONFCHG event: always after synchronisation, and on request after a join."""
        if self.wants_rings or not joined:
            context = self.context
            context.notify(self.client, encode_totem_confchg(context.ring, context.members))

    def flush_changes(self, quorate: bool | None) -> None:
        """Do nothing: libcpg views carry no quorum state, so they are never deferred."""


class Cpg(Service):
    """The service that maintains process groups for both libcpg and stream clients."""

    id = ServiceId.CPG
    connection = CpgClient
    has_phase = True

    def __init__(self, context: ServiceContext) -> None:
        super().__init__(context)
        self.groups = Groups()
        self.members: dict[int, LocalMember] = {}
        """All libcpg and stream connections, by client id."""
        self._local_members: dict[tuple[bytes, Pid], LocalMember] = {}
        """Local members by (group, pid), from the join request until the leave is delivered."""
        self._joinlists = Joinlists()
        self._deferred_leaves: list[Multicast] = []
        """Leaves deferred until synchronisation ends. Messages sent during synchronisation overtake
        those already queued, so a leave could otherwise overtake its own join.
        """
        self.held = HeldGroups(context)
        """The groups that are under back-pressure."""
        self._buffered_entries: Counter[int] = Counter()
        """The number of entries buffered in open iterations, by uid."""
        self.delivered = 0
        """The number of group messages received from the ring, with or without a local recipient.
        """
        self.requests = {
            Request.JOIN: Handler(self._on_join, Role.WRITE, Response.JOIN),
            Request.LEAVE: Handler(self._on_leave, Role.WRITE, Response.LEAVE),
            Request.MCAST: Handler(self._on_send, Role.WRITE, Response.MCAST),
            Request.PARTIAL_MCAST: Handler(
                self._on_partial_send, Role.WRITE, Response.PARTIAL_SEND
            ),
            Request.MEMBERSHIP: Handler(self._on_membership),
            Request.LOCAL_GET: Handler(self._on_local_get),
            Request.ITERATION_INITIALIZE: Handler(self._on_iteration_initialize),
            Request.ITERATION_NEXT: Handler(self._on_iteration_next),
            Request.ITERATION_FINALIZE: Handler(self._on_iteration_finalize),
            Request.FINALIZE: Handler(self._on_finalize),
            Request.ZC_EXECUTE: Handler(self._on_zc_send, Role.WRITE, Response.MCAST),
        }
        self.messages = {
            wire.PROCJOIN: self.on_procjoin,
            wire.PROCLEAVE: self.on_procleave,
            wire.JOINLIST: self.on_joinlist,
            wire.MCAST: self.on_stray_mcast,
            wire.DOWNLIST: self.on_downlist,
            wire.PARTIAL_MCAST: self.on_partial_mcast,
            extension.HELD: self.on_held,
        }
        self.reports = {ReadersBehind: self._on_readers_behind}

    def connected(self, connection: LocalMember) -> None:
        """Register a new connection."""
        self.members[connection.client] = connection

    def disconnected(self, connection: LocalMember) -> None:
        """Remove the client from its group and release its iterations."""
        self.depart(connection)
        if isinstance(connection, CpgClient):
            listed = sum(map(len, connection.iterations.values()))
            self._buffered_entries[connection.credentials.uid] -= listed

    def status(self) -> "Status":
        """Return the members of each group and the names of the held groups."""
        groups: dict[str, list[GroupMember]] = {
            name.decode("utf-8", "backslashreplace"): [
                {"node": member.node_id, "pid": member.pid} for member in group.members
            ]
            for name, group in sorted(self.groups.by_name.items())
        }
        held = [name.decode("utf-8", "backslashreplace") for name in sorted(self.held.names)]
        return {"groups": groups, "groups_held": held, "lagging_nodes": self.held.lagging_nodes}

    # -- joins and leaves of local clients ---------------------------------------------------------

    def join(self, member: LocalMember, name: bytes) -> CsError:
        """Start a join. If this returns OK, the client will receive a view that includes it."""
        if member.is_closed:  # a request after FINALIZE
            return CsError.BAD_HANDLE
        key = (name, member.pid)
        other = self._local_members.get(key)
        if other is not None:
            return CsError.TRY_AGAIN if other.is_closed else CsError.EXIST
        if self.groups.has(name, self.context.node_id, member.pid):
            return CsError.TRY_AGAIN
        if member.state is MemberState.LEAVE_STARTED:
            return CsError.BUSY
        if self.groups.count >= CPG_PROCESSES_MAX:
            return CsError.NO_RESOURCES
        if member.state is not MemberState.UNJOINED:
            return CsError.EXIST
        member.state = MemberState.JOIN_STARTED
        member.name = name
        member.headers = wire.McastHeaders(name, member.pid, self.context.node_id)
        self._local_members[key] = member
        join = wire.encode_procjoin(name, member.pid, Reason.JOIN)
        self.context.multicast(join, client=member.client)
        return CsError.OK

    def leave(self, member: LocalMember) -> CsError:
        """Start a leave. If this returns OK, the client will receive a view without it."""
        if member.state is MemberState.JOIN_STARTED:
            return CsError.BUSY
        if member.state is not MemberState.JOINED:
            return CsError.NOT_EXIST
        self._start_leave(member, Reason.LEAVE)
        return CsError.OK

    def depart(self, member: LocalMember) -> None:
        """Remove a client that has disconnected or finalised, leaving its group if necessary."""
        if member.is_closed:
            return
        member.is_closed = True
        self.members.pop(member.client, None)
        self.held.forget(member)
        group = self.groups.by_name.get(member.name)
        if group is not None and member.state is not MemberState.UNJOINED:
            member.detach(group)
        if member.headers is not None:
            self._start_leave(member, Reason.PROCDOWN)

    def _start_leave(self, member: LocalMember, reason: int) -> None:
        member.state = MemberState.LEAVE_STARTED
        member.headers = None
        self._send_leave(member, reason)

    def _send_leave(self, member: LocalMember, reason: int) -> None:
        if member.batches:
            member.leave_reason = reason
            return
        member.leave_reason = None
        payload = wire.encode_procleave(member.name, member.pid, reason)
        leave = Multicast(GROUP_SERVICES, payload, client=member.client)
        if self.context.is_synced:
            self.context.effects.append(leave)
        else:
            self._deferred_leaves.append(leave)

    # -- libcpg requests ---------------------------------------------------------------------------

    def encode_run(self, connection: CpgClient, requests: Iterable[memoryview]) -> list[bytes]:
        """Return the ring messages for `requests`, up to the first that is no agreed multicast."""
        headers, messages = connection.headers, []
        if headers is not None and connection.name not in self.held.names:
            for request in requests:
                if (payload := agreed_payload(request)) is None:
                    break
                messages.append(headers.header(len(payload)) + payload)
        return messages

    def relay(
        self, connection: CpgClient, message: memoryview, try_send: TrySend, now: Nanos
    ) -> list[Any] | None:
        """Order and locally deliver an agreed MCAST in one step."""
        payload, headers = agreed_payload(message), connection.headers
        group, me = self.groups.by_name.get(connection.name), self.context.node_id
        if (
            payload is None
            or headers is None
            or group is None
            or group.stream
            or me not in group.nodes
            or not self.context.is_synced
            or group.name in self.held.names
        ):
            return None
        effects = try_send(GROUP_SERVICES, headers.header(len(payload)) + payload, now)
        if effects is None:
            return None
        self.delivered += 1
        header = group.headers.header(me, connection.pid, len(payload))
        buffers: list[Buffer] = [header, effects[0].payload[MCAST_BYTES:]]
        effects[1:1] = [Notify(client, buffers) for client in group.libcpg]
        return effects

    def _on_send(self, client: CpgClient, message: memoryview) -> None:
        """Send a message that could not join a run. As in Corosync, there is no reply."""
        self._send(client, *ipc.decode_mcast(message))

    def _on_zc_send(self, client: CpgClient, message: memoryview) -> bytes:
        """Send a message from a zero-copy buffer. Unlike an ordinary send, this has a reply."""
        error = self._send(client, *ipc.decode_zc_send(message))
        return encode_status(Response.MCAST, error)

    def _send(self, client: CpgClient, guarantee: int, payload: memoryview) -> CsError:
        if client.headers is None:
            return CsError.NOT_EXIST
        mcast = client.headers.header(len(payload)) + payload
        order = Guarantee.SAFE if guarantee == _SAFE else _AGREED
        self.context.multicast(mcast, order, client.client)
        if client.name in self.held.names:
            self.held.hold(client)
        return CsError.OK

    def _on_partial_send(self, client: CpgClient, message: memoryview) -> bytes:
        partial = ipc.decode_partial_mcast(message)
        headers = client.headers
        if headers is None:
            return encode_status(Response.PARTIAL_SEND, CsError.NOT_EXIST)
        if partial.fragment == ipc.Fragment.FIRST:
            client.changes_at_first_fragment = client.changes
        if client.changes != client.changes_at_first_fragment:
            return encode_status(Response.PARTIAL_SEND, CsError.INTERRUPT)
        payload = partial.payload
        head = headers.partial_header(partial.message_bytes, len(payload), partial.fragment)
        guarantee = Guarantee.SAFE if partial.guarantee == _SAFE else Guarantee.AGREED
        self.context.multicast(head + payload, guarantee, client.client)
        if client.name in self.held.names and partial.fragment == ipc.Fragment.LAST:
            self.held.hold(client)
        return encode_status(Response.PARTIAL_SEND, CsError.OK)

    def _on_join(self, client: CpgClient, message: memoryview) -> bytes:
        try:
            join = ipc.decode_join(message)
        except ipc.NameTooLong:
            return encode_status(Response.JOIN, CsError.NAME_TOO_LONG)
        error = CsError.INVALID_PARAM
        if join.pid == client.pid:
            error = self.join(client, join.name)
        if error is CsError.OK:
            client.wants_rings = bool(join.flags & ipc.JOIN_DELIVER_INITIAL_TOTEM_CONF)
        return encode_status(Response.JOIN, error)

    def _on_leave(self, client: CpgClient, message: memoryview) -> bytes:
        try:
            leave = ipc.decode_leave(message)
        except ipc.NameTooLong:
            return encode_status(Response.LEAVE, CsError.NOT_EXIST)
        if leave.pid != client.pid:
            error = CsError.INVALID_PARAM
        elif client.name and leave.name != client.name:
            error = CsError.NOT_EXIST
        else:
            error = self.leave(client)
        return encode_status(Response.LEAVE, error)

    def _on_finalize(self, client: CpgClient, _message: memoryview) -> None:
        self.context.reply(client.client, encode_status(Response.FINALIZE, CsError.OK))
        self.depart(client)

    def _on_membership(self, _client: CpgClient, message: memoryview) -> bytes:
        group = self.groups.by_name.get(ipc.decode_membership_get(message))
        return ipc.encode_membership_reply(group.members if group is not None else [])

    def _on_local_get(self, _client: CpgClient, _message: memoryview) -> bytes:
        return ipc.encode_local_get_reply(self.context.node_id)

    def _on_iteration_initialize(self, client: CpgClient, message: memoryview) -> bytes:
        kind, name = ipc.decode_iteration_initialize(message)
        if len(client.iterations) >= ITERATIONS_PER_CLIENT_MAX:
            return ipc.encode_iteration_initialize_reply(0, CsError.NO_RESOURCES)
        listed, uid = self._list(kind, name)[::-1], client.credentials.uid
        if self._buffered_entries[uid] + len(listed) > CPG_LISTED_PER_USER_MAX:
            return ipc.encode_iteration_initialize_reply(0, CsError.NO_RESOURCES)
        self._buffered_entries[uid] += len(listed)
        handle = next(client.handles)
        client.iterations[handle] = listed
        return ipc.encode_iteration_initialize_reply(handle)

    def _list(self, kind: int, name: bytes) -> list[_IterationEntry]:
        if kind == ipc.IterationType.NAME_ONLY:
            return [(group_name, NodeId(0), Pid(0)) for group_name in sorted(self.groups.by_name)]
        return [
            (group_name, member.node_id, member.pid)
            for group_name, member in self.groups.processes()
            if kind == ipc.IterationType.ALL or group_name == name
        ]

    def _on_iteration_next(self, client: CpgClient, message: memoryview) -> bytes:
        listed = client.iterations.get(ipc.decode_iteration_handle(message))
        if listed is None:
            return ipc.encode_iteration_next_reply(error=CsError.LIBRARY)
        if not listed:
            return ipc.encode_iteration_next_reply(error=CsError.NO_SECTIONS)
        self._buffered_entries[client.credentials.uid] -= 1
        return ipc.encode_iteration_next_reply(*listed.pop())

    def _on_iteration_finalize(self, client: CpgClient, message: memoryview) -> bytes:
        found = client.iterations.pop(ipc.decode_iteration_handle(message), None)
        self._buffered_entries[client.credentials.uid] -= len(found or ())
        error = CsError.OK if found is not None else CsError.LIBRARY
        return encode_status(Response.ITERATION_FINALIZE, error)

    # -- in-flight stream batches ------------------------------------------------------------------

    def local(self, name: bytes, pid: Pid) -> LocalMember | None:
        """Return the local client that is joining, in or leaving a group, or None."""
        return self._local_members.get((name, pid))

    def batch_ordered(self, member: LocalMember) -> None:
        """Send the client's deferred leave once its last batch has been ordered."""
        if member.leave_reason is not None and not member.batches:
            self._send_leave(member, member.leave_reason)

    # -- joins and leaves on the ring --------------------------------------------------------------

    def on_procjoin(self, event: Delivered) -> None:
        """Add a process to its group and notify the local members."""
        origin, change = event.origin, wire.decode_process(event.payload)
        name, pid = change.name, change.pid
        self._joinlists.joined(origin, Process(name, pid))
        own = self._pending_member(origin, name, pid, MemberState.JOIN_STARTED)
        if self.groups.add(name, origin, pid) is None:
            self.context.on_log(LogEvent.GROUP_JOIN_IGNORED, origin, pid)
            if own is None or not self.groups.has(name, origin, pid):
                return
        group = self.groups.by_name[name]
        if own is not None:
            own.state = MemberState.JOINED
            own.attach(group)
        self._announce(group, joined=[Member(origin, pid, Reason.JOIN)])
        if own is not None:
            own.ring_changed(joined=True)

    def on_procleave(self, event: Delivered) -> None:
        """Remove a process that left or disconnected, and notify the local members."""
        origin, change = event.origin, wire.decode_process(event.payload)
        self._joinlists.left(origin, Process(change.name, change.pid))
        own = self._pending_member(origin, change.name, change.pid, MemberState.LEAVE_STARTED)
        group = self.groups.remove(change.name, origin, change.pid)
        if group is not None:
            self._announce(group, left=[Member(origin, change.pid, change.reason)])
        if own is not None:
            if group is not None:
                own.detach(group)
            del self._local_members[change.name, change.pid]
            own.reset()

    def _pending_member(
        self, origin: NodeId, name: bytes, pid: Pid, state: MemberState
    ) -> LocalMember | None:
        """Return the local client that this message is about, provided that it is in `state`."""
        if origin != self.context.node_id:
            return None
        own = self._local_members.get((name, pid))
        return own if own is not None and own.state is state else None

    def _announce(
        self, group: Group, left: Iterable[Member] = (), joined: Iterable[Member] = ()
    ) -> None:
        change = GroupChange(group, tuple(left), tuple(joined))
        for client in (*group.libcpg, *group.stream):
            self.members[client].group_changed(change)

    # -- messages ----------------------------------------------------------------------------------

    def deliver(self, messages: list[Delivered], on_other: Callable[[Delivered], None]) -> None:
        """Deliver the multicasts in a run locally, and pass all else to `on_other`, in order."""
        events: list[tuple[Buffer, Buffer]] = []
        group: Group | None = None
        for message in messages:
            data, route = message.payload, None
            if message.group == GROUP_SERVICES:
                envelope = message.origin, len(data), data[:MCAST_BYTES].tobytes()
                route = self.groups.routes.get(envelope) or self.groups.find_route(envelope, data)
                if route and route[0] is group:
                    events.append((route[1], data[MCAST_BYTES:]))
                    continue
            if group:
                self._notify_libcpg(group, events)
                group = None
            if route is None:
                on_other(message)
                continue
            group, header, pid = route
            events = [(header, data[MCAST_BYTES:])]
            if group.stream:  # each message is a batch of its own
                self._notify_libcpg(group, events)
                self._deliver_to_stream(group, message.origin, pid, data[MCAST_BYTES:])
                group = None
        if group:
            self._notify_libcpg(group, events)

    def _notify_libcpg(self, group: Group, events: list[tuple[Buffer, Buffer]]) -> None:
        self.delivered += len(events)
        for client in group.libcpg:
            self.context.effects.append(
                NotifyAll(client, events) if len(events) > 1 else Notify(client, [*events[0]])
            )

    def on_stray_mcast(self, event: Delivered) -> None:
        """Log a multicast that is malformed, or whose sender's node has no member in the group."""
        field, pid, _ = wire.decode_mcast(event.payload)
        self.groups.find_field(field)
        self.delivered += 1
        self.context.on_log(LogEvent.SENDER_UNKNOWN, event.origin, pid)

    def deliver_libcpg(
        self, group: Group, origin: NodeId, pid: Pid, payload: bytes | memoryview
    ) -> None:
        """Deliver a message to the group's libcpg clients, sharing the buffers among them."""
        effects = self.context.effects
        buffers: list[Buffer] = [group.headers.header(origin, pid, len(payload)), payload]
        for client in group.libcpg:
            effects.append(Notify(client, buffers))

    def _deliver_to_stream(
        self, group: Group, origin: NodeId, pid: Pid, payload: memoryview | bytearray
    ) -> None:
        self.deliver_batch(group, origin, pid, encode_batch([payload]))

    def deliver_batch(self, group: Group, origin: NodeId, pid: Pid, batch: Buffer) -> None:
        """Deliver a batch to the group's stream clients, sharing the buffers among them."""
        flags = self.context.is_transitional
        if group.direct is not None:
            record = Batch(origin, pid, memoryview(batch), flags)
            self.context.effects.append(DirectEvent(group.direct, record))
            return
        buffers: list[Buffer] = [batch_header(origin, pid, len(batch), flags), batch]
        for client in group.stream:
            self.context.effects.append(Notify(client, buffers))

    def on_partial_mcast(self, event: Delivered) -> None:
        """Forward a fragment to libcpg clients, and reassemble the message for stream clients."""
        origin, partial = event.origin, wire.decode_partial_mcast(event.payload)
        group = self.groups.find_field(partial.name_field)
        self.delivered += 1
        if group is None or origin not in group.nodes:
            self.context.on_log(LogEvent.SENDER_UNKNOWN, origin, partial.pid)
            return
        if group.libcpg:
            self.deliver_partial(group, origin, partial)
        if group.stream and group.has(origin, partial.pid):
            part = partial.fragment, partial.message_bytes, partial.payload
            try:
                payload = group.assembler.add((origin, partial.pid), *part)
            except WireError as error:
                self.context.on_log(LogEvent.FRAGMENT_DROPPED, origin, partial.pid, str(error))
                return
            if payload is not None:
                self._deliver_to_stream(group, origin, partial.pid, payload)

    def deliver_partial(self, group: Group, origin: NodeId, partial: wire.PartialMcast) -> None:
        """Deliver a fragment to the group's libcpg clients."""
        head = ipc.partial_deliver_header(
            ipc.encode_name(group.name),
            origin,
            partial.pid,
            message_bytes=partial.message_bytes,
            payload_bytes=len(partial.payload),
            fragment=partial.fragment,
        )
        for client in group.libcpg:
            self.context.effects.append(Notify(client, [head, partial.payload]))

    # -- back-pressure -----------------------------------------------------------------------------

    def _on_readers_behind(self, report: ReadersBehind) -> None:
        members = (self.members.get(client) for client in report.clients)
        self.held.report({member.name for member in members if member is not None and member.name})

    def on_held(self, event: Delivered) -> None:
        """Record the groups in which the sending node has lagging clients."""
        self.held.record(event.origin, extension.decode_held(event.payload))

    # -- synchronisation ---------------------------------------------------------------------------

    def on_joinlist(self, event: Delivered) -> None:
        """Record a node's join list, or log it as stale if it arrives outside the CPG phase."""
        processes = wire.decode_joinlist(event.payload)
        if not self._joinlists.listed(event.origin, processes):
            self.context.on_log(LogEvent.JOINLIST_STALE, event.origin)

    def on_downlist(self, event: Delivered) -> None:
        """Validate and ignore a down list, since each node can tell which nodes have left."""
        wire.decode_downlist(event.payload)

    def quorum_known(self) -> None:
        """Send clients the quorum state and the views that were waiting for it."""
        for member in self.members.values():
            member.flush_changes(self.context.is_quorate)

    def resumed(self) -> None:
        """Send the deferred leaves and announce held groups."""
        self.context.effects += self._deferred_leaves
        self._deferred_leaves = []
        self.held.resumed()

    def sync_init(self, survivors: frozenset[NodeId]) -> None:
        """Record which nodes survived the change, and drop the holds of all others."""
        self.held.begin(survivors)
        self._joinlists.begin(survivors)

    def sync_process(self) -> None:
        """Multicast this node's down list and join list."""
        down = sorted(self._joinlists.down)
        self.context.multicast(wire.encode_downlist(len(self._joinlists.old_members), down))
        self._joinlists.open()
        own = self.context.node_id
        processes = [
            Process(name, member.pid)
            for name, member in self.groups.processes()
            if member.node_id == own
        ]
        if processes:
            self.context.multicast(wire.encode_joinlist(processes))

    def sync_abort(self) -> None:
        """Discard the collected join lists and flush deferred views."""
        self._joinlists.close()
        for member in self.members.values():
            member.flush_changes(None)  # that ring's quorum state is unknown

    def sync_activate(self) -> None:
        """Apply the join lists and notify local clients.

        Clients see failed nodes first, then new nodes, then dead processes, and finally the ring.
        """
        members = frozenset(self.context.members)
        joinlists = self._joinlists.close()
        self._remove_down_nodes(members)
        self._add_listed_processes(joinlists, members)
        self._remove_unlisted_processes(joinlists)
        self._joinlists.install(members)
        for member in self.members.values():
            member.ring_changed(joined=False)

    def _remove_down_nodes(self, members: frozenset[NodeId]) -> None:
        own = self.context.node_id
        survivors = (self._joinlists.survivors & members) | {own}
        left: dict[Group, list[Member]] = {}
        for name, member in self.groups.processes():
            if member.node_id not in survivors:
                group = self.groups.remove(name, member.node_id, member.pid)
                assert group is not None
                departed = Member(member.node_id, member.pid, Reason.NODEDOWN)
                left.setdefault(group, []).append(departed)
        for group, departed_members in left.items():
            self._announce(group, left=departed_members)

    def _add_listed_processes(
        self, joinlists: dict[NodeId, set[Process]], members: frozenset[NodeId]
    ) -> None:
        joined: dict[Group, list[Member]] = {}
        for node_id in sorted(joinlists.keys() & members - {self.context.node_id}):
            for name, pid in sorted(joinlists[node_id]):
                group = self.groups.add(name, node_id, pid)
                if group is not None:
                    joined.setdefault(group, []).append(Member(node_id, pid, Reason.NODEUP))
        for group in sorted(joined, key=lambda group: group.name):
            self._announce(group, joined=joined[group])

    def _remove_unlisted_processes(self, joinlists: dict[NodeId, set[Process]]) -> None:
        for name, member in list(self.groups.processes()):
            node_id, pid, _ = member
            if node_id == self.context.node_id:
                continue
            if Process(name, pid) not in joinlists.get(node_id, ()):
                group = self.groups.remove(name, node_id, pid)
                assert group is not None
                self.context.on_log(LogEvent.GHOST_REMOVED, node_id, pid)
                self._announce(group, left=[Member(node_id, pid, Reason.PROCDOWN)])


class Joinlists:
    """The join lists of the current phase, and the nodes that survived any aborted phases.

    Lists are accepted only while the phase is open, and those of an aborted phase are discarded. A
    node that was missing from any configuration since the last complete synchronisation counts as
    down, even if it has since returned.

    See joinlist_messages and my_old_member_list in Corosync's exec/cpg.c.
    """

    __slots__ = ("_is_open", "_left", "_lists", "old_members", "survivors")

    def __init__(self) -> None:
        self.old_members: frozenset[NodeId] = frozenset()
        """The members at the last complete synchronisation."""
        self.survivors: frozenset[NodeId] = frozenset()
        """The `old_members` that have been in every configuration since then."""
        self._lists: dict[NodeId, set[Process]] = {}
        self._left: set[tuple[NodeId, Process]] = set()
        """The leaves delivered in this phase. An older join list must not revive these processes.
        """
        self._is_open = False

    @property
    def down(self) -> frozenset[NodeId]:
        """The nodes that have left since the last complete synchronisation."""
        return self.old_members - self.survivors

    def begin(self, survivors: frozenset[NodeId]) -> None:
        """Update the survivors for a new regular configuration."""
        assert not self._is_open, (
            "the previous phase must be finished or aborted before a new configuration"
        )
        self.survivors &= survivors

    def open(self) -> None:
        """Start accepting join lists."""
        self._is_open = True

    def close(self) -> dict[NodeId, set[Process]]:
        """End the phase and return the collected processes, by node."""
        lists = self._lists
        self._lists = {}
        self._left = set()
        self._is_open = False
        return lists

    def install(self, members: frozenset[NodeId]) -> None:
        """Record the membership of a completed synchronisation."""
        self.old_members = members
        self.survivors = members

    def listed(self, origin: NodeId, processes: list[Process]) -> bool:
        """Add a node's join list. Return False if it is stale or exceeds the process limit."""
        total = sum(map(len, self._lists.values())) + len(processes)
        if not self._is_open or total > CPG_PROCESSES_MAX:
            return False
        alive = {process for process in processes if (origin, process) not in self._left}
        self._lists.setdefault(origin, set()).update(alive)
        return True

    def joined(self, origin: NodeId, process: Process) -> None:
        """Add a process to its node's list if the phase is open."""
        if self._is_open:
            self._left.discard((origin, process))
            self._lists.setdefault(origin, set()).add(process)

    def left(self, origin: NodeId, process: Process) -> None:
        """Remove a process from its node's list if the phase is open."""
        if self._is_open:
            self._left.add((origin, process))
            self._lists.get(origin, set()).discard(process)


class HeldGroups:
    """The set of held groups, and the local clients that are paused because of them.

    This is per-group back-pressure: senders are paused while any member of the group is lagging.
    Each node announces the groups in which it has lagging clients; such a group is *held*. A local
    client that sends to a held group is paused after that message, so no messages are buffered
    here. A node's holds last through membership changes, and end when it leaves the ring.

    Corosync has no equivalent: it ignores the announcements, and buffers whatever its clients do
    not read.
    """

    __slots__ = (
        "_announced", "_by_node", "_context", "_local_names", "_paused", "_paused_pids", "names",
    )  # fmt: skip

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self._local_names: frozenset[bytes] = frozenset()
        """The groups in which this node has lagging clients."""
        self._announced: frozenset[bytes] = frozenset()
        """The groups in this node's latest announcement."""
        self._by_node: dict[NodeId, frozenset[bytes]] = {}
        """The groups that each of the other nodes holds."""
        self._paused: dict[LocalMember, bytes] = {}
        """The paused local clients, and the group that each one sends to."""
        self._paused_pids: Counter[Pid] = Counter()
        self.names: frozenset[bytes] = frozenset()

    @property
    def lagging_nodes(self) -> list[int]:
        """The nodes that hold at least one group, in ascending order."""
        by_node = self._by_node | {self._context.node_id: self._local_names}
        return sorted(node for node, names in by_node.items() if names)

    def report(self, names: Collection[bytes]) -> None:
        """Replace the groups in which this node has lagging clients, and announce any change."""
        self._local_names = frozenset(sorted(names)[:HELD_GROUPS_MAX])
        self._release()
        if self._local_names != self._announced and self._context.is_synced:
            self._announce()

    def record(self, node: NodeId, names: frozenset[bytes]) -> None:
        """Record the groups that `node` holds."""
        if node != self._context.node_id:
            self._by_node[node] = names
            self._release()

    def begin(self, survivors: frozenset[NodeId]) -> None:
        """Drop the holds of the nodes that were not in the previous configuration too."""
        self._by_node = {node: names for node, names in self._by_node.items() if node in survivors}
        self._release()

    def resumed(self) -> None:
        """Tell new members about this node's holds, and all members about recent changes."""
        if self._local_names or self._announced:
            self._announce()

    def hold(self, member: LocalMember) -> None:
        """Pause a client that has sent to a held group."""
        if member not in self._paused:
            self._paused[member] = member.name
            self._paused_pids[member.pid] += 1
            self._context.effects.append(HoldClient(member.client))

    def is_blocked(self, pid: Pid) -> bool:
        """Return True if any connection of the process is paused."""
        return pid in self._paused_pids

    def forget(self, member: LocalMember) -> None:
        """Release a client if it is paused."""
        if self._paused.pop(member, None) is None:
            return
        self._paused_pids[member.pid] -= 1
        if not self._paused_pids[member.pid]:
            del self._paused_pids[member.pid]
        self._context.effects.append(ReleaseClient(member.client))

    def _announce(self) -> None:
        self._announced = self._local_names
        held = extension.encode_held(sorted(self._announced))
        self._context.effects.append(Multicast(GROUP_EXTENSION, held))

    def _release(self) -> None:
        self.names = self._local_names.union(*self._by_node.values())
        for member, name in list(self._paused.items()):
            if name not in self.names:
                self.forget(member)
