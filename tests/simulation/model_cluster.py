"""A `testing.Cluster` whose daemons are replaced by the group model.

Programs and the client library are real, and speak the stream protocol as usual. There are no
packets, tokens or ring checkers, so most of a run is spent in the program under test. The model
has no flow control, quorum is a simple majority, and a one-way cut acts as a partition.
"""

import json
import pickle
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache, partial
from random import Random
from types import SimpleNamespace
from typing import Any, NamedTuple

from tests.simulation.replication.groups import Groups, Membership, Message
from unisono._base.errors import CsError
from unisono._base.ids import MS, NO_RING, SECOND, NodeId, Pid, RingId, RingSeq
from unisono.engine.values import Reason
from unisono.engine.wire import stream_protocol as stream
from unisono.testing import Cluster
from unisono.testing.ipc_server import Direction, SimulatedSocket
from unisono.testing.simulator.scheduler import Scheduler


class _Member(NamedTuple):
    node: int
    pid: int
    group: bytes


class _Connection:
    """The daemon's end of a client's socket."""

    socket: SimulatedSocket

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.member: _Member | None = None
        self.wants_rings = False
        self.is_leaving = False


class _Daemon:
    """The process groups of one node, multiplexed over the model's single total order."""

    def __init__(
        self, node: int, groups: Groups, direction: Callable[[], Direction], status: bytes
    ) -> None:
        self.id = node
        self.node = SimpleNamespace(node=node, running=False)
        """What `ProcessState` needs to know about the host."""
        self._groups = groups
        self._direction = direction
        self._status = status
        self._connections: list[_Connection] = []
        self.reset()

    def reset(self) -> None:
        """Close all connections and lose all state."""
        for connection in self._connections:
            connection.socket.end()
        self._connections = []
        self.members: set[_Member] = set()
        self.history = object()
        """Equal on daemons that have delivered the same messages on the same previous ring."""
        self.backlog: list[Callable[[], None]] | None = None
        """The socket operations that wait while the daemon is paused."""
        self._local: dict[_Member, _Connection] = {}
        self._ring: tuple[RingId, Sequence[int]] = NO_RING, ()
        self._is_quorate = False

    def _unless_paused(self, call: Callable[..., None], *arguments: Any) -> None:
        if self.backlog is None:
            call(*arguments)
        else:
            self.backlog.append(partial(call, *arguments))

    # -- from clients ------------------------------------------------------------------------------

    def connect(self, pid: int) -> SimulatedSocket:
        connection = _Connection(pid)
        connection.socket = SimulatedSocket(
            self._direction(),
            self._direction(),
            partial(self._unless_paused, self._read, connection),
            partial(self._unless_paused, self._leave, connection, Reason.PROCDOWN),
        )
        self._connections.append(connection)
        return connection.socket

    def _read(self, connection: _Connection, frame: bytes) -> None:
        if connection not in self._connections:
            return
        connection.socket.release_space(len(frame))
        reply = connection.socket.send
        match request := stream.decode_to_daemon(memoryview(frame)):
            case stream.Send():
                if connection.member and not connection.is_leaving:
                    self._multicast(connection.member, bytes(request.batch), is_safe=request.safe)
            case stream.Hello():
                reply(stream.encode_welcome(self.id, connection.pid, self._ring[0]))
            case stream.Join():
                reply(stream.encode_reply(stream.Kind.JOIN, self._join(connection, request)))
            case stream.Leave():
                self._leave(connection, Reason.LEAVE)
                reply(stream.encode_reply(stream.Kind.LEAVE))
            case stream.Query(what=stream.QueryType.STATUS):
                reply(stream.encode_answer(request.request, self._status))
            case stream.Query(what=stream.QueryType.REPLICA | stream.QueryType.VOTE):
                reply(stream.encode_answer(request.request))
            case _:
                raise NotImplementedError(f"the model does not support {request}")

    def _join(self, connection: _Connection, request: stream.Join) -> CsError:
        member = _Member(self.id, connection.pid, request.name)
        if earlier := self._local.get(member):
            return CsError.TRY_AGAIN if earlier.is_leaving else CsError.EXIST
        self._local[member] = connection
        connection.member, connection.wants_rings = member, request.rings
        self._multicast(member, Reason.JOIN)
        return CsError.OK

    def _leave(self, connection: _Connection, reason: Reason) -> None:
        if connection in self._connections and connection.member and not connection.is_leaving:
            connection.is_leaving = True
            self._multicast(connection.member, reason)

    def _multicast(self, sender: _Member, body: bytes | Reason, *, is_safe: bool = False) -> None:
        self._groups.send(Message((self.id, 0), pickle.dumps((*sender, body)), is_safe))

    # -- from the model ----------------------------------------------------------------------------

    def deliver(self, message: Message | Membership) -> None:
        assert isinstance(message, Message) and message.data is not None
        sender, body = _unpack(message.data, message.is_safe)
        if isinstance(body, bytes):
            self._notify(sender.group, body)
            return
        self._change({sender}, body)
        if sender in self._local and body is Reason.JOIN:
            self._report_ring([sender])
        else:
            self._local.pop(sender, None)

    def set_quorum(self, *, is_quorate: bool, skip: Iterable[_Member] = ()) -> None:
        """Report a change of quorum, except to the groups of `skip`, which get a view anyway."""
        if is_quorate != self._is_quorate:
            self._is_quorate = is_quorate
            for group in sorted(_groups_of(self.members) - _groups_of(skip)):
                self._notify(group, self._encode_view(group, self.members, (), ()))

    def install(self, ring: RingId, daemons: Sequence["_Daemon"], *, is_quorate: bool) -> None:
        """Report the lost members, the new members and the ring, as the real daemon does."""
        survivors = {each.id for each in daemons if each.history == self.history}
        left = {member for member in self.members if member.node not in survivors}
        new = [each for each in daemons if each.id not in survivors]
        joined = {member for each in new for member in each.members if member.node == each.id}
        self._ring = ring, [each.id for each in daemons]
        self.set_quorum(is_quorate=is_quorate, skip=left | joined)
        self._change(left, Reason.NODEDOWN)
        self._change(joined, Reason.NODEUP)
        self._report_ring([member for member in self._local if member in self.members])

    def _change(self, changed: set[_Member], reason: Reason) -> None:
        is_join = reason in (Reason.JOIN, Reason.NODEUP)
        self.members |= changed  # a member sees its own join and its own leave
        after = self.members if is_join else self.members - changed
        for group in sorted(_groups_of(changed)):
            listed = _list(group, changed, reason)
            lists = (listed, ()) if is_join else ((), listed)
            self._notify(group, self._encode_view(group, after, *lists))
        self.members = after

    def _encode_view(self, group: bytes, members: set[_Member], *changes: Any) -> bytes:
        return stream.encode_view(_list(group, members), *changes, quorate=self._is_quorate)

    def _report_ring(self, members: Iterable[_Member]) -> None:
        for member in members:
            if (connection := self._local[member]).wants_rings:
                self._unless_paused(connection.socket.send, stream.encode_ring(*self._ring))

    def _notify(self, group: bytes, frame: bytes) -> None:
        for member, connection in self._local.items():
            if member.group == group and member in self.members:
                self._unless_paused(connection.socket.send, frame)


@lru_cache(maxsize=1)  # the daemons deliver a message one after the other
def _unpack(data: bytes, is_safe: bool) -> tuple[_Member, bytes | Reason]:
    """Return a multicast's sender, and either the frame for clients or why it joins or leaves."""
    node, pid, group, body = pickle.loads(data)  # noqa: S301  # pickled by `_multicast`
    if isinstance(body, bytes):
        flags = 0 if is_safe else stream.BATCH_TRANSITIONAL
        body = stream.encode_batch_frame(node, pid, body, flags)
    return _Member(node, pid, group), body


def _groups_of(members: Iterable[_Member]) -> set[bytes]:
    return {member.group for member in members}


def _list(group: bytes, members: set[_Member], reason: int = 0) -> list[stream.Member]:
    return [
        stream.Member(NodeId(each.node), Pid(each.pid), reason)
        for each in sorted(members)
        if each.group == group
    ]


class _Rings(Groups):
    """The group model, with one `_Daemon` on each host in place of a process."""

    is_always_quorate = False
    """As with `two_node` and without `wait_for_all`."""

    def __init__(self, scheduler: Scheduler, random: Random) -> None:
        super().__init__(scheduler, random)
        self.hosts: dict[int, _Daemon] = {}

    def start_daemon(self, host: int) -> None:
        super().start_daemon(host)
        daemon = self._daemons[host]
        daemon.client, daemon.members = (host, 0), frozenset([(host, 0)])
        daemon.deliver = self.hosts[host].deliver

    def lose_tokens(self) -> None:
        """Replace every ring by one with the same members."""
        for daemon in self._daemons.values():
            if daemon.ring:
                self._break(daemon.ring)
        self._on_network_change()

    def _announce(self, *_: object) -> None:
        """Leave the views to `_Daemon.install`."""

    def _break(self, ring: Any) -> None:
        survivors = [*filter(self.is_running, ring.hosts)]
        super()._break(ring)
        for host in survivors:
            self.hosts[host].history = ring.number, self._component(host)
            if self._random.random() < 0.5:  # as a daemon does when the change takes too long
                self.hosts[host].set_quorum(is_quorate=False)

    def _form_ring(self, hosts: tuple[int, ...]) -> None:
        super()._form_ring(hosts)
        ring = RingId(NodeId(hosts[0]), RingSeq(self._rings))
        daemons = [self.hosts[host] for host in hosts]
        is_quorate = self.is_always_quorate or 2 * len(hosts) > len(self.hosts)
        for daemon in daemons:
            daemon.install(ring, daemons, is_quorate=is_quorate)


class ModelCluster(Cluster):
    """A cluster that uses only the clock and the table of cut links of the simulated ring."""

    def __init__(self, nodes: int, **options: Any) -> None:
        super().__init__(nodes, **options)
        self._rings = _Rings(self._world.scheduler, Random(f"{self.seed}/groups"))
        ring = self._world.settings
        detection_ms = (ring.token_timeout_ns + ring.consensus_ns) // MS
        status = json.dumps(
            {"nodes": self.nodes, "votes": {}, "failure_detection_ms": detection_ms}
        )
        self._rings.hosts = {
            node: _Daemon(node, self._rings, self._create_direction, status.encode())
            for node in self.nodes
        }
        self._ipc_servers = self._rings.hosts  # type: ignore[assignment]  # the same interface

    def start(self, node: int, *, keep_store: bool = True) -> None:
        self._start_daemon(node)
        if self._ais is not None:
            self._ais.start(node)

    def _start_daemon(self, node: int) -> None:
        self._rings.hosts[node].node.running = True
        self._rings.start_daemon(node)

    def crash(self, node: int) -> None:
        self._rings.hosts[node].node.running = False
        self._rings.hosts[node].reset()
        self._rings.kill_daemon(node)
        self._update_sides()

    stop = crash

    def pause(self, node: int) -> None:
        if self._rings.is_running(node) and self._rings.hosts[node].backlog is None:
            self._rings.hosts[node].backlog = []
            self._update_sides()

    def resume(self, node: int) -> None:
        daemon = self._rings.hosts[node]
        backlog, daemon.backlog = daemon.backlog, None
        for call in backlog or ():
            call()
        self._update_sides()

    def partition(self, *sides: Sequence[int]) -> None:
        super().partition(*sides)
        self._update_sides()

    def cut(self, source: int, target: int) -> None:
        super().cut(source, target)
        self._update_sides()

    def heal(self) -> None:
        super().heal()
        self._update_sides()

    def network_faults(self, **options: float) -> None:
        if any(options.values()):
            self._rings.lose_tokens()

    def _update_sides(self) -> None:
        """Put each node on the first side whose members it can all exchange messages with."""

        def reaches(source: int, target: int) -> bool:
            is_paused = self._rings.hosts[source].backlog is not None
            return not is_paused and self._world.network.is_open((NodeId(source), NodeId(target)))

        sides: dict[int, int] = {}
        for node in self.nodes:
            barred = {sides[n] for n in sides if not (reaches(node, n) and reaches(n, node))}
            sides[node] = min({*self.nodes} - barred)
        self._rings.partition(sides)

    def _form_ring(self) -> None:
        for node in self.nodes:
            self._start_daemon(node)
        self._world.run_until(SECOND)

    def _run_final_checks(self) -> None:
        """Do nothing: there is no ring to check."""
