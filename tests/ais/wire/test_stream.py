"""Tests for the framing between clients and the AIS daemon."""

from struct import pack

import pytest

from unisono._base.errors import CsError, WireError
from unisono._base.levels import Levels
from unisono.ais.limits import AIS_RUN_BYTES_MAX
from unisono.ais.wire.messages import DONE_RESPONSE, encode_message
from unisono.ais.wire.objects import Closed, ConnectionId, Opened, Response
from unisono.ais.wire.series import split_run
from unisono.ais.wire.stream import (
    HEADER,
    RUN,
    Frame,
    FrameKind,
    FrameReader,
    Goodbye,
    Hello,
    Welcome,
    decode_body,
    encode_frame,
    encode_results,
)

FRAMES = (
    (FrameKind.HELLO, Hello(), 0),
    (FrameKind.WELCOME, Welcome(1, ConnectionId(7, 8, 9), 7), 0),
    (FrameKind.REQUEST, Opened(5), 1),
    (FrameKind.RESULT, Response(CsError.OK, body=b"x"), 1),
    (FrameKind.NOTICE, Closed(1, b"because"), 0),
    (FrameKind.CONFIRMED, None, 1 << 40),
    (FrameKind.GOODBYE, Goodbye(CsError.ACCESS, b"because"), 0),
)


@pytest.mark.parametrize("piece", [1, 7, 10_000])
def test_frames_are_reassembled_from_chunks(piece: int) -> None:
    data = b"".join(encode_frame(kind, value, sequence) for kind, value, sequence in FRAMES)
    reader = FrameReader()
    found = [
        frame for at in range(0, len(data), piece) for frame in reader.feed(data[at : at + piece])
    ]
    assert [(frame.kind, decode_body(frame), frame.sequence) for frame in found] == list(FRAMES)
    assert not reader._data


@pytest.mark.parametrize("piece", [1, 7, 100, 10_000])
def test_batchable_requests_are_merged_into_runs(piece: int) -> None:
    frames = [
        encode_frame(FrameKind.REQUEST, Opened(5) if number % 10 else Closed(5, b"x"), number)
        for number in range(1, 40)
    ]
    data = b"".join(frames)
    reader = FrameReader(batchable=frozenset((encode_message(Opened(5))[:2],)))
    found, runs = [], 0
    for at in range(0, len(data), piece):
        for frame in reader.feed(data[at : at + piece]):
            parts = [(frame.sequence, frame.body)]
            if frame.kind == RUN:
                parts = list(enumerate(split_run(frame.body), frame.sequence))
                runs += 1
            assert len(parts) == frame.requests
            found += parts
    assert found == [(n, frame[HEADER.size :]) for n, frame in enumerate(frames, 1)]
    assert runs == 4 or piece < len(data)


def test_run_ends_at_sequence_gap_or_size_limit() -> None:
    kinds = frozenset((encode_message(Closed(0, b""))[:2],))
    reason = bytes(AIS_RUN_BYTES_MAX // 2)
    large = [encode_frame(FrameKind.REQUEST, Closed(0, reason), number) for number in (1, 2, 4)]
    reader = FrameReader(batchable=kinds)
    assert [(frame.sequence, frame.requests) for frame in reader.feed(b"".join(large))] == [
        (1, 1),
        (2, 1),
        (4, 1),
    ]
    small = [encode_frame(FrameKind.REQUEST, Closed(0, b""), number) for number in (1, 2, 4, 5)]
    assert [(frame.sequence, frame.requests) for frame in reader.feed(b"".join(small))] == [
        (1, 2),
        (4, 2),
    ]


@pytest.mark.parametrize("valid", [0, 1])
@pytest.mark.parametrize("length", [0, 15, 16, 17])
def test_run_ends_before_frame_without_message_number(valid: int, length: int) -> None:
    """The bytes after the header look like a batchable request, but are not part of the frame."""
    message = encode_message(Opened(5))
    before = encode_frame(FrameKind.REQUEST, Opened(5), 1) * valid
    data = before + HEADER.pack(length, FrameKind.REQUEST, bytes(3), 1 + valid) + message[:2]
    frames = FrameReader(batchable=frozenset((message[:2],))).feed(data)
    if valid:
        assert [*split_run(next(frames).body)] == [message]
    if length < HEADER.size:
        with pytest.raises(WireError, match=f"invalid frame length {length}"):
            next(frames)
    else:
        assert [*frames] == [Frame(FrameKind.REQUEST, 1 + valid, message[: length - HEADER.size])]


def test_result_fast_path_matches_generic_encoding() -> None:
    for response in (DONE_RESPONSE, Response(CsError.OK, b"because"), Response(CsError.ACCESS)):
        assert encode_results(7, (response,)) == encode_frame(FrameKind.RESULT, response, 7)


@pytest.mark.parametrize(
    ("kind", "value", "body"),
    [
        (FrameKind.HELLO, Hello(Levels(3, 4), b"0.3.0"), pack("<Iqq", 5, 3, 4) + b"0.3.0"),
        (FrameKind.GOODBYE, Goodbye(CsError.VERSION, b"why"), pack("<qI", 3, 3) + b"why"),
    ],
)
def test_hello_and_goodbye_keep_their_layout(kind: FrameKind, value: object, body: bytes) -> None:
    """Otherwise two releases could not report that they have no level in common."""
    assert encode_frame(kind, value)[HEADER.size :] == body
    assert decode_body(Frame(kind, 0, body)) == value
    for malformed in (*(body[:end] for end in range(len(body))), body + b"x"):
        with pytest.raises(WireError):
            decode_body(Frame(kind, 0, malformed))


def test_frame_header_layout() -> None:
    expected = b"\x16\0\0\0" + b"\2\0\0\0" + b"\3" + bytes(7)
    assert encode_frame(FrameKind.REQUEST, Opened(5), 3)[:16] == expected


@pytest.mark.parametrize(
    ("header", "text"),
    [
        ((15, 1, bytes(3), 0), "length 15"),
        ((1 << 31, 1, bytes(3), 0), "length 2147483648"),
        ((16, 9, bytes(3), 0), "frame type 9"),
        ((16, 1, b"\0\1\0", 0), "expected zeros"),
    ],
)
def test_invalid_header_is_rejected_before_body(
    header: tuple[int, int, bytes, int], text: str
) -> None:
    with pytest.raises(WireError, match=text):
        list(FrameReader().feed(HEADER.pack(*header)))


def test_confirmed_frame_with_body_is_rejected() -> None:
    with pytest.raises(WireError, match="expected none"):
        decode_body(Frame(FrameKind.CONFIRMED, 1, b"x"))
