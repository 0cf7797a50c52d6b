"""Unit tests of `StreamCore`: batching, ordering, limits and malformed input."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from unisono._base.errors import ClusterError, ConnectionLost, CsError, UsageError, WireError
from unisono._base.ids import NodeId, RingId, RingSeq
from unisono._base.levels import Levels
from unisono._base.limits import BATCH_BYTES_MAX, MESSAGE_BYTES_MAX
from unisono.engine.client.core import CLIENT_PENDING_QUERIES_MAX, AddResult, EncodedBatch, State
from unisono.engine.client.stream import StreamCore
from unisono.engine.values import Batch, Gap, GroupMember, Reason, Ring, View
from unisono.engine.wire import stream_protocol
from unisono.engine.wire.announcement import Announcement
from unisono.engine.wire.stream_protocol import decode_batch, encode_batch

RING = RingId(NodeId(1), RingSeq(4))
ME = stream_protocol.Member(NodeId(1), 100)
OTHER = stream_protocol.Member(NodeId(2), 200)


def feed(core: StreamCore, stream: bytes) -> None:
    """Feed `stream` to the core in maximal reads."""
    rest = memoryview(stream)
    while rest:
        space = core.space()
        count = min(len(space), len(rest))
        space[:count] = rest[:count]
        core.received(count)
        rest = rest[count:]


def drain(core: StreamCore, *, everything: bool = True) -> bytes:
    """Return the core's output and mark it as sent."""
    if everything:
        core.finish()
    stream = b""
    while pieces := core.output():
        sent = b"".join(pieces)
        core.sent(len(sent))
        stream += sent
    assert not core.unsent_bytes
    return stream


def ready() -> StreamCore:
    core = StreamCore()
    core.start_handshake()
    drain(core)
    feed(core, stream_protocol.encode_welcome(1, 100, RING))
    assert core.state is State.READY
    return core


def joined(*, rings: bool = False) -> StreamCore:
    core = ready()
    core.join(b"g", rings=rings)
    drain(core)
    feed(
        core,
        stream_protocol.encode_reply(stream_protocol.Kind.JOIN)
        + stream_protocol.encode_view([ME], [ME], []),
    )
    core.take()
    return core


def sent_batches(core: StreamCore, *, everything: bool = True) -> list[tuple[bool, list[bytes]]]:
    """Drain the output and return (safe, payloads) for each SEND frame."""
    frames, _ = stream_protocol.split_frames(memoryview(drain(core, everything=everything)))
    sends = [stream_protocol.decode_to_daemon(frame) for frame in frames]
    return [
        (send.safe, decode_batch(bytes(send.batch)))
        for send in sends
        if isinstance(send, stream_protocol.Send)
    ]


def test_handshake_sets_identity() -> None:
    core = ready()
    assert core.me == GroupMember(NodeId(1), 100)


def test_join_completes_with_own_view() -> None:
    core = ready()
    core.join(b"g", rings=False)
    feed(core, stream_protocol.encode_reply(stream_protocol.Kind.JOIN))
    assert core.state is State.JOINING
    feed(core, stream_protocol.encode_view([OTHER], [OTHER._replace(reason=1)], []))
    assert core.state is State.JOINING
    feed(core, stream_protocol.encode_view([ME, OTHER], [ME._replace(reason=1)], []))
    assert core.state is State.JOINED
    assert core.members == (GroupMember(NodeId(1), 100), GroupMember(NodeId(2), 200))
    assert core.take() == View(core.members, {core.me: Reason.JOIN}, {})
    assert core.take() is None


def test_rejected_join_can_be_retried() -> None:
    core = ready()
    core.join(b"g", rings=False)
    feed(core, stream_protocol.encode_reply(stream_protocol.Kind.JOIN, CsError.EXIST))
    assert core.state is State.READY and core.rejection is CsError.EXIST
    core.join(b"g", rings=False)
    assert core.rejection is None


def test_long_group_name_is_rejected_locally() -> None:
    core = ready()
    with pytest.raises(ClusterError) as caught:
        core.join(b"n" * 129, rings=False)
    assert caught.value.code is CsError.NAME_TOO_LONG
    assert core.state is State.READY


def test_leave_discards_unread_events() -> None:
    core = joined()
    feed(core, stream_protocol.encode_batch_frame(2, 200, encode_batch([b"unread"])))
    core.add(b"last")
    core.leave()
    stream = drain(core)
    assert stream.index(b"last") < stream.index(stream_protocol.encode_leave())
    feed(core, stream_protocol.encode_batch_frame(2, 200, encode_batch([b"late"])))
    feed(core, stream_protocol.encode_reply(stream_protocol.Kind.LEAVE))
    assert core.state is State.LEAVING
    feed(core, stream_protocol.encode_view([OTHER], [], [ME._replace(reason=2)]))
    assert core.state is State.LEFT
    assert core.take() is None
    assert core.inbox_bytes == 0


def test_rejected_leave_stays_joined() -> None:
    core = joined()
    core.leave()
    feed(core, stream_protocol.encode_reply(stream_protocol.Kind.LEAVE, CsError.TRY_AGAIN))
    assert core.state is State.JOINED and core.rejection is CsError.TRY_AGAIN


def test_consecutive_messages_share_a_batch() -> None:
    core = joined()
    assert [core.add(b"a"), core.add(b"b"), core.add(b"c")] == [
        AddResult.FIRST,
        AddResult.BUFFERED,
        AddResult.BUFFERED,
    ]
    assert sent_batches(core) == [(False, [b"a", b"b", b"c"])]
    assert drain(core) == b""
    assert core.add(b"d") is AddResult.FIRST


def test_full_batch_is_closed_immediately() -> None:
    core = joined()
    half = bytes(BATCH_BYTES_MAX // 2 - 8)
    assert core.add(half) is AddResult.FIRST
    assert core.add(half) is AddResult.BUFFERED
    assert core.add(b"x") is AddResult.FULL
    assert sent_batches(core, everything=False) == [(False, [half, half])]
    assert sent_batches(core) == [(False, [b"x"])]


def test_change_of_guarantee_starts_new_batch() -> None:
    core = joined()
    core.add(b"1")
    core.add(b"2", True)
    core.add(b"3", True)
    core.add(b"4")
    assert sent_batches(core) == [(False, [b"1"]), (True, [b"2", b"3"]), (False, [b"4"])]


def test_large_message_gets_its_own_batch() -> None:
    core = joined()
    large = bytes(BATCH_BYTES_MAX + 1)
    core.add(b"before")
    assert core.add(large) is AddResult.FULL
    assert core.add(b"after") is AddResult.FIRST
    assert [messages for _, messages in sent_batches(core)] == [[b"before"], [large], [b"after"]]


def test_oversized_message_queues_nothing() -> None:
    core = joined()
    core.add(bytes(MESSAGE_BYTES_MAX))
    drain(core)
    for send in (
        lambda: core.add(bytes(MESSAGE_BYTES_MAX + 1)),
        lambda: core.add_many([b"ok", bytes(MESSAGE_BYTES_MAX + 1)], 0),
    ):
        with pytest.raises(ClusterError) as caught:
            send()
        assert caught.value.code is CsError.TOO_BIG and caught.value.definite
        assert drain(core) == b""


def test_mutable_payload_is_copied() -> None:
    core = joined()
    data = bytearray(b"then")
    core.add(data)
    core.add_many([memoryview(data)], 0)
    data[:] = b"late"
    assert sent_batches(core) == [(False, [b"then", b"then"])]


@pytest.mark.parametrize("data", ["text", 5, None], ids=str)
def test_non_buffer_payload_raises_type_error(data: object) -> None:
    core = joined()
    with pytest.raises(TypeError):
        core.add(data)  # type: ignore[arg-type]  # deliberately wrong


@given(
    st.lists(st.integers(0, 3 * BATCH_BYTES_MAX // 2).map(bytes), max_size=30),
    st.lists(st.binary(max_size=9), max_size=5),
    st.booleans(),
)
def test_add_many_keeps_order_and_batch_limit(
    messages: list[bytes], before: list[bytes], safe: bool
) -> None:
    core = joined()
    for message in before:
        core.add(message)
    batches, start = [], 0
    while start < len(messages):
        start = core.add_many(messages, start, safe)
        batches += sent_batches(core, everything=start == len(messages))
    batches += sent_batches(core)
    assert [message for _, batch in batches for message in batch] == before + messages
    for _, batch in batches:
        assert len(batch) == 1 or len(encode_batch(batch)) <= BATCH_BYTES_MAX


def test_add_requires_live_joined_connection() -> None:
    core = ready()
    with pytest.raises(UsageError):
        core.add(b"x")
    core.fail("gone")
    with pytest.raises(ConnectionLost, match="gone"):
        core.add(b"x")
    with pytest.raises(ConnectionLost):
        core.add_many([b"x"], 0)


def test_events_are_taken_in_arrival_order() -> None:
    core = joined(rings=True)
    ring = RingId(NodeId(1), RingSeq(8))
    feed(
        core,
        stream_protocol.encode_batch_frame(2, 200, encode_batch([b"1", b"2"]))
        + stream_protocol.encode_ring(ring, [1, 2])
        + stream_protocol.encode_view([ME, OTHER], [], [stream_protocol.Member(NodeId(3), 300, 3)])
        + stream_protocol.encode_batch_frame(1, 100, encode_batch([b"3"])),
    )
    other, gone = GroupMember(NodeId(2), 200), GroupMember(NodeId(3), 300)
    assert core.take() == Batch(other, [b"1", b"2"])
    assert core.take() == Ring(ring, (NodeId(1), NodeId(2)))
    assert core.members == (core.me,)
    assert core.take() == View((core.me, other), {}, {gone: Reason.NODEDOWN})
    assert core.members == (core.me, other)
    assert core.take() == Batch(core.me, [b"3"])
    assert core.take() is None
    assert core.inbox_bytes == 0


def test_ring_events_are_dropped_unless_requested() -> None:
    core = joined()
    feed(core, stream_protocol.encode_ring(RING, [1]))
    assert core.take() is None


def test_malformed_batch_is_skipped() -> None:
    core = joined()
    feed(core, stream_protocol.encode_batch_frame(2, 200, b"\xff\xff\xff\xffnonsense"))
    feed(core, stream_protocol.encode_batch_frame(2, 200, encode_batch([b"good"])))
    assert core.take() == Batch(GroupMember(NodeId(2), 200), [b"good"])
    assert core.dropped_batches == 1
    assert core.inbox_bytes == 0


def test_unknown_reason_maps_to_undefined() -> None:
    core = joined()
    feed(core, stream_protocol.encode_view([ME], [], [stream_protocol.Member(NodeId(3), 300, 77)]))
    view = core.take()
    assert isinstance(view, View)
    assert list(view.left.values()) == [Reason.UNDEFINED]


@given(st.data())
def test_events_are_independent_of_read_boundaries(data: st.DataObject) -> None:
    stream = b"".join(
        stream_protocol.encode_batch_frame(2, 200, encode_batch([bytes([n])] * n))
        for n in range(1, 6)
    )
    core = joined()
    while stream:
        cut = data.draw(st.integers(1, len(stream)))
        feed(core, stream[:cut])
        stream = stream[cut:]
    taken = []
    while (item := core.take()) is not None:
        assert isinstance(item, Batch)
        taken.append(list(item.payloads))
    assert taken == [[bytes([n])] * n for n in range(1, 6)]


@given(st.binary(max_size=60))
def test_random_input_raises_only_wire_error(junk: bytes) -> None:
    core = joined()
    framed = (len(junk) + 8).to_bytes(4, "little") + junk + bytes(4)
    for stream in (junk, framed):
        try:
            feed(core, stream)
        except WireError:
            core = joined()


def test_version_mismatch_is_rejected() -> None:
    core = StreamCore()
    daemon = Announcement(Levels(7, 8), "9.0.0")
    feed(core, stream_protocol.encode_incompatible(daemon))
    assert core.incompatible_daemon == daemon and core.state is State.HANDSHAKE


def test_events_remain_readable_after_failure() -> None:
    core = joined()
    feed(core, stream_protocol.encode_batch_frame(2, 200, encode_batch([b"before"])))
    core.fail("gone")
    assert isinstance(core.take(), Batch)
    with pytest.raises(ConnectionLost):
        core.check()


def test_resume_delivers_old_events_then_gap_then_view() -> None:
    before, after = joined(), joined()
    feed(before, stream_protocol.encode_batch_frame(2, 200, encode_batch([b"rest"])))
    before.fail("gone")
    feed(after, stream_protocol.encode_view([ME], [], []))
    after.resume_from(before)
    assert [type(after.take()) for _ in range(4)] == [Batch, Gap, View, type(None)]
    assert after.inbox_bytes == 0


def test_pending_queries_are_limited() -> None:
    core = ready()
    request_ids = [core.request_members(b"g") for _ in range(CLIENT_PENDING_QUERIES_MAX)]
    with pytest.raises(ClusterError):
        core.request_status()
    assert core.pop_response(request_ids[0]) is None
    request_id = core.request_status()
    feed(core, stream_protocol.encode_answer(request_ids[0], b"nobody waits"))
    feed(core, stream_protocol.encode_answer(request_id, b"{}"))
    assert not core.has_response(request_ids[0])
    assert core.has_response(request_id)
    answer = core.pop_response(request_id)
    assert answer is not None and answer.body == b"{}"


@given(
    st.lists(st.integers(0, 9_000).map(bytes), max_size=20),
    st.lists(st.integers(1, 20_000), min_size=1, max_size=9),
)
def test_partial_writes_send_every_byte_once(messages: list[bytes], parts: list[int]) -> None:
    core, whole, stream = joined(), joined(), b""
    core.add_many(messages, 0)
    whole.add_many(messages, 0)
    core.finish()
    iteration = 0  # the writes grow over time, to bound the number of iterations
    while pieces := core.output():
        taken = b"".join(pieces)[: parts[iteration % len(parts)] + 100 * (iteration // 50)]
        core.sent(len(taken))
        stream += taken
        iteration += 1
    assert stream == drain(whole)
    assert core.unsent_bytes == 0


def test_large_payload_is_not_copied() -> None:
    core, large = joined(), bytes(MESSAGE_BYTES_MAX)
    core.add(large)
    views = [piece for piece in core.output() if isinstance(piece, memoryview)]
    assert [view.obj is large for view in views] == [True]
    assert core.unsent_bytes == MESSAGE_BYTES_MAX + stream_protocol.HEADER_BYTES + 8


def test_output_respects_iov_max() -> None:
    core = joined()
    for number in range(2_000):
        core.add(b"%d" % number, number % 2 == 0)
    core.finish()
    assert len(core.output()) <= 1_024
    assert [batch for _, batch in sent_batches(core)] == [[b"%d" % n] for n in range(2_000)]


def test_add_many_accepts_nothing_while_buffer_is_full() -> None:
    core = joined()
    start = core.add_many([bytes(100_000)] * 100, 0)
    assert 0 < start < 100
    assert core.add_many([b"x"], 0) == 0
    drain(core)
    assert core.add_many([b"x"], 0) == 1


def test_single_payload_is_copied_out_of_receive_buffer() -> None:
    core = joined()
    feed(core, stream_protocol.encode_batch_frame(2, 200, encode_batch([b"alone"])))
    feed(core, stream_protocol.encode_batch_frame(2, 200, encode_batch([b"later"])))
    first = core.take()
    assert isinstance(first, Batch)
    assert type(first.payloads[0]) is bytes and first.payloads == [b"alone"]


@pytest.mark.parametrize("more", [0, 1])
def test_add_many_splits_exactly_at_batch_limit(more: int) -> None:
    core, half = joined(), BATCH_BYTES_MAX // 2
    core.add(b"1234")
    assert core.add_many([bytes(half - 8), bytes(half - 12 + more)], 0) == 2
    assert len(sent_batches(core, everything=False)) == more
    assert core.add_many([], 0) == 0
    assert core.add(b"x") is (AddResult.BUFFERED if more else AddResult.FULL)
    assert all(len(encode_batch(batch)) <= BATCH_BYTES_MAX for _, batch in sent_batches(core))


def test_empty_add_many_opens_no_batch() -> None:
    core = joined()
    assert core.add_many([], 0) == 0
    assert core.add(b"x") is AddResult.FIRST


def test_concurrent_take_keeps_inbox_size_consistent() -> None:
    core = joined()
    before = core.inbox_bytes

    class Interrupted(bytes):
        def __len__(self) -> int:
            if core.inbox:
                core.take()
            return super().__len__()

    first, second = encode_batch([b"first"]), encode_batch([b"second"])
    core._enqueue(EncodedBatch(ME, Interrupted(first)), len(first))
    core._enqueue(EncodedBatch(ME, second), len(second))
    core.take()
    assert core.inbox_bytes == before
