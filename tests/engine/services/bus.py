"""An in-memory total order for testing services, with scripted rings and byte-level clients.

It models Totem's two send queues. Messages sent during synchronisation take priority, those queued
earlier wait until it has finished, and anything left unsent by an aborted synchronisation goes out
at the start of the next one.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from itertools import count
from math import inf
from typing import Any, NamedTuple, TypeAlias

from tests.engine.wire.extra_codecs import encode_partial_mcast
from unisono._base.config.directive import KeyValue
from unisono._base.config.value_type import ValueType
from unisono._base.ids import ClientId, Credentials, Nanos, NodeId, Pid, RingId, RingSeq, Seq
from unisono._base.log_events import Log, LogEvent
from unisono.engine.config.changes import Changes, ReadConfiguration, SettingsChanged
from unisono.engine.config.settings import (
    UDPU,
    ConfigTexts,
    NodeSettings,
    QuorumSettings,
    Settings,
    TransportSettings,
)
from unisono.engine.core import NodeCore, run_effects
from unisono.engine.ipc_interface import (
    ClientConnected,
    ClientDisconnected,
    ClientRequest,
    Disconnect,
    ExpectedVotesStored,
    HoldClient,
    Notify,
    NotifyAll,
    ReleaseClient,
    Reply,
    ShutDown,
    StoreExpectedVotes,
)
from unisono.engine.ipc_interface import Service as ServiceId
from unisono.engine.quorum import Electorate
from unisono.engine.ring_interface import (
    ConfigurationChanged,
    ConfigurationKind,
    Delivered,
    Guarantee,
    Leave,
    Multicast,
    ReformRing,
    SubmitResult,
    SyncFinished,
)
from unisono.engine.services import ServiceManager
from unisono.engine.services.manager import Request
from unisono.engine.services.service import Effect, Service
from unisono.engine.wire import stream_protocol as stream
from unisono.engine.wire.ipc import cpg as ipc
from unisono.engine.wire.ipc.qb import check_reply, message_id
from unisono.engine.wire.service.header import GROUP_EXTENSION
from unisono.engine.wire.stream_protocol import decode_batch, encode_batch

RingEvent: TypeAlias = Delivered | ConfigurationChanged
NOW = Nanos(0)
ROUNDS_MAX = 20_000


class View(NamedTuple):
    """A group view: (node, pid) members, and (node, pid, reason) leaves and joins."""

    members: tuple[tuple[int, int], ...]
    left: tuple[tuple[int, int, int], ...]
    joined: tuple[tuple[int, int, int], ...]


class Message(NamedTuple):
    node: int
    pid: int
    data: bytes


class Ring(NamedTuple):
    ring: RingId
    members: tuple[int, ...]


def settings(
    node_id: int,
    nodes: int = 4,
    *,
    version: int = 7,
    quorum: QuorumSettings | None = None,
) -> Settings:
    """Return the settings of one node in a cluster with node ids 1 to `nodes`."""
    return Settings(
        node_id=NodeId(node_id),
        nodes=tuple(
            NodeSettings(NodeId(one), f"node{one}", (f"10.77.0.{one}",))
            for one in range(1, nodes + 1)
        ),
        transport=TransportSettings(kind=UDPU, bind_address=f"10.77.0.{node_id}"),
        cluster_name="totlab",
        config_version=version,
        quorum=quorum or QuorumSettings(votequorum=True),
        keys={
            "totem.version": KeyValue(ValueType.UINT32, 2),
            "totem.cluster_name": KeyValue(ValueType.STRING, "totlab"),
            "totem.config_version": KeyValue(ValueType.UINT64, version),
            "quorum.provider": KeyValue(ValueType.STRING, "corosync_votequorum"),
        },
    )


def stub_manager(node_id: int, services: Iterable[int]) -> ServiceManager:
    """Return a manager with stub services, which only takes part in the barriers."""
    kinds = [type("Quiet", (Service,), {"id": one, "has_phase": True}) for one in services]
    return ServiceManager(settings(node_id), services=kinds)


class Node:
    """A node core together with a fake ring layer. Its clients never lag."""

    queue_level = 0.0

    def __init__(self, node_id: int, engine: ServiceManager, *, is_corosync: bool = False) -> None:
        self.id = NodeId(node_id)
        self.engine = engine
        self.core = NodeCore(self, engine)
        self.is_corosync = is_corosync
        """Whether the node acts as Corosync, which neither sends nor receives extension messages.
        """
        self.urgent: deque[Multicast] = deque()
        self.queue: deque[Multicast] = deque()
        self.is_syncing = True
        self.ring: RingId | None = None
        self.old_members: tuple[NodeId, ...] = ()
        self.clients: dict[ClientId, Client] = {}
        self.finished: list[SyncFinished] = []
        self.pending_reads: list[int] = []
        """The tickets of pending configuration reads."""
        self.written: list[Mapping[str, str | None]] = []
        self.texts: list[ConfigTexts | None] = []
        """For each read so far, the running configuration text, or None for a read from disk."""
        self.changed: list[Changes] = []
        self.shut_down: ShutDown | None = None
        self.held: set[ClientId] = set()
        self.has_left = False
        self.lease: bool | None = True
        self.is_forced_to_gather = False
        self.highest_expected = 0
        """The value that the daemon would have stored on disk."""
        self.now = NOW
        self.effects: list[Effect] = []
        """The effects that have no dedicated attribute."""
        self._events: list[RingEvent] = []

    def tell(self, request: Request) -> None:
        """Submit a client request or daemon report, and run its effects."""
        self.core.submit(request, self.now)
        self.flush()

    def take(self, event: RingEvent) -> None:
        """Deliver a ring event, and run its effects."""
        if isinstance(event, ConfigurationChanged):
            self.is_syncing = True
        self.core.receive(event, None, self.now)  # type: ignore[arg-type]  # events stand in for datagrams
        self.flush()

    def set_lease(self, lease: bool | None) -> None:
        """Change the answer of `has_lease`, and run the effects."""
        self.lease = lease
        self.core.expire(self.now)
        self.flush()

    def flush(self) -> None:
        run_effects(partial(self.core.drain, self.now), self._apply)

    def _apply(self, effect: Any) -> None:
        match effect:
            case Reply():
                self.clients[effect.client].on_reply(bytes(effect.message))
            case Notify():
                self.clients[effect.client].on_event(b"".join(effect.pieces))
            case NotifyAll():
                for event in effect.split():
                    self._apply(event)
            case HoldClient():
                self.held.add(effect.client)
            case ReleaseClient():
                self.held.remove(effect.client)
            case Disconnect():
                self.clients[effect.client].is_dropped = True
            case ShutDown():
                self.shut_down = effect
            case ReadConfiguration():
                self.pending_reads.append(effect.ticket)
                self.written.append(effect.written)
                self.texts.append(effect.running and effect.running.texts)
            case SettingsChanged():
                self.changed.append(effect.changes)
            case StoreExpectedVotes():
                self.highest_expected = effect.votes
                self.core.submit(ExpectedVotesStored(effect.votes), self.now)
            case _:
                self.effects.append(effect)

    def logged(self, event: LogEvent) -> list[Log]:
        return [one for one in self.effects if isinstance(one, Log) and one.event is event]

    def due(self) -> float:
        """Return the node's next deadline, or infinity."""
        due = self.core.deadline()
        self.engine._is_deadline_stale = True
        assert self.core.deadline() == due, "a timer changed behind the cached deadline"
        return inf if due is None else due

    def call(self) -> None:
        """Run the timers that are due."""
        self.core.expire(self.now)
        self.flush()

    def next(self) -> Multicast | None:
        """Pop the message that the node would send on its next token visit."""
        if self.urgent:
            return self.urgent.popleft()
        return self.queue.popleft() if self.queue and not self.is_syncing else None

    # -- ring interface used by the node core ------------------------------------------------------

    def submit(self, request: Any, now: Nanos) -> SubmitResult:
        if isinstance(request, SyncFinished):
            assert request.ring == self.ring
            self.is_syncing = False
            self.finished.append(request)
        elif isinstance(request, Leave):
            self.has_left = True
        elif isinstance(request, Electorate):
            pass
        elif isinstance(request, ReformRing):
            self.is_forced_to_gather = True
        elif not (self.is_corosync and request.group == GROUP_EXTENSION):
            kept = Multicast(request.group, bytes(request.payload), request.guarantee)
            (self.urgent if self.is_syncing else self.queue).append(kept)
        return SubmitResult.ACCEPTED

    def has_lease(self, now: Nanos, *, had_lease: bool | None) -> bool | None:
        return self.lease

    def try_submit_all(self, group: bytes, payloads: Any, now: Nanos) -> bool:
        return all(
            self.submit(Multicast(group, payload), now) is SubmitResult.ACCEPTED
            for payload in payloads
        )

    def drain(self, now: Nanos | None = None) -> list[Any]:
        events, self._events = self._events, []
        return events

    def has_room(self, payload_bytes: int) -> bool:
        return True

    def receive(self, datagram: Any, source: Any, now: Nanos) -> None:
        self._events.append(datagram)

    def try_send(self, group: bytes, payload: Any, now: Nanos) -> None: ...
    def try_drain_all(self, now: Nanos) -> None: ...
    def expire(self, now: Nanos) -> None: ...
    def deadline(self) -> None: ...


class Bus:
    """A set of nodes and the rings that they form."""

    def __init__(self, nodes: Iterable[Node]) -> None:
        self.nodes = {node.id: node for node in nodes}
        self.rings: dict[RingId, tuple[NodeId, ...]] = {}
        self.now = 0
        self._seq = 0
        self._turn = 0
        self._message = count(1)
        self.clients = count(1)
        self.sent: list[tuple[RingId, NodeId, Multicast]] = []

    def form(self, *components: Iterable[int], tail: int = 0) -> None:
        """Install a new ring for each component. Unlisted nodes keep their old ring.

        Up to `tail` messages per member are still delivered on the old ring, between the
        transitional and the regular configuration.
        """
        for component in components:
            members = tuple(NodeId(one) for one in sorted(component))
            self._seq += 4
            ring = RingId(members[0], RingSeq(self._seq))
            self._transit(ring, members, tail)
            self.rings = {
                old: tuple(one for one in ids if one not in members)
                for old, ids in self.rings.items()
            }
            self.rings[ring] = members
            for one in members:
                node = self.nodes[one]
                joined = tuple(other for other in members if other not in node.old_members)
                node.old_members, node.ring = members, ring
                node.take(
                    ConfigurationChanged(ConfigurationKind.REGULAR, ring, members, (), joined)
                )

    def _transit(self, ring: RingId, members: tuple[NodeId, ...], tail: int) -> None:
        together: dict[RingId | None, list[Node]] = {}
        for one in members:
            together.setdefault(self.nodes[one].ring, []).append(self.nodes[one])
        for old, nodes in together.items():
            stayed = tuple(node.id for node in nodes)
            if old is None:
                for node in nodes:
                    self._transitional(node, ring, (node.id,))
                continue
            messages = list(self._some(nodes, tail))
            for node in nodes:
                self._transitional(node, ring, stayed)
            for origin, message in messages:
                self._deliver(old, nodes, origin, message)

    @staticmethod
    def _transitional(node: Node, ring: RingId, stayed: tuple[NodeId, ...]) -> None:
        left = tuple(one for one in node.old_members if one not in stayed)
        node.take(ConfigurationChanged(ConfigurationKind.TRANSITIONAL, ring, stayed, left, ()))

    def _some(self, nodes: list[Node], limit: int) -> Iterator[tuple[Node, Multicast]]:
        for node in nodes:
            for _ in range(limit):
                message = node.next()
                if message is not None:
                    yield node, message

    def _deliver(self, ring: RingId, nodes: list[Node], origin: Node, message: Multicast) -> None:
        seq = Seq(next(self._message))
        self.sent.append((ring, origin.id, message))
        for node in nodes:
            if node.is_corosync and message.group == GROUP_EXTENSION:
                continue
            view = memoryview(bytes(message.payload))
            node.take(Delivered(origin.id, message.group, view, ring, seq))

    def step(self) -> bool:
        """Order and deliver one message. Return False if no node has anything to send."""
        order = sorted(self.nodes)
        for offset in range(len(order)):
            node = self.nodes[order[(self._turn + offset) % len(order)]]
            members = self.rings.get(node.ring, ()) if node.ring is not None else ()
            if node.id not in members:
                continue
            message = node.next()
            if message is not None:
                self._turn = (self._turn + offset + 1) % len(order)
                assert node.ring is not None
                everyone = [self.nodes[one] for one in members]
                self._deliver(node.ring, everyone, node, message)
                return True
        return False

    def steps(self, limit: int) -> int:
        """Deliver up to `limit` messages and return how many were delivered."""
        return next((done for done in range(limit) if not self.step()), limit)

    def settle(self) -> int:
        """Deliver messages until all queues are empty, and return how many there were."""
        done = self.steps(ROUNDS_MAX)
        assert done < ROUNDS_MAX, "the services never stop talking"
        return done

    def wait(self, nanoseconds: int) -> None:
        """Advance virtual time, running each node's timers as they fall due."""
        end = self.now + nanoseconds
        while (due := min(node.due() for node in self.nodes.values())) <= end:
            self._set_time(max(self.now, int(due)))
            for node in self.nodes.values():
                if node.due() <= self.now:
                    node.call()
            self.settle()
        self._set_time(end)

    def _set_time(self, now: int) -> None:
        self.now = now
        for node in self.nodes.values():
            node.now = Nanos(now)

    def crash(self, node_id: int, engine: ServiceManager) -> None:
        """Replace a node with a restarted one that has no clients and no ring."""
        old = self.nodes[NodeId(node_id)]
        self.rings = {
            ring: tuple(one for one in ids if one != node_id) for ring, ids in self.rings.items()
        }
        node = self.nodes[old.id] = Node(node_id, engine, is_corosync=old.is_corosync)
        node.now = old.now

    def libcpg(self, node_id: int, pid: int | None = None) -> "LibcpgClient":
        return LibcpgClient(self, self.nodes[NodeId(node_id)], pid)

    def stream_client(self, node_id: int, pid: int | None = None) -> "StreamClient":
        return StreamClient(self, self.nodes[NodeId(node_id)], pid)


def cluster(
    nodes: int = 3,
    *,
    corosync_ids: Iterable[int] = (),
    version: Callable[[int], int] = lambda _: 7,
    quorum: QuorumSettings | None = None,
) -> Bus:
    """Return a synchronised ring of nodes 1 to `nodes`."""
    corosync_ids = set(corosync_ids)
    bus = Bus(
        Node(
            one,
            ServiceManager(settings(one, nodes, version=version(one), quorum=quorum)),
            is_corosync=one in corosync_ids,
        )
        for one in range(1, nodes + 1)
    )
    bus.form(bus.nodes)
    bus.settle()
    return bus


class Client:
    """A local client that decodes and records the events that it receives."""

    service: ServiceId
    uid = 0
    group = b""
    """The group that the client has joined, for tests that track membership."""

    def __init__(self, bus: Bus, node: Node, pid: int | None = None) -> None:
        self.id = ClientId(next(bus.clients))
        self.node = node
        self.pid = Pid(pid if pid is not None else 1000 + self.id)
        self.replies: list[bytes] = []
        self.events: list[View | Message | Ring] = []
        self.is_dropped = False
        node.clients[self.id] = self
        credentials = Credentials(self.pid, self.uid, 0)
        node.tell(ClientConnected(self.id, self.service, credentials))

    def ask(self, request: bytes) -> bytes | None:
        """Submit a request and return the immediate reply, if any."""
        known = len(self.replies)
        self.node.tell(ClientRequest(self.id, memoryview(request)))
        return self.replies[-1] if len(self.replies) > known else None

    def die(self) -> None:
        self.node.tell(ClientDisconnected(self.id))

    def on_reply(self, message: bytes) -> None:
        self.replies.append(message)

    def on_event(self, message: bytes) -> None:
        raise AssertionError("this client expects no events")

    @property
    def views(self) -> list[View]:
        return [one for one in self.events if isinstance(one, View)]

    @property
    def messages(self) -> list[Message]:
        return [one for one in self.events if isinstance(one, Message)]

    @property
    def rings(self) -> list[Ring]:
        return [one for one in self.events if isinstance(one, Ring)]

    @property
    def members(self) -> tuple[tuple[int, int], ...]:
        return self.views[-1].members

    @property
    def key(self) -> tuple[int, int]:
        return (self.node.id, self.pid)


def _view(members: Iterable[ipc.Member | stream.Member], left: object, joined: object) -> View:
    def full(part: object) -> tuple[tuple[int, int, int], ...]:
        assert isinstance(part, list)
        return tuple(tuple(one) for one in part)

    return View(tuple((one.node_id, one.pid) for one in members), full(left), full(joined))


class LibcpgClient(Client):
    """A client that speaks the libcpg protocol."""

    service = ServiceId.CPG

    def __init__(self, bus: Bus, node: Node, pid: int | None = None) -> None:
        super().__init__(bus, node, pid)
        self.partial: dict[tuple[int, int], bytes] = {}
        self.fragments: list[ipc.PartialDeliver] = []

    def on_event(self, message: bytes) -> None:
        view = memoryview(message)
        match message_id(view):
            case ipc.Response.CONFCHG:
                change = ipc.decode_confchg(view)
                self.events.append(_view(change.members, change.left, change.joined))
            case ipc.Response.DELIVER:
                one = ipc.decode_deliver(view)
                self.events.append(Message(one.node_id, one.pid, bytes(one.payload)))
            case ipc.Response.PARTIAL_DELIVER:
                self._fragment(ipc.decode_partial_deliver(view))
            case ipc.Response.TOTEM_CONFCHG:
                ring = ipc.decode_totem_confchg(view)
                self.events.append(Ring(ring.ring, tuple(ring.members)))
            case unknown:
                raise AssertionError(unknown)

    def _fragment(self, part: ipc.PartialDeliver) -> None:
        self.fragments.append(part)
        key = (part.node_id, part.pid)
        before = b"" if part.fragment == ipc.Fragment.FIRST else self.partial.get(key, b"")
        self.partial[key] = before + part.payload
        if part.fragment == ipc.Fragment.LAST:
            whole = self.partial.pop(key)
            if len(whole) == part.message_bytes:
                self.events.append(Message(*key, whole))

    def join(self, name: bytes, flags: int = 0, pid: int | None = None) -> int:
        return self._error(ipc.encode_join(name, self.pid if pid is None else pid, flags))

    def leave(self, name: bytes) -> int:
        return self._error(ipc.encode_leave(name, self.pid))

    def _error(self, request: bytes) -> int:
        reply = self.ask(request)
        assert reply is not None
        return check_reply(memoryview(reply), 24)

    def send(self, data: bytes, guarantee: int = ipc.GUARANTEE_AGREED) -> None:
        assert self.ask(ipc.encode_mcast(data, guarantee)) is None

    def send_partial(self, data: bytes, whole: int, fragment: int) -> int:
        part = ipc.PartialMcast(ipc.GUARANTEE_AGREED, whole, fragment, memoryview(data))
        return self._error(encode_partial_mcast(part))


class StreamClient(Client):
    """A client that speaks the stream protocol."""

    service = ServiceId.STREAM

    def __init__(self, bus: Bus, node: Node, pid: int | None = None) -> None:
        super().__init__(bus, node, pid)
        self.batches: list[stream.Batch] = []
        self.quorum_states: list[bool] = []
        """The quorum state of each view received."""
        self.decodes_batches = True
        self.welcome: stream.ToClient | None = None
        self.send_hello()

    def send_hello(self) -> None:
        self.welcome = self.answer(stream.encode_hello())

    def on_event(self, message: bytes) -> None:
        match stream.decode_to_client(memoryview(message)):
            case stream.View() as view:
                self.quorum_states.append(view.quorate)
                self.events.append(_view(view.members, view.left, view.joined))
            case stream.Ring() as ring:
                self.events.append(Ring(ring.ring, tuple(ring.members)))
            case stream.Batch() as batch:
                self.batches.append(batch)
                for data in decode_batch(batch.batch) if self.decodes_batches else ():
                    self.events.append(Message(batch.node_id, batch.pid, bytes(data)))
            case unknown:
                raise AssertionError(unknown)

    def answer(self, frame: bytes) -> stream.ToClient:
        reply = self.ask(frame)
        assert reply is not None
        return stream.decode_to_client(memoryview(reply))

    def join(self, name: bytes, *, rings: bool = False) -> int:
        return self._error(stream.encode_join(name, rings=rings))

    def leave(self, name: bytes = b"") -> int:
        return self._error(stream.encode_leave())

    def _error(self, frame: bytes) -> int:
        reply = self.answer(frame)
        assert isinstance(reply, stream.Reply)
        return reply.error

    def send(self, *data: bytes, guarantee: Guarantee = Guarantee.AGREED) -> None:
        batch = encode_batch(data)
        frame = stream.encode_send(batch, safe=guarantee is Guarantee.SAFE)
        assert self.ask(frame) is None
