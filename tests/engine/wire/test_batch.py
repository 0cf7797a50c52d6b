"""Tests for the batch format."""

from struct import pack

import pytest
from hypothesis import given
from hypothesis import strategies as st

from unisono._base.errors import WireError
from unisono.engine.wire.stream_protocol import (
    batch_bytes,
    count_batch,
    decode_batch,
    encode_batch,
    single_payload,
    single_payload_header,
)

PAYLOADS = st.lists(st.binary(max_size=40), max_size=20)


@given(PAYLOADS)
def test_batch_round_trips(payloads: list[bytes]) -> None:
    batch = encode_batch(payloads)
    assert decode_batch(batch) == payloads
    assert [bytes(view) for view in decode_batch(memoryview(batch))] == payloads
    assert count_batch(batch) == len(payloads)
    assert batch_bytes(len(payloads), sum(map(len, payloads))) == len(batch)


def test_batch_has_documented_layout() -> None:
    assert encode_batch([b"ab", b"", b"c"]) == pack("<IIII", 3, 2, 2, 3) + b"abc"
    assert encode_batch([]) == pack("<I", 0)


def test_batch_accepts_any_buffer_type() -> None:
    batch = encode_batch([bytearray(b"one"), memoryview(b"two"), b"three"])
    assert decode_batch(batch) == [b"one", b"two", b"three"]


def test_payload_type_matches_input_type() -> None:
    batch = encode_batch([b"one"])
    assert isinstance(decode_batch(memoryview(batch))[0], memoryview)
    assert isinstance(decode_batch(batch)[0], bytes)


def test_unaligned_batch_is_decoded() -> None:
    batch = b"x" + encode_batch([b"one", b"two"])
    assert decode_batch(memoryview(batch)[1:]) == [b"one", b"two"]


@given(PAYLOADS)
def test_truncated_or_padded_batch_is_rejected(payloads: list[bytes]) -> None:
    batch = encode_batch(payloads)
    for cut in range(len(batch)):
        with pytest.raises(WireError):
            decode_batch(batch[:cut])
    with pytest.raises(WireError):
        decode_batch(batch + b"\0")


@pytest.mark.parametrize(
    "batch",
    [
        pack("<I", 1),
        pack("<I", 0xFFFF_FFFF) + b"x" * 40,
        pack("<III", 2, 3, 2) + b"ab",
        pack("<III", 2, 0xFFFF_FFFF, 2) + b"ab",
        pack("<II", 1, 1) + b"ab",
    ],
    ids=["no-offsets", "huge-count", "decreasing", "out-of-range", "trailing-bytes"],
)
def test_batch_with_invalid_offsets_is_rejected(batch: bytes) -> None:
    with pytest.raises(WireError):
        decode_batch(batch)


@given(st.binary(max_size=200))
def test_random_bytes_round_trip_or_raise_wire_error(junk: bytes) -> None:
    try:
        payloads = decode_batch(junk)
    except WireError:
        return
    assert encode_batch(payloads) == junk


@given(PAYLOADS)
def test_single_payload_matches_only_single_message_batches(payloads: list[bytes]) -> None:
    batch = memoryview(encode_batch(payloads))
    assert single_payload(batch) == (payloads[0] if len(payloads) == 1 else None)
    if len(payloads) == 1:
        assert single_payload_header(len(payloads[0])) + payloads[0] == batch
        for cut in range(len(batch)):
            assert single_payload(batch[:cut]) is None
