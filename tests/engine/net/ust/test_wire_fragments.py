"""Tests for fragment headers and for recognising consecutive fragments."""

from struct import pack

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.cases import examples, in_one_test
from unisono._base.errors import WireError
from unisono.engine.net.links.events import DatagramBatch
from unisono.engine.net.ust.wire import (
    FRAGMENT_HEADER_BYTES,
    FRAGMENTS_MAX,
    count_consecutive,
    decode_fragment,
    encode_fragments,
    join_fragments,
)

PREFIX = b"lead"


def cut(size: int, max_payload: int, frame: int = 5, prefix: bytes = PREFIX) -> list[bytes]:
    return list(encode_fragments(frame, bytes(n % 251 for n in range(size)), max_payload, prefix))


def run_from(packets: list[bytes], at: int) -> int:
    return count_consecutive(packets, at, decode_fragment(packets[at][len(PREFIX) :]), len(PREFIX))


@given(size=st.integers(1, 6_000), max_payload=st.integers(64, 1_500))
def test_fragments_fit_with_prefix(size: int, max_payload: int) -> None:
    packets = cut(size, max_payload)
    assert {len(packet) for packet in packets[:-1]} <= {max_payload}
    assert len(packets[-1]) <= max_payload
    pieces = [decode_fragment(packet[len(PREFIX) :]) for packet in packets]
    assert {fragment.step for fragment in pieces[:-1]} <= {
        max_payload - len(PREFIX) - FRAGMENT_HEADER_BYTES
    }
    assert len({(p.frame, p.fragments, p.total, p.step) for p in pieces}) == 1


@in_one_test("size", [1, 499, 501, 980])
def test_inconsistent_last_fragment_is_rejected(size: int) -> None:
    """1,480 bytes split as 500, 500 and 480; the tested sizes allow no equal split."""
    packets = cut(1_480, 520)
    assert [len(packet) for packet in packets] == [520, 520, 500]
    head = packets[2][len(PREFIX) : len(PREFIX) + FRAGMENT_HEADER_BYTES]
    with pytest.raises(WireError):
        decode_fragment(head + bytes(size))


@given(size=st.integers(1, 6_000), max_payload=st.integers(64, 1_500))
def test_complete_batch_is_joined(size: int, max_payload: int) -> None:
    body = bytes(n % 251 for n in range(size))
    assert join_fragments(encode_fragments(5, body, max_payload, PREFIX), len(PREFIX)) == body


@given(st.data())
def test_incomplete_or_mixed_batch_is_not_joined(data: st.DataObject) -> None:
    packets = cut(4_000, 200)
    start = data.draw(st.integers(0, len(packets) - 1))
    end = data.draw(st.integers(start + 1, len(packets)))
    row = packets[start:end]
    if data.draw(st.booleans()) or row == packets:
        at = data.draw(st.integers(0, len(row) - 1))
        row = row[:at] + data.draw(st.sampled_from([[], packets[:1] * 2])) + row[at + 1 :]
    if row and row != packets and row != with_duplicate(packets):
        assert join_fragments(DatagramBatch(b"".join(row), 200), len(PREFIX)) is None


def with_duplicate(packets: list[bytes]) -> list[bytes]:
    return [packets[0], packets[0], *packets[2:]]


def test_duplicate_in_place_of_a_fragment_is_left_to_authentication() -> None:
    """The first header and the length are right, so the batch is joined, but to other bytes."""
    packets = cut(4_000, 200)
    whole, damaged = (
        join_fragments(DatagramBatch(b"".join(row), 200), len(PREFIX))
        for row in (packets, with_duplicate(packets))
    )
    assert whole and damaged and damaged != whole


@given(st.binary(min_size=1, max_size=400), st.integers(1, 400))
def test_join_never_raises_on_random_input(noise: bytes, step: int) -> None:
    join_fragments(DatagramBatch(noise, step), 24)


@settings(max_examples=examples(60))
@given(st.data())
def test_consecutive_count_stops_at_first_unrelated_packet(
    data: st.DataObject,
) -> None:
    packets = cut(data.draw(st.integers(1, 4_000)), 200)
    others = cut(4_000, 200, data.draw(st.sampled_from([5, 6])), b"Lead")
    start = data.draw(st.integers(0, len(packets) - 1))
    end = data.draw(st.integers(start + 1, len(packets)))
    row = packets[start:end] + data.draw(
        st.sampled_from([[], others, packets[:1], [b""], [PREFIX]])
    )
    before = data.draw(st.lists(st.sampled_from(others), max_size=2))
    assert run_from(before + row, len(before)) == end - start


def test_consecutive_count_stops_at_end_of_frame() -> None:
    packets = cut(1_000, 200)
    assert run_from(packets * 2, 0) == len(packets)


def test_consecutive_count_stops_at_gap_or_duplicate() -> None:
    packets = cut(2_000, 200)
    assert run_from([*packets[:4], *packets[5:]], 0) == 4
    assert run_from([*packets[:4], packets[3], *packets[4:]], 1) == 3


def test_maximum_fragment_count_is_accepted() -> None:
    packets = encode_fragments(1, bytes(FRAGMENTS_MAX * 100), 120, PREFIX)
    assert len(packets) == FRAGMENTS_MAX
    assert run_from(packets, 0) == FRAGMENTS_MAX


def test_excess_fragment_count_is_rejected() -> None:
    with pytest.raises(WireError):
        decode_fragment(
            pack(">QHHI", 1, 0, FRAGMENTS_MAX + 1, (FRAGMENTS_MAX + 1) * 100) + bytes(100)
        )
