"""Tests of the relay of datagrams between replicas."""

from collections import deque
from functools import partial

import pytest

from tests.engine.services.bus import StreamClient, cluster
from unisono._base.errors import WireError
from unisono._base.ids import ClientId, NodeId
from unisono.engine.services.stream import POLL_INTERVAL_NS, RELAY_WINDOW_BYTES
from unisono.engine.wire import stream_protocol as stream
from unisono.engine.wire.stream_protocol import (
    DATAGRAM_FRAME,
    DATAGRAM_KIND,
    RELAY_DATA,
    RELAY_OFFER,
    RELAY_PACKET,
    RELAY_PAYLOAD_BYTES_MAX,
)


def frame(other: StreamClient, data: bytes) -> bytes:
    return (
        DATAGRAM_FRAME.pack(
            DATAGRAM_FRAME.size + len(data), DATAGRAM_KIND, other.node.id, other.pid
        )
        + data
    )


class Relays:
    """Two nodes, and a replica on each."""

    def __init__(self) -> None:
        self.bus = bus = cluster(2)
        self.packets: deque[tuple[NodeId, NodeId, bytes]] = deque()
        self.delivered: list[tuple[int, bytes]] = []
        self.relays = {
            number: node.engine.open_relay(
                partial(self._transmit, number), partial(self._deliver, number), lambda: bus.now
            )
            for number, node in bus.nodes.items()
        }
        self.ann, self.bob = self.join(1, 10), self.join(2, 20)

    def _transmit(self, source: NodeId, target: NodeId, packet: bytes) -> None:
        self.packets.append((source, target, packet))

    def _deliver(self, node: NodeId, client: ClientId, data: bytes) -> None:
        self.delivered.append((self.bus.nodes[node].clients[client].pid, data))

    def join(
        self, node: int, pid: int, name: bytes = b"g", offer: bytes = RELAY_OFFER
    ) -> StreamClient:
        client = self.bus.stream_client(node, pid=pid)
        answer = client.ask(stream.encode_query(0, stream.QueryType.REPLICA, offer))
        assert answer == stream.encode_answer(0, offer)
        client.join(name)
        self.bus.settle()
        return client

    def send(self, sender: StreamClient, target: StreamClient, data: bytes = b"x") -> None:
        self.relays[sender.node.id].on_frame(sender.id, memoryview(frame(target, data)))

    def settle(self) -> None:
        while self.packets:
            source, target, packet = self.packets.popleft()
            self.relays[target].on_packet(memoryview(packet), source)


def test_datagram_reaches_only_a_replica_in_the_senders_group() -> None:
    net = Relays()
    neighbour, outsider, old = net.join(1, 11), net.join(2, 21, b"h"), net.join(2, 22, offer=b"")
    for target in (neighbour, net.bob, outsider, old):
        net.send(net.ann, target)
    net.send(outsider, net.ann)
    net.send(outsider, net.bob)
    net.settle()
    assert net.delivered == [(11, frame(net.ann, b"x")), (20, frame(net.ann, b"x"))]


def test_nothing_is_sent_to_corosync() -> None:
    net = Relays()
    net.ann.node.engine._context.all_unisono = False
    net.send(net.ann, net.bob)
    assert not net.packets
    assert net.ann.node.engine.status()["relayed"]["dropped"] == 1


def test_window_bounds_a_flood_and_reopens_after_total_loss() -> None:
    net = Relays()
    for _ in range(100):
        net.send(net.ann, net.bob, bytes(50_000))
    assert sum(len(packet) for _, _, packet in net.packets) <= RELAY_WINDOW_BYTES
    net.packets.clear()
    net.bus.now += POLL_INTERVAL_NS
    for _ in range(100):
        net.send(net.ann, net.bob, bytes(50_000))
        net.settle()
    assert len(net.delivered) == 99


def test_invalid_input_is_refused_or_counted() -> None:
    net = Relays()
    for data in (b"", bytes(RELAY_PAYLOAD_BYTES_MAX + 1)):
        with pytest.raises(WireError, match="invalid datagram size"):
            net.send(net.ann, net.bob, data)
    with pytest.raises(WireError, match="has not asked"):
        net.send(net.join(1, 11, offer=b""), net.bob)
    for packet in (b"", bytes(40), RELAY_PACKET.pack(RELAY_DATA, 200, 0, 10, 20) + b"gx"):
        net.relays[NodeId(2)].on_packet(memoryview(packet), NodeId(1))
    assert net.bob.node.engine.status()["relayed"]["malformed"] == 3
    assert not net.delivered
