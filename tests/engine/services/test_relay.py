"""Tests of the fast path, which orders and delivers a single message in one step."""

from typing import Any

from tests.engine.services.bus import NOW, Bus, Node, StreamClient, cluster
from tests.support.cases import in_one_test
from unisono._base.ids import NodeId, Seq
from unisono._base.ring_interface import Delivered, Guarantee, SendAll
from unisono._base.wire import stream_protocol as stream
from unisono._base.wire.batch import encode_batch
from unisono._base.wire.ipc import cpg


def ready() -> tuple[Bus, Node, StreamClient, StreamClient]:
    """Return two group members on node 1, whose ring accepts every fast-path send."""
    bus = cluster(2)
    node = bus.nodes[NodeId(1)]
    one, other = bus.stream_client(1), bus.stream_client(1)
    for client in (one, other):
        client.join(b"g")
    bus.settle()

    def try_fast_send(group: bytes, payload: Any, _now: Any) -> list[Any]:
        assert node.ring is not None
        delivered = Delivered(node.id, group, memoryview(payload), node.ring, Seq(99))
        return [delivered, SendAll([bytes(payload)])]

    node.try_fast_send = try_fast_send  # type: ignore[method-assign,assignment]  # the bus has no fast path
    return bus, node, one, other


def relay(node: Node, client: StreamClient, *data: bytes, safe: bool = False) -> bool:
    frame = stream.encode_send(encode_batch(data), safe=safe)
    is_taken = node.core.relay(client.id, memoryview(frame), NOW)
    node.flush()
    return is_taken


def test_fast_path_delivers_same_as_normal_path() -> None:
    bus, node, one, other = ready()
    assert relay(node, one, b"text")
    short = one.messages, other.messages
    assert [len(messages) for messages in short] == [1, 1]
    one.events.clear()
    other.events.clear()
    one.send(b"text")
    bus.settle()
    assert short == (one.messages, other.messages)
    relayed, sent = [item for item in node.effects if isinstance(item, SendAll)]
    assert relayed == sent


@in_one_test(("data", "safe"), [((b"a", b"b"), False), ((), False), ((b"a",), True)])
def test_fast_path_takes_only_single_agreed_messages(data: tuple[bytes, ...], safe: bool) -> None:
    _, node, one, _ = ready()
    assert not relay(node, one, *data, safe=safe)
    assert one.messages == []


def test_fast_path_is_refused_while_batch_is_in_flight() -> None:
    bus, node, one, other = ready()
    one.send(b"first", guarantee=Guarantee.SAFE)
    assert not relay(node, one, b"second")
    assert relay(node, other, b"of somebody else")
    bus.settle()
    assert relay(node, one, b"second")


def test_fast_path_needs_membership_and_no_libcpg_clients() -> None:
    bus, node, one, _ = ready()
    assert not relay(node, bus.stream_client(1), b"text")
    bus.libcpg(1).join(b"g")
    bus.settle()
    assert not relay(node, one, b"text")


def test_libcpg_fast_path_delivers_and_sends_same_as_normal_path() -> None:
    bus, node, *_ = ready()
    one, other = bus.libcpg(1), bus.libcpg(1)
    for client in (one, other):
        client.join(b"c")
    bus.settle()
    assert node.core.relay(one.id, memoryview(cpg.encode_mcast(b"text")), NOW)
    node.flush()
    one.send(b"text")
    bus.settle()
    assert one.messages == other.messages == [(*one.key, b"text")] * 2
    relayed, sent = [item for item in node.effects if isinstance(item, SendAll)]
    assert relayed == sent


def test_libcpg_fast_path_leaves_other_requests_to_the_normal_path() -> None:
    bus, node, *_ = ready()
    member, outsider, beside_stream = bus.libcpg(1), bus.libcpg(1), bus.libcpg(1)
    member.join(b"c")
    beside_stream.join(b"g")
    bus.settle()
    valid = cpg.encode_mcast(b"text")
    for client, request in (
        (outsider, valid),
        (beside_stream, valid),
        (member, cpg.encode_mcast(b"text", cpg.GUARANTEE_SAFE)),
        (member, valid[:-1]),
        (member, valid[:16]),
        (member, bytes((cpg.Request.PARTIAL_MCAST,)) + valid[1:]),
    ):
        assert not node.core.relay(client.id, memoryview(request), NOW)
    assert not member.messages + beside_stream.messages
