"""Tests of `ReceiveBuffer` with arbitrary read boundaries and frame sizes."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from unisono._base.errors import WireError
from unisono._base.limits import STREAM_FRAME_BYTES_MAX
from unisono.engine.client.receive_buffer import NORMAL_BYTES, SMALL_BYTES, ReceiveBuffer
from unisono.engine.wire import stream_protocol

SHRINK_READS = 100
"""More reads than it takes for an enlarged buffer to shrink."""


def frame(length: int, seed: int = 0) -> bytes:
    """Return a frame of `length` bytes whose content depends on `seed`."""
    body = bytes(
        (seed + index) % 251 for index in range(min(64, length - stream_protocol.HEADER_BYTES))
    )
    return stream_protocol.frame_header(
        stream_protocol.Kind.BATCH, length - stream_protocol.HEADER_BYTES
    ) + body.ljust(length - stream_protocol.HEADER_BYTES, bytes([seed % 256]))


def read(buffer: ReceiveBuffer, stream: bytes) -> list[bytes]:
    """Feed `stream` to the buffer in maximal reads and return the complete frames."""
    received: list[bytes] = []
    rest = memoryview(stream)
    while rest:
        space = buffer.space()
        count = min(len(space), len(rest))
        assert count, "no space"
        space[:count] = rest[:count]
        buffer.add([count])
        received += map(bytes, buffer.frames)
        rest = rest[count:]
    return received


def test_frames_survive_a_split_at_any_byte() -> None:
    frames = [frame(length, length) for length in (8, 9, 40, 16)]
    stream = b"".join(frames)
    for cut in range(len(stream) + 1):
        buffer = ReceiveBuffer()
        assert read(buffer, stream[:cut]) + read(buffer, stream[cut:]) == frames
    buffer = ReceiveBuffer()
    assert [one for byte in stream for one in read(buffer, bytes([byte]))] == frames


@pytest.mark.parametrize("cut", [1, 7, 8, 9, 5_000, 70_000])
def test_frames_larger_than_buffer_are_reassembled(cut: int) -> None:
    frames = [frame(length, length) for length in (100, 80_000, STREAM_FRAME_BYTES_MAX, 50)] * 2
    stream = b"".join(frames)
    buffer, received = ReceiveBuffer(), []
    for start in range(0, len(stream), max(cut, 1_000)):
        received += read(buffer, stream[start : start + min(cut, 1_000)])
        received += read(buffer, stream[start + min(cut, 1_000) : start + max(cut, 1_000)])
    assert received == frames


@given(
    st.lists(
        st.tuples(
            st.sampled_from(
                [8, 24, 3_000, SMALL_BYTES, 40_000, NORMAL_BYTES - 1, NORMAL_BYTES + 1]
            ),
            st.integers(0, 255),
        ),
        max_size=12,
    ),
    st.lists(st.integers(1, 300_000), min_size=1, max_size=12),
)
@pytest.mark.long
def test_random_frames_survive_random_splits(
    shapes: list[tuple[int, int]], cuts: list[int]
) -> None:
    frames = [frame(*shape) for shape in shapes]
    rest, buffer, received = b"".join(frames), ReceiveBuffer(), []
    for iteration in range(10_000):
        if not rest:
            break
        cut = cuts[iteration % len(cuts)]
        received += read(buffer, rest[:cut])
        rest = rest[cut:]
    assert not rest or max(cuts) < 1_000
    assert received == frames[: len(received)] and (rest or received == frames)


def test_buffer_grows_only_under_load() -> None:
    buffer = ReceiveBuffer()
    for _ in range(100):
        read(buffer, frame(1_000))
    assert len(buffer._view) == SMALL_BYTES
    read(buffer, frame(1_000) * 100)
    assert len(buffer._view) == NORMAL_BYTES
    whole = buffer.space()
    read(buffer, frame(1_000) * 300)
    assert buffer.space().obj is whole.obj


def test_buffer_shrinks_after_large_frames_stop() -> None:
    buffer = ReceiveBuffer()
    large, small = frame(STREAM_FRAME_BYTES_MAX, 7), frame(100, 9)
    assert read(buffer, large + large[:50]) == [large]
    assert len(buffer._view) == STREAM_FRAME_BYTES_MAX
    for _ in range(SHRINK_READS):
        assert read(buffer, large[50:] + large[:50]) == [large]
    assert len(buffer._view) == STREAM_FRAME_BYTES_MAX
    assert read(buffer, large[50:] + small[:50]) == [large]
    for _ in range(SHRINK_READS):
        assert read(buffer, small[50:] + small[:50]) == [small]
    assert len(buffer._view) == NORMAL_BYTES
    assert read(buffer, small[50:]) == [small]


def test_invalid_length_is_rejected_before_body_arrives() -> None:
    for length in (7, STREAM_FRAME_BYTES_MAX + 1):
        with pytest.raises(WireError):
            read(ReceiveBuffer(), length.to_bytes(4, "little") + bytes(4))
