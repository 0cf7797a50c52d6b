"""Tests of the service interface, using an example service: a lock with a lease."""

from struct import Struct

from tests.engine.services.bus import Bus, Client, Node, settings
from unisono._base.errors import CsError
from unisono._base.ids import SECOND, Nanos, NodeId
from unisono.engine.ring_interface import Delivered
from unisono.engine.services import ServiceManager
from unisono.engine.services.manager import SERVICES
from unisono.engine.services.service import Connection, Handler, Role, Service, ServiceContext
from unisono.engine.wire.ipc.qb import decode_status, encode_request, encode_status
from unisono.engine.wire.service.header import make_id

HELD_NS = 5 * SECOND
HELD = Struct("<i4xi4xI")
"""The service header followed by the id of the node that holds the lock."""


class Lock(Service):
    """A cluster-wide lock that the first requester holds until its lease expires."""

    id = 200
    has_phase = True

    def __init__(self, context: ServiceContext) -> None:
        super().__init__(context)
        self.holder = 0
        self.until: Nanos | None = None
        self.requests = {
            1: Handler(self.on_take, Role.WRITE),
            2: Handler(self.on_ask),
            3: Handler(self.on_break, Role.ADMIN, response=3),
        }
        self.messages = {make_id(self.id, 0): self.on_held}

    def on_take(self, _client: Connection, _message: memoryview) -> bytes:
        self.announce(self.context.node_id)
        return encode_status(1, CsError.OK)

    def on_ask(self, _client: Connection, _message: memoryview) -> bytes:
        return encode_status(2, self.holder)

    def on_break(self, _client: Connection, _message: memoryview) -> bytes:
        self.announce(0)
        return encode_status(3, CsError.OK)

    def announce(self, holder: int) -> None:
        self.context.multicast(HELD.pack(make_id(self.id, 0), HELD.size, holder))

    def on_held(self, event: Delivered) -> None:
        _, _, holder = HELD.unpack(event.payload)
        if not holder or not self.holder:
            self.holder = holder
            self.until = Nanos(self.context.now + HELD_NS) if holder else None

    def sync_process(self) -> None:
        if self.holder:
            self.announce(self.holder)

    def deadline(self) -> Nanos | None:
        return self.until

    def expire(self, now: Nanos) -> None:
        self.holder, self.until = 0, None


class LockClient(Client):
    service = Lock.id  # type: ignore[assignment]  # the enum lists only built-in services

    def request(self, handler_id: int) -> int:
        reply = self.ask(encode_request(handler_id))
        assert reply is not None
        return decode_status(memoryview(reply))


def ring(nodes: int) -> Bus:
    services = (*SERVICES, Lock)
    bus = Bus(
        Node(one, ServiceManager(settings(one, nodes), services=services))
        for one in range(1, nodes + 1)
    )
    bus.form(bus.nodes)
    bus.settle()
    return bus


def clients(bus: Bus) -> list[LockClient]:
    return [LockClient(bus, node) for node in bus.nodes.values()]


def test_all_nodes_agree_on_lock_holder() -> None:
    bus = ring(3)
    all_clients = clients(bus)
    assert [all_clients[one].request(1) for one in (1, 2)] == [CsError.OK, CsError.OK]
    bus.settle()
    holders = {client.request(2) for client in all_clients}
    assert len(holders) == 1
    assert holders < {2, 3}


def test_service_timer_fires_at_deadline() -> None:
    bus = ring(1)
    (client,) = clients(bus)
    engine = client.node.engine
    assert engine.deadline() is None
    client.request(1)
    bus.settle()
    assert engine.deadline() == HELD_NS
    engine.expire(Nanos(HELD_NS - 1))
    assert client.request(2) == 1
    engine.expire(Nanos(HELD_NS))
    assert client.request(2) == 0
    assert engine.deadline() is None


def test_joining_node_receives_service_state() -> None:
    bus = ring(3)
    bus.form([1, 2], [3])
    bus.settle()
    first, _, third = clients(bus)
    first.request(1)
    bus.settle()
    assert third.request(2) == 0
    bus.form([1, 2, 3])
    bus.settle()
    assert third.request(2) == 1


def test_admin_request_is_refused_for_other_users() -> None:
    class User(LockClient):
        uid = 1000

    bus = ring(1)
    node = bus.nodes[NodeId(1)]
    assert LockClient(bus, node).request(3) == CsError.OK
    assert User(bus, node).request(3) == CsError.ACCESS
