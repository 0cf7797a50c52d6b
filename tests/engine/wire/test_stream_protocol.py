"""Tests for the stream protocol's codecs."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from unisono._base.errors import UsageError, WireError
from unisono._base.ids import RingId
from unisono._base.levels import Levels
from unisono._base.limits import STREAM_FRAME_BYTES_MAX
from unisono.engine.wire import stream_protocol
from unisono.engine.wire.announcement import Announcement
from unisono.engine.wire.stream_protocol import Kind, Member

U32 = st.integers(0, 0xFFFF_FFFF)
I32 = st.integers(-(1 << 31), (1 << 31) - 1)
U64 = st.integers(0, (1 << 64) - 1)
NAMES = st.binary(max_size=128)
MEMBERS = st.lists(st.builds(Member, U32, U32, U32), max_size=5)
RINGS = st.builds(RingId, U32, U64)

ANNOUNCEMENTS = st.builds(
    Announcement,
    st.builds(Levels, st.integers(1, 9), st.integers(9, 255)),
    st.text("0123456789.+dev", max_size=30),
)
TO_DAEMON = st.one_of(
    st.builds(stream_protocol.Hello, ANNOUNCEMENTS),
    st.builds(stream_protocol.Join, NAMES, st.booleans()),
    st.just(stream_protocol.Leave()),
    st.builds(stream_protocol.Send, st.binary(max_size=50), st.booleans()),
    st.builds(stream_protocol.Query, U32, U32, NAMES),
    st.builds(
        stream_protocol.Keyring,
        U32,
        st.integers(0, 255),
        st.booleans(),
        U32,
        st.binary(max_size=50),
    ),
)
TO_CLIENT = st.one_of(
    st.builds(stream_protocol.Welcome, U32, U32, U32, RINGS),
    st.builds(stream_protocol.Incompatible, ANNOUNCEMENTS),
    st.builds(stream_protocol.Reply, U32, I32),
    st.builds(stream_protocol.View, MEMBERS, MEMBERS, MEMBERS, st.booleans()),
    st.builds(stream_protocol.Ring, RINGS, st.lists(U32, max_size=5)),
    st.builds(stream_protocol.Batch, U32, U32, st.binary(max_size=50), st.booleans()),
    st.builds(stream_protocol.Answer, U32, I32, st.binary(max_size=50)),
    st.builds(stream_protocol.Progress, U32, st.binary(max_size=50)),
)


def encode(frame: stream_protocol.ToDaemon | stream_protocol.ToClient) -> bytes:
    match frame:
        case stream_protocol.Hello(announcement):
            return stream_protocol.encode_hello(announcement)
        case stream_protocol.Incompatible(announcement):
            return stream_protocol.encode_incompatible(announcement)
        case stream_protocol.Join(name, rings):
            return stream_protocol.encode_join(name, rings=rings)
        case stream_protocol.Leave():
            return stream_protocol.encode_leave()
        case stream_protocol.Send(batch, safe):
            return stream_protocol.encode_send(batch, safe=safe)
        case stream_protocol.Query(request, what, argument):
            return stream_protocol.encode_query(request, what, argument)
        case stream_protocol.Keyring(request, verb, is_forced, timeout_ms, argument):
            return stream_protocol.encode_keyring(
                request, verb, argument, force=is_forced, timeout_ms=timeout_ms
            )
        case stream_protocol.Progress(request, body):
            return stream_protocol.encode_progress(request, body)
        case stream_protocol.Welcome(level, node_id, pid, ring):
            return stream_protocol.encode_welcome(node_id, pid, ring, level)
        case stream_protocol.Reply(kind, error):
            return stream_protocol.encode_reply(kind, error)
        case stream_protocol.View(members, joined, left, quorate):
            return stream_protocol.encode_view(members, joined, left, quorate=quorate)
        case stream_protocol.Ring(ring, nodes):
            return stream_protocol.encode_ring(ring, nodes)
        case stream_protocol.Batch(node_id, pid, batch, transitional):
            return stream_protocol.encode_batch_frame(node_id, pid, batch, transitional)
        case stream_protocol.Answer(request, error, body):
            return stream_protocol.encode_answer(request, body, error)


@given(TO_DAEMON)
def test_client_frames_round_trip(frame: stream_protocol.ToDaemon) -> None:
    assert stream_protocol.decode_to_daemon(memoryview(encode(frame))) == frame


@given(TO_CLIENT)
def test_daemon_frames_round_trip(frame: stream_protocol.ToClient) -> None:
    assert stream_protocol.decode_to_client(memoryview(encode(frame))) == frame


@given(st.one_of(TO_DAEMON, TO_CLIENT))
def test_truncated_or_padded_frame_is_rejected(
    frame: stream_protocol.ToDaemon | stream_protocol.ToClient,
) -> None:
    encoded = encode(frame)
    decode = (
        stream_protocol.decode_to_daemon
        if encoded[4] < Kind.WELCOME
        else stream_protocol.decode_to_client
    )
    for cut in [*(encoded[:length] for length in range(len(encoded))), encoded + b"\0"]:
        with pytest.raises(WireError):
            decode(memoryview(cut))


@given(st.one_of(TO_DAEMON, TO_CLIENT), st.integers(0, 200))
def test_truncated_body_round_trips_or_raises_wire_error(
    frame: stream_protocol.ToDaemon | stream_protocol.ToClient, cut: int
) -> None:
    encoded = encode(frame)
    body = encoded[8:][:cut]
    damaged = memoryview(stream_protocol.frame_header(encoded[4], len(body), encoded[5]) + body)
    for decode in (stream_protocol.decode_to_daemon, stream_protocol.decode_to_client):
        with contextlib.suppress(WireError):
            assert encode(decode(damaged)) == damaged


@given(st.binary(max_size=60))
def test_random_input_raises_only_wire_error(junk: bytes) -> None:
    framed = len(junk + b"x" * 8).to_bytes(4, "little") + junk + b"x" * 4
    for view in (memoryview(junk), memoryview(framed)):
        for decode in (
            stream_protocol.decode_to_daemon,
            stream_protocol.decode_to_client,
            stream_protocol.decode_view_body,
        ):
            with contextlib.suppress(WireError):
                decode(view)


@given(st.lists(TO_CLIENT, max_size=6), st.data())
def test_split_stream_yields_each_frame_once(
    frames: list[stream_protocol.ToClient], data: st.DataObject
) -> None:
    encoded_frames = [encode(frame) for frame in frames]
    stream = b"".join(encoded_frames)
    cut = data.draw(st.integers(0, len(stream)))
    first, used = stream_protocol.split_frames(memoryview(stream)[:cut])
    second, rest = stream_protocol.split_frames(memoryview(stream)[used:])
    assert [bytes(view) for view in first + second] == encoded_frames
    assert used + rest == len(stream)


@pytest.mark.parametrize("length", [0, 7, STREAM_FRAME_BYTES_MAX + 1, 0xFFFF_FFFF])
def test_invalid_length_is_rejected_before_body_arrives(length: int) -> None:
    good = stream_protocol.encode_leave()
    with pytest.raises(WireError):
        stream_protocol.split_frames(
            memoryview(good + length.to_bytes(4, "little") + b"\x04\0\0\0")
        )


@pytest.mark.parametrize(
    "frame",
    [
        stream_protocol.encode_leave()[:6] + b"\1\0",
        stream_protocol.frame_header(Kind.LEAVE, 0, 1),
        stream_protocol.frame_header(Kind.SEND, 0, 2),
        stream_protocol.frame_header(Kind.JOIN, 129) + b"n" * 129,
        stream_protocol.frame_header(99, 0),
    ],
    ids=["reserved", "flag-of-leave", "unknown-flag", "long-name", "unknown-kind"],
)
def test_malformed_request_is_rejected(frame: bytes) -> None:
    with pytest.raises(WireError):
        stream_protocol.decode_to_daemon(memoryview(frame))


def test_frame_sent_in_wrong_direction_is_rejected() -> None:
    with pytest.raises(WireError):
        stream_protocol.decode_to_daemon(memoryview(stream_protocol.encode_reply(Kind.JOIN)))
    with pytest.raises(WireError):
        stream_protocol.decode_to_client(memoryview(stream_protocol.encode_leave()))


def test_encoders_reject_oversized_input() -> None:
    with pytest.raises(UsageError):
        stream_protocol.send_header(STREAM_FRAME_BYTES_MAX)
    with pytest.raises(UsageError):
        stream_protocol.batch_header(1, 2, STREAM_FRAME_BYTES_MAX)
    with pytest.raises(UsageError):
        stream_protocol.encode_join(b"n" * 129)


def test_keyring_repr_hides_key() -> None:
    frame = stream_protocol.encode_keyring(1, stream_protocol.Verb.INSTALL, b"s3cret" * 30)
    assert "s3cret" not in repr(stream_protocol.decode_to_daemon(memoryview(frame)))


@given(TO_CLIENT)
def test_split_batch_matches_only_plain_batch_frames(
    message: stream_protocol.ToClient,
) -> None:
    frame = memoryview(encode(message))
    if isinstance(message, stream_protocol.Batch) and not message.transitional:
        assert stream_protocol.split_batch(frame) == (message.node_id, message.pid, message.batch)
        for damaged in (frame[:12], bytes(frame[:5]) + b"\1" + bytes(frame[6:])):
            assert stream_protocol.split_batch(memoryview(damaged)) is None
    else:
        assert stream_protocol.split_batch(frame) is None


def test_frame_bytes_reads_length_at_offset() -> None:
    stream = stream_protocol.encode_leave() + stream_protocol.encode_hello()
    assert [stream_protocol.frame_bytes(stream, start) for start in (0, 8)] == [8, 40]
