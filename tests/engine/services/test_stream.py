"""Tests of the stream service: frames, batches and their conversion to CPG on mixed rings."""

import json
from collections.abc import Callable

import pytest

from tests.engine.services.bus import Bus, LibcpgClient, Message, StreamClient, View, cluster
from tests.support.cases import in_one_test
from unisono._base.errors import CsError
from unisono._base.ids import NodeId, Pid
from unisono._base.limits import (
    BATCH_BYTES_MAX,
    CPG_ATOMIC_BYTES_MAX,
    MESSAGE_BYTES_MAX,
    STREAM_FRAME_BYTES_MAX,
)
from unisono._base.log_events import LogEvent
from unisono.engine.ring_interface import Guarantee, Multicast
from unisono.engine.services.cpg import Cpg
from unisono.engine.services.stream import Stream
from unisono.engine.wire import stream_protocol as stream
from unisono.engine.wire.service import extension
from unisono.engine.wire.service.header import GROUP_EXTENSION, GROUP_SERVICES
from unisono.engine.wire.stream_protocol import encode_batch

SendBatch = Callable[..., None]


def pair(bus: Bus) -> tuple[StreamClient, LibcpgClient, StreamClient]:
    """Join three clients to a group: stream and libcpg on node 1, and stream on node 2."""
    clients = bus.stream_client(1), bus.libcpg(1), bus.stream_client(2)
    for client in clients:
        assert client.join(b"g") == CsError.OK
    bus.settle()
    for client in clients:
        client.events.clear()
    bus.sent.clear()
    return clients


def groups_used(bus: Bus) -> set[bytes]:
    return {message.group for _, _, message in bus.sent}


def test_welcome_carries_node_pid_and_ring() -> None:
    bus = cluster(2)
    client = bus.stream_client(2, pid=99)
    ring = bus.nodes[NodeId(2)].ring
    assert ring is not None
    assert client.welcome == stream.Welcome(stream.STREAM_LEVELS.high, NodeId(2), client.pid, ring)


@in_one_test(
    "frame",
    [
        stream.frame_header(stream.Kind.HELLO, 32) + bytes(32),
        stream.encode_hello()[:-1],
        b"",
        stream.encode_reply(stream.Kind.JOIN),
        stream.frame_header(99, 0),
        stream.frame_header(stream.Kind.JOIN, 129) + bytes(129),
        stream.frame_header(stream.Kind.LEAVE, 0, 1),
    ],
)
def test_malformed_frame_disconnects_client(frame: bytes) -> None:
    client = cluster(1).stream_client(1)
    assert client.ask(frame) is None
    assert client.is_dropped


def test_frame_before_hello_disconnects_client() -> None:
    class NoHelloClient(StreamClient):
        def send_hello(self) -> None:
            self.ask(stream.encode_join(b"g"))

    bus = cluster(1)
    client = NoHelloClient(bus, bus.nodes[NodeId(1)])
    assert client.is_dropped


def test_ring_frames_go_to_subscribed_members_only() -> None:
    bus = cluster(2)
    client, unsubscribed = bus.stream_client(1), bus.stream_client(1)
    assert client.join(b"g", rings=True) == CsError.OK
    bus.settle()
    unsubscribed.join(b"h")
    bus.settle()
    view, ring = client.events
    assert view == View((client.key,), (), ((*client.key, 1),))
    assert client.rings == [ring]
    bus.form([1])
    bus.settle()
    assert [one.members for one in client.rings] == [(1, 2), (1,)]
    assert unsubscribed.rings == []
    assert client.leave() == CsError.OK
    bus.settle()
    bus.form([1, 2])
    bus.settle()
    assert len(client.rings) == 2


def test_leave_sends_view_and_allows_rejoin() -> None:
    bus = cluster(1)
    client = bus.stream_client(1)
    assert client.leave() == CsError.NOT_EXIST
    client.join(b"g")
    bus.settle()
    client.events.clear()
    assert client.leave() == CsError.OK
    bus.settle()
    assert client.events == [View((), ((*client.key, 2),), ())]
    assert client.join(b"other") == CsError.OK


@in_one_test("guarantee", list(Guarantee))
def test_batch_travels_whole_on_unisono_ring(guarantee: Guarantee) -> None:
    bus = cluster(2)
    ours, libcpg, remote = pair(bus)
    data = [b"one", b"", b"three" * 100]
    ours.send(*data, guarantee=guarantee)
    bus.settle()
    ((_, _, message),) = bus.sent
    assert (message.group, message.guarantee) == (GROUP_EXTENSION, guarantee)
    assert bytes(message.payload).endswith(encode_batch(data))
    expected = [Message(1, ours.pid, one) for one in data]
    assert ours.events == libcpg.events == remote.events == expected
    assert [bytes(batch.batch) for batch in remote.batches] == [encode_batch(data)]


def test_batch_becomes_cpg_messages_on_mixed_ring() -> None:
    bus = cluster(3, corosync_ids=[3])
    ours, libcpg, remote = pair(bus)
    corosync = bus.libcpg(3)
    corosync.join(b"g")
    bus.settle()
    for client in (ours, libcpg, remote, corosync):
        client.events.clear()
    bus.sent.clear()
    ours.send(b"one", b"", b"three", guarantee=Guarantee.SAFE)
    corosync.send(b"back")
    bus.settle()
    assert groups_used(bus) == {GROUP_SERVICES}
    assert [one.guarantee for _, sender, one in bus.sent if sender == 1] == [Guarantee.SAFE] * 3
    own = [one for one in ours.messages if one.pid == ours.pid]
    assert own == [Message(1, ours.pid, one) for one in (b"one", b"", b"three")]
    assert Message(3, corosync.pid, b"back") in ours.messages
    assert ours.events == libcpg.events == remote.events == corosync.events


@pytest.mark.parametrize("corosync_ids", [[], [2]])
@pytest.mark.parametrize(
    "size", [CPG_ATOMIC_BYTES_MAX, CPG_ATOMIC_BYTES_MAX + 1, MESSAGE_BYTES_MAX]
)
def test_large_message_reaches_both_client_types(size: int, corosync_ids: list[int]) -> None:
    bus = cluster(2, corosync_ids=corosync_ids)
    ours, libcpg = bus.stream_client(1), bus.libcpg(1)
    remote = bus.libcpg(2)
    for client in (ours, libcpg, remote):
        client.join(b"g")
    bus.settle()
    data = bytes(range(256)) * (size // 256) + bytes(size % 256)
    ours.send(b"before", data, b"after")
    bus.settle()
    for client in (ours, libcpg, remote):
        assert [one.data for one in client.messages] == [b"before", data, b"after"]
    assert bool(remote.fragments) == (size > CPG_ATOMIC_BYTES_MAX)


@in_one_test("batch", [b"", b"\x05\0\0\0", b"\xff\xff\xff\xff" + bytes(50)])
def test_batch_with_truncated_offsets_disconnects_client(batch: bytes) -> None:
    ours, _, _ = pair(cluster(2))
    assert ours.ask(stream.encode_send(batch)) is None
    assert ours.is_dropped


def test_batch_with_too_many_messages_disconnects_client() -> None:
    ours, _, _ = pair(cluster(2))
    ours.ask(stream.encode_send(encode_batch([b""] * (BATCH_BYTES_MAX // 4 - 1))))
    assert not ours.is_dropped
    ours.ask(stream.encode_send(encode_batch([b""] * (BATCH_BYTES_MAX // 4))))
    assert ours.is_dropped


@in_one_test("count", [1, 2])
def test_batch_too_large_for_receivers_disconnects_client(
    count: int,
) -> None:
    """A SEND frame is shorter than the BATCH frame that delivers the same messages."""
    ours, _, remote = pair(cluster(2))
    space = STREAM_FRAME_BYTES_MAX - len(stream.encode_send(encode_batch([b""] * count)))
    assert ours.ask(stream.encode_send(encode_batch([bytes(space), *[b""] * (count - 1)]))) is None
    assert ours.is_dropped
    assert not remote.is_dropped


def test_oversized_batch_from_peer_is_logged() -> None:
    bus = cluster(2)
    _, _, remote = pair(bus)
    batch = extension.encode_batch(b"g", remote.pid, bytes(STREAM_FRAME_BYTES_MAX))
    remote.node.queue.append(Multicast(GROUP_EXTENSION, batch))
    bus.settle()
    for node in bus.nodes.values():
        assert node.logged(LogEvent.SERVICE_MESSAGE_MALFORMED)


def test_batch_with_bad_offsets_is_logged_and_skipped() -> None:
    bus = cluster(2)
    ours, libcpg, remote = pair(bus)
    for client in (ours, remote):
        client.decodes_batches = False
    ours.ask(stream.encode_send(b"\x02\0\0\0\x09\0\0\0\x01\0\0\0x"))
    ours.send(b"good")
    bus.settle()
    assert libcpg.messages == [Message(1, ours.pid, b"good")]
    assert libcpg.node.logged(LogEvent.SERVICE_MESSAGE_MALFORMED)


def test_empty_batch_is_not_sent() -> None:
    bus = cluster(1)
    client = bus.stream_client(1)
    client.join(b"g")
    bus.settle()
    bus.sent.clear()
    client.send()
    assert bus.settle() == 0


def test_batch_from_non_member_is_dropped() -> None:
    bus = cluster(1)
    client = bus.stream_client(1)
    bus.sent.clear()
    client.send(b"x")
    assert bus.settle() == 0


# -- a Corosync node joins while batches are queued --------------------------------------------


def test_queued_batches_are_resent_in_order_to_corosync() -> None:
    bus = cluster(3, corosync_ids=[3])
    bus.form([1, 2], [3])
    bus.settle()
    assert [one.all_unisono for one in bus.nodes[NodeId(1)].finished] == [False, True]
    ours, libcpg, remote = pair(bus)
    corosync = bus.libcpg(3)
    corosync.join(b"g")
    bus.settle()
    ours.send(b"a", b"b", guarantee=Guarantee.SAFE)
    ours.send(b"c")
    remote.send(b"d")
    bus.form([1, 2, 3])
    engine = bus.nodes[NodeId(1)].engine
    while bus.step():
        # Clients stay paused until the queued batches have been resent.
        if engine.accepting and not any(one.data == b"e" for one in ours.messages):
            assert not ours.node.engine._context.find(Stream).in_flight
    assert engine.accepting
    ours.send(b"e")
    bus.settle()
    for client in (ours, libcpg, remote, corosync):
        own = [one.data for one in client.messages if one.pid == ours.pid]
        assert own == [b"a", b"b", b"c", b"e"]
        assert client.messages == ours.messages
    assert len(bus.nodes[NodeId(1)].logged(LogEvent.BATCH_RESENT)) == 2
    assert len(bus.nodes[NodeId(2)].logged(LogEvent.BATCH_STALE)) == 3
    safe = [
        one.guarantee
        for ring, sender, one in bus.sent
        if sender == 1 and one.group == GROUP_SERVICES and one.payload[184:] in (b"a", b"b", b"c")
    ]
    assert safe == [Guarantee.SAFE, Guarantee.SAFE, Guarantee.AGREED]


@pytest.mark.parametrize("end", ["leave", "die"])
def test_leave_does_not_overtake_queued_batches(end: str) -> None:
    bus = cluster(3, corosync_ids=[3])
    bus.form([1, 2], [3])
    bus.settle()
    ours, libcpg, _ = pair(bus)
    corosync = bus.libcpg(3)
    corosync.join(b"g")
    bus.settle()
    ours.send(b"last words")
    if end == "leave":
        assert ours.leave() == CsError.OK
    else:
        ours.die()
        again = bus.stream_client(1, pid=ours.pid)
        assert again.join(b"g") == CsError.TRY_AGAIN
    bus.form([1, 2, 3])
    bus.settle()
    for client in (libcpg, corosync):
        where = client.events.index(Message(1, ours.pid, b"last words"))
        left = [
            number
            for number, event in enumerate(client.events)
            if isinstance(event, View) and ours.key in [one[:2] for one in event.left]
        ]
        assert left == [max(where, *left)]
    assert all(ours.key not in client.members for client in (libcpg, corosync))


def test_queued_batch_is_not_resent_on_unisono_ring() -> None:
    bus = cluster(2)
    ours, libcpg, remote = pair(bus)
    ours.send(b"queued")
    bus.form([1, 2])
    bus.settle()
    assert libcpg.messages == remote.messages == [Message(1, ours.pid, b"queued")]
    assert not bus.nodes[NodeId(1)].logged(LogEvent.BATCH_RESENT)


def test_batch_is_delivered_in_transitional_configuration() -> None:
    bus = cluster(2)
    ours, libcpg, _ = pair(bus)
    ours.send(b"in between")
    bus.form([1], tail=1)
    assert libcpg.messages == [Message(1, ours.pid, b"in between")]


# -- queries -----------------------------------------------------------------------------------


def test_status_query_returns_json() -> None:
    bus = cluster(2)
    ours, _, _ = pair(bus)
    answer = ours.answer(stream.encode_query(7, stream.QueryType.STATUS))
    assert isinstance(answer, stream.Answer)
    assert (answer.request, answer.error) == (7, CsError.OK)
    status = json.loads(bytes(answer.body))
    assert status["members"] == [1, 2]
    assert len(status["groups"]["g"]) == 3
    assert status["all_unisono"] is True


def test_status_omits_groups_that_do_not_fit() -> None:
    ours, _, _ = pair(cluster(2))
    groups = ours.node.engine._context.find(Cpg).groups
    for number in range(2_000):
        groups.add(b"\xff" * 124 + b"%4d" % number, NodeId(2), Pid(1))
    answer = ours.answer(stream.encode_query(7, stream.QueryType.STATUS))
    assert isinstance(answer, stream.Answer)
    status = json.loads(bytes(answer.body))
    assert len(status["groups"]) + status["groups_left_out"] == 2_001
    assert len(status["groups"]) > 500


def test_members_query_returns_view_without_changes() -> None:
    bus = cluster(2)
    ours, libcpg, remote = pair(bus)
    answer = ours.answer(stream.encode_query(8, stream.QueryType.MEMBERS, b"g"))
    assert isinstance(answer, stream.Answer)
    view = stream.decode_view_body(answer.body)
    assert [(one.node_id, one.pid) for one in view.members] == [
        ours.key,
        libcpg.key,
        remote.key,
    ]
    assert view.joined == view.left == []


def test_unknown_query_is_not_supported() -> None:
    ours, _, _ = pair(cluster(2))
    answer = ours.answer(stream.encode_query(9, 77))
    assert isinstance(answer, stream.Answer)
    assert (answer.request, answer.error) == (9, CsError.NOT_SUPPORTED)
