"""Tests for totempg packing, fragmentation and reassembly."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from unisono._base.errors import WireError
from unisono._base.ids import NodeId
from unisono.engine.limits import MULTICAST_BYTES_MAX, SEND_QUEUE_BYTES_MAX
from unisono.engine.totem import wire
from unisono.engine.totem.totempg import FRAGMENT_BYTES_MIN, Assembler, SendQueue, packet_capacity

CAPACITY = packet_capacity(1500)
ME = NodeId(1)
AROUND_THE_BOUNDARY = st.integers(min_value=CAPACITY - 12, max_value=CAPACITY + 12)
SIZES = st.one_of(
    st.integers(min_value=0, max_value=300),
    AROUND_THE_BOUNDARY,
    AROUND_THE_BOUNDARY.map(lambda size: 2 * size),
    st.integers(min_value=0, max_value=20_000),
)


def payload(number: int, size: int) -> bytes:
    """Return `size` bytes that depend on both the message number and the position."""
    period = bytes((number * 31 + offset * 7) & 0xFF for offset in range(256))
    return (period * (size // 256 + 1))[:size]


def packets_of(queue: SendQueue) -> list[bytes]:
    """Drain the queue and return its packets as mcast bodies."""
    bodies = []
    while (packet := queue.next_packet()) is not None:
        bodies.append(b"".join(packet.buffers))
    return bodies


def texts(assembler: Assembler, bodies: list[bytes]) -> list[bytes]:
    """Feed `bodies` to the assembler and return the completed payloads."""
    found = []
    for body in bodies:
        for text in assembler.accept(ME, memoryview(body)):
            _groups, start = wire.decode_prefix(text)
            found.append(bytes(text[start:]))
    return found


def test_packet_capacity_matches_corosync() -> None:
    assert CAPACITY == 1402


@given(st.lists(SIZES, max_size=12), st.integers(min_value=300, max_value=9000), st.booleans())
def test_packing_round_trip(sizes: list[int], mtu: int, dense: bool) -> None:
    capacity = packet_capacity(mtu)
    queue = SendQueue(capacity)
    queue.is_dense = dense
    messages = [payload(number, size) for number, size in enumerate(sizes)]
    for message in messages:
        queue.push(b"a", [message], safe=False)
    bodies = packets_of(queue)
    assert all(len(body) <= capacity + wire.PACKET_HEADER_BYTES for body in bodies)
    assert texts(Assembler(), bodies) == messages
    assert queue.bytes_waiting == 0


def test_fragment_may_end_anywhere_around_the_group_prefix() -> None:
    group, message = bytes(2 * FRAGMENT_BYTES_MIN), payload(1, 2 * FRAGMENT_BYTES_MIN)
    prefix_end = len(wire.encode_prefix(group)) + wire.LENGTH_BYTES
    for capacity in range(prefix_end - 1, prefix_end + 2):
        queue = SendQueue(capacity)
        queue.push(group, [message], safe=False)
        assert texts(Assembler(), packets_of(queue)) == [message]


def test_run_of_messages_is_packed_like_single_ones() -> None:
    singly, together = SendQueue(CAPACITY), SendQueue(CAPACITY)
    messages = [payload(number, size) for number, size in enumerate((0, 64, 3000))]
    for message in messages:
        singly.push(b"a", [message], safe=False)
    together.push(b"a", messages, safe=False)
    assert together.bytes_waiting == singly.bytes_waiting
    assert packets_of(together) == packets_of(singly)


@given(st.lists(SIZES, min_size=1, max_size=6), st.booleans(), st.data())
def test_orphan_fragments_are_dropped(sizes: list[int], dense: bool, data: st.DataObject) -> None:
    """A new member receives the tail of a message that began before it joined."""
    queue = SendQueue(CAPACITY)
    queue.is_dense = dense
    messages = [payload(number, size) for number, size in enumerate(sizes)]
    for message in messages:
        queue.push(b"a", [message], safe=False)
    bodies = packets_of(queue)
    skipped = data.draw(st.integers(min_value=0, max_value=len(bodies)))
    found = texts(Assembler(), bodies[skipped:])
    assert found == messages[len(messages) - len(found) :]
    if skipped == 0:
        assert found == messages


def test_dense_packing_fills_packets() -> None:
    capacity = packet_capacity(62_400)
    queue = SendQueue(capacity)
    queue.is_dense = True
    for number in range(20):
        queue.push(b"a", [payload(number, 35_000)], safe=False)
    bodies = packets_of(queue)
    assert len(bodies) == 12
    assert all(len(body) > capacity - FRAGMENT_BYTES_MIN for body in bodies[:-1])


def test_restarted_message_replaces_partial_one() -> None:
    queue = SendQueue(CAPACITY)
    message = payload(1, 5000)
    queue.push(b"a", [message], safe=False)
    first = queue.next_packet()
    assert first is not None
    queue.restart_partial()
    assembler = Assembler()
    bodies = [b"".join(first.buffers), *packets_of(queue)]
    assert texts(assembler, bodies) == [message]
    assert assembler.orphans == 1


def test_reassembly_survives_fragment_number_wraparound() -> None:
    queue = SendQueue(CAPACITY)
    message = bytes(range(256)) * 4096
    queue.push(b"a", [message], safe=False)
    bodies = packets_of(queue)
    assert len(bodies) > 2 * 255
    assert texts(Assembler(), bodies) == [message]


def test_endless_message_uses_bounded_memory() -> None:
    assembler = Assembler()
    piece = bytes(60_000)
    for number in range(2 * MULTICAST_BYTES_MAX // len(piece)):
        continuation = 0 if number == 0 else (number - 1) % 255 + 1
        header = wire.encode_packet_header(number % 255 + 1, continuation, [len(piece)])
        assert assembler.accept(ME, memoryview(header + piece)) == []
        held = sum(partial.bytes_held for partial in assembler.partial.values())
        assert held <= MULTICAST_BYTES_MAX
    assert assembler.orphans > 0


def test_each_origin_has_its_own_reassembly_buffer() -> None:
    queues = {node: SendQueue(CAPACITY) for node in (NodeId(1), NodeId(2))}
    assembler = Assembler()
    for node, queue in queues.items():
        queue.push(b"a", [payload(node, 4000)], safe=False)
    found: dict[NodeId, bytes] = {}
    while any(queues.values()):
        for node, queue in queues.items():
            packet = queue.next_packet()
            assert packet is not None
            for text in assembler.accept(node, memoryview(b"".join(packet.buffers))):
                found[node] = bytes(text[wire.decode_prefix(text)[1] :])
    assert found == {node: payload(node, 4000) for node in queues}


def test_send_queue_is_bounded_but_accepts_any_first_message() -> None:
    queue = SendQueue(CAPACITY)
    assert queue.has_room(MULTICAST_BYTES_MAX)
    while queue.has_room(100_000):
        queue.push(b"a", [bytes(100_000)], safe=False)
    assert queue.bytes_waiting <= SEND_QUEUE_BYTES_MAX
    assert not queue.has_room(100_000)


def test_packet_is_safe_if_any_message_is_safe() -> None:
    queue = SendQueue(CAPACITY)
    queue.push(b"a", [b"agreed"], safe=False)
    queue.push(b"a", [b"safe"], safe=True)
    packet = queue.next_packet()
    assert packet is not None
    assert packet.safe
    assert [bytes(text) for _, text in packet.complete] == [b"agreed", b"safe"]


@given(st.binary(max_size=80))
def test_random_packet_raises_only_wire_error(body: bytes) -> None:
    try:
        _fragmented, _continuation, parts = wire.decode_packet(memoryview(body))
    except WireError:
        return
    assert sum(map(len, parts)) + 8 + 2 * len(parts) == len(body)


@given(st.binary(max_size=40))
def test_random_prefix_raises_only_wire_error(message: bytes) -> None:
    try:
        groups, start = wire.decode_prefix(message)
    except WireError:
        return
    assert start <= len(message)
    assert sum(map(len, groups)) + 2 + 2 * len(groups) == start


def test_truncated_prefix_is_rejected() -> None:
    prefix = wire.encode_prefix(b"unisono")
    for length in range(len(prefix)):
        with pytest.raises(WireError):
            wire.decode_prefix(prefix[:length])
    assert wire.decode_prefix(prefix + b"x") == ([b"unisono"], len(prefix))


def test_repeat_partial_finishes_message_then_resends_it() -> None:
    queue = SendQueue(CAPACITY)
    message = payload(1, 5000)
    queue.push(b"a", [message], safe=False)
    queue.push(b"a", [b"next"], safe=False)
    first = queue.next_packet()
    assert first is not None
    queue.repeat_partial()
    packets = []
    while (packet := queue.next_packet()) is not None:
        packets.append(packet)
    emitted = [bytes(text) for packet in packets for _, text in packet.complete]
    assert emitted == [message, b"next"]
    bodies = [b"".join(packet.buffers) for packet in packets]
    assert texts(Assembler(), bodies) == [message, b"next"]
    waited = Assembler()
    assert texts(waited, [b"".join(first.buffers), *bodies]) == [message, message, b"next"]
    assert queue.bytes_waiting == 0


def test_repeat_partial_without_partial_message_does_nothing() -> None:
    queue = SendQueue(CAPACITY)
    queue.push(b"a", [b"whole"], safe=False)
    queue.repeat_partial()
    assert texts(Assembler(), packets_of(queue)) == [b"whole"]
