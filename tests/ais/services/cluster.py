"""Two replicas of the AIS state and their clients, in virtual time.

Every step checks the invariants: both replicas produce the same outputs, and `dry_run` predicts the
response without changing anything. At the end, a restored snapshot must equal its source.
"""

from collections.abc import Iterable, Iterator
from typing import Any

from unisono._base.errors import CsError
from unisono._base.ids import SECOND
from unisono.ais.services.daemons import DaemonProcess, Daemons
from unisono.ais.services.state import Snapshot, State
from unisono.ais.wire.messages import (
    Operation,
    OperationType,
    decode_message,
    encode_message,
    encode_operation,
)
from unisono.ais.wire.objects import (
    AuditRecord,
    ConnectionId,
    Notification,
    Principal,
    Reply,
    Response,
    Settings,
)
from unisono.ais.wire.records import encode

START_TIME = 1_000_000 * SECOND


def daemons_on(*nodes: int) -> Daemons:
    return Daemons(tuple(DaemonProcess(node, 1) for node in nodes), nodes, {})


class Client:
    """A client connection."""

    def __init__(self, cluster: "ReplicaPair", ident: ConnectionId, principal: Principal) -> None:
        self.cluster = cluster
        self.ident = ident
        self.principal = principal
        self.sequence = 0
        self.responses: dict[int, Response] = {}
        self.notifications: list[Any] = []
        cluster.clients[ident] = self
        cluster.order(OperationType.CONNECT, encode(principal), ident)

    def send(self, request: Any) -> int:
        """Submit a request and return its sequence number."""
        self.sequence += 1
        data = request if isinstance(request, bytes) else encode_message(request)
        predicted = self.cluster.dry_run(self.ident, data)
        if predicted and self.ident not in self.cluster.states[0].context.connections:
            self.responses[self.sequence] = predicted  # rejected by the local daemon
            return self.sequence
        self.cluster.order(OperationType.REQUEST, data, self.ident, self.sequence)
        if predicted is not None:
            assert self.responses[self.sequence] == predicted, request
        return self.sequence

    def response(self, sequence: int) -> Any:
        """Return a request's result or error code, or None if it is still pending."""
        response = self.responses.get(sequence)
        if response is None:
            return None
        return (
            decode_message(response.body) if response.code == CsError.OK else CsError(response.code)
        )

    def ask(self, request: Any) -> Any:
        """Submit a request and return its immediate `response`."""
        return self.response(self.send(request))

    def open(self, request: Any) -> int:
        """Submit an open request and return the handle."""
        opened = self.ask(request)
        assert not isinstance(opened, CsError), self.responses[self.sequence]
        return int(opened.handle)

    def take_notifications(self) -> list[Any]:
        """Return and clear the notifications received so far."""
        notifications, self.notifications = self.notifications, []
        return notifications

    def exit(self) -> None:
        """Disconnect from the cluster."""
        self.cluster.order(OperationType.DISCONNECT, b"", self.ident)


class ReplicaPair:
    """A cluster with clients on any number of nodes, represented by two replicas."""

    def __init__(self, settings: Settings | None = None) -> None:
        self.now = START_TIME
        self.states = [State(), State()]
        self.clients: dict[ConnectionId, Client] = {}
        self.audit: list[AuditRecord] = []
        self.numbers = iter(range(1, 1 << 30))
        if settings:
            self.order(OperationType.SETTINGS, encode(settings))

    def order(
        self,
        kind: OperationType,
        body: bytes = b"",
        origin: ConnectionId | None = None,
        sequence: int = 0,
    ) -> None:
        """Apply an operation to both replicas and route its outputs to the clients."""
        origin = origin or ConnectionId(1, 1, 0)
        operation = encode_operation(
            Operation(kind, origin, self.now, sequence, max(0, sequence - 1), body)
        )
        for state in self.states:
            state.apply(operation)
        outputs, others = (state.drain() for state in self.states)
        assert outputs == others
        for output in outputs:
            match output:
                case Reply(connection, number, response):
                    self.clients[connection].responses[number] = response
                case Notification(connection, value):
                    self.clients[connection].notifications.append(value)
                case AuditRecord():
                    self.audit.append(output)

    def dry_run(self, ident: ConnectionId, data: bytes) -> Response | None:
        """Evaluate a request without replicating it, and check that the state is unchanged."""
        state = self.states[0]
        before = state.context.last_id, len(state.context.connections)
        response = state.dry_run(ident, data)
        assert before == (state.context.last_id, len(state.context.connections))
        state.drain()
        return response

    def connect(self, node: int = 1, uid: int = 1001, gid: int = 0, **more: Any) -> Client:
        """Connect a new client. Its group ID defaults to its user ID."""
        principal = Principal(node, uid, gid or uid, **more)
        return Client(self, ConnectionId(node, 1, next(self.numbers)), principal)

    def wait(self, seconds: float) -> None:
        """Advance the time, sending a TICK at each deadline."""
        end = self.now + int(seconds * SECOND)
        while (due := self.states[0].deadline()) <= end:
            self.now = max(due, self.now)
            self.order(OperationType.TICK)
        self.now = end
        self.order(OperationType.TICK)

    def lose(self, *gone: int) -> None:
        """Remove nodes from the membership, and let the leases of their clients run out."""
        self.exclude(*gone)
        leases = self.states[0].locks.leases
        if renewals := {each: lease.renewal for each, lease in leases.items() if each.node in gone}:
            self.order(OperationType.EXPIRE, encode(renewals))

    def exclude(self, *gone: int) -> None:
        """Remove nodes from the membership."""
        nodes = sorted({ident.node for ident in self.clients}.difference(gone))
        self._start_view(tuple(nodes), ConnectionId(nodes[0], 1, 0))

    def restart(self, node: int) -> None:
        """Announce a new incarnation of the node's daemon."""
        nodes = tuple(sorted({ident.node for ident in self.clients}))
        self._start_view(nodes, ConnectionId(node, 2, 0))

    def _start_view(self, nodes: tuple[int, ...], daemon: ConnectionId) -> None:
        for state in self.states:
            state.start_view(daemons_on(*nodes))
        self.order(OperationType.JOINED, b"", daemon)

    def join(self) -> None:
        """Replace the second replica by state transfer from the first."""
        self.states[1] = restored(self.states[0])

    def check(self) -> None:
        """Check the invariants that hold after every operation."""
        one, two = self.states
        assert list(one.snapshot()) == list(two.snapshot())
        again = restored(one)
        assert list(again.snapshot()) == list(one.snapshot())
        assert again.context.used == one.context.used
        assert again.deadline() == one.deadline()
        assert one.rejected == 0
        assert not one.faults


def load_snapshot(records: Iterable[bytes]) -> Snapshot:
    """Return the snapshot that consists of `records`."""
    snapshot = Snapshot()
    for record in records:
        snapshot.add(record)
    return snapshot


def restored(state: State) -> State:
    """Return a new state that is restored from a snapshot of `state`."""
    new = State()
    new.restore(load_snapshot(state.snapshot()))
    return new


def run(settings: Settings | None = None) -> Iterator[ReplicaPair]:
    """Yield a cluster for a fixture, and check it afterwards."""
    cluster = ReplicaPair(settings)
    yield cluster
    cluster.check()
