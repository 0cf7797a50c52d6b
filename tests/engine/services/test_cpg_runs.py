"""Tests of runs of CPG messages, whose length must not change what clients receive."""

from random import Random

from tests.engine.services.bus import NOW, Bus, cluster
from tests.support.cases import fuzzed, in_one_test
from unisono._base.ids import NodeId, Seq
from unisono.engine.ipc_interface import NotifyAll
from unisono.engine.ring_interface import Delivered
from unisono.engine.services.cpg import Cpg
from unisono.engine.wire.ipc import cpg as ipc
from unisono.engine.wire.service import cpg as wire
from unisono.engine.wire.service.header import GROUP_SERVICES


def with_groups() -> Bus:
    """Return three nodes. Only the first two have members, and group `s` has a stream client."""
    bus = cluster(3)
    for name in (b"a", b"b", b"s"):
        for node in (1, 1, 2):
            bus.libcpg(node).join(name)
    bus.stream_client(1).join(b"s")
    bus.settle()
    return bus


def mcast(name: bytes, pid: int, payload: bytes) -> bytes:
    return wire.McastHeaders(name, pid, 2).header(len(payload)) + payload


def delivered(bus: Bus, origin: int, data: bytes, group: bytes = GROUP_SERVICES) -> Delivered:
    return Delivered(NodeId(origin), group, memoryview(data), next(iter(bus.rings)), Seq(1))


def random_messages(bus: Bus, random: Random) -> list[Delivered]:
    """Return bursts of similar multicasts, among invalid ones, joins and leaves."""
    messages = []
    for _ in range(30):
        name, pid = random.choice((b"a", b"a", b"b", b"s", b"unknown")), random.choice((7, 8))
        size = random.choice((0, 4, 9))
        for _ in range(4):
            data = mcast(name, pid, random.randbytes(size))
            others = (
                delivered(bus, 3, data),
                delivered(bus, 2, data, b"other"),
                delivered(bus, 2, data + b"x"),
                delivered(bus, 2, data[:100]),
                delivered(bus, 3, wire.encode_procjoin(name, pid, 1)),
                delivered(bus, 3, wire.encode_procleave(name, pid, 2)),
            )
            is_odd = random.random() < 0.3
            messages.append(random.choice(others) if is_odd else delivered(bus, 2, data))
    return messages


@in_one_test("seed", fuzzed(range(5)))
def test_runs_are_delivered_like_single_messages(seed: int) -> None:
    one_by_one, in_runs = (with_groups().nodes[NodeId(1)] for _ in range(2))
    for message in (messages := random_messages(with_groups(), Random(seed))):
        one_by_one.take(message)
    in_runs._events += messages[:-1]
    in_runs.take(messages[-1])
    expected, found = (
        ([client.events for client in node.clients.values()], node.engine.status())
        for node in (one_by_one, in_runs)
    )
    assert found == expected


@in_one_test("change", ["stream client joins", "sender leaves", "group is created again"])
def test_cached_route_follows_changes_of_its_group(change: str) -> None:
    bus = cluster(2)
    node, receiver, sender = bus.nodes[NodeId(1)], bus.libcpg(1), bus.libcpg(2)
    for client in (receiver, sender):
        client.join(b"a")
    bus.settle()
    message = delivered(bus, 2, mcast(b"a", 7, b"text"))
    node.take(message)
    stream = bus.stream_client(1)
    if change == "stream client joins":
        stream.join(b"a")
    else:
        sender.leave(b"a")
    if change == "group is created again":
        receiver.leave(b"a")
        bus.settle()
        for client in (receiver, sender):
            client.join(b"a")
    bus.settle()
    node.take(message)
    assert receiver.messages == [(2, 7, b"text")] * (1 if change == "sender leaves" else 2)
    assert stream.messages == [(2, 7, b"text")] * (change == "stream client joins")


def test_cache_of_routes_is_bounded() -> None:
    bus = with_groups()
    engine = bus.nodes[NodeId(1)].engine
    engine.receive([delivered(bus, 2, mcast(b"a", pid, b"")) for pid in range(300)], NOW)
    assert 0 < len(engine._context.find(Cpg).groups.routes) <= 256


def test_run_is_one_effect_per_client() -> None:
    bus = with_groups()
    node = bus.nodes[NodeId(1)]
    messages = [delivered(bus, 2, mcast(b"a", 7, bytes(size))) for size in (1, 1, 1, 5)]
    node.take(messages[0])
    node.engine.receive(messages, NOW)
    effects = node.engine.drain()
    assert [len(effect.events) for effect in effects if isinstance(effect, NotifyAll)] == [4, 4]


@in_one_test(
    "other",
    [ipc.encode_mcast(b"safe", ipc.GUARANTEE_SAFE), ipc.encode_mcast(b"short")[:-1], bytes(3)],
)
def test_run_of_requests_ends_before_anything_but_an_agreed_multicast(other: bytes) -> None:
    bus = cluster(2)
    sender, receiver = bus.libcpg(1), bus.libcpg(2)
    for client in (sender, receiver):
        client.join(b"a")
    bus.settle()
    payloads = [b"one", b"", b"three"]
    requests = [*map(ipc.encode_mcast, payloads), other, ipc.encode_mcast(b"later")]
    assert bus.nodes[NodeId(1)].core.submit_run(sender.id, map(memoryview, requests), NOW) == 3
    bus.settle()
    assert sender.messages == receiver.messages == [(*sender.key, data) for data in payloads]


def test_run_of_requests_needs_a_member_of_a_group_that_is_not_held() -> None:
    bus = cluster(2)
    node, client = bus.nodes[NodeId(1)], bus.libcpg(1)
    requests = [memoryview(ipc.encode_mcast(b"text"))] * 2
    assert node.core.submit_run(client.id, requests, NOW) == 0
    client.join(b"a")
    bus.settle()
    assert node.core.submit_run(client.id, requests, NOW) == 2
    node.engine._context.find(Cpg).held.names = frozenset([b"a"])
    assert node.core.submit_run(client.id, requests, NOW) == 0
