"""Tests of the shared-memory ring: ordering, wrap-around and corruption by the peer."""

import ctypes
import json
import os
import re
import struct
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.cases import examples
from unisono.engine.ipc.shm_ring import (
    ADD_MAX,
    Consumer,
    Producer,
    Ring,
    RingBroken,
    Semaphore,
    create_ring,
    open_ring,
)
from unisono.engine.wire.ipc.qb import (
    CHUNK_COMMITTED,
    FLOW_OFFSET,
    READ_OFFSET,
    REFERENCE_COUNT_OFFSET,
    RING_HEADER_BYTES,
    SEMAPHORE_OFFSET,
    WRITE_OFFSET,
    ring_data_bytes,
)

SMALL = 12_328
PAGE = os.sysconf("SC_PAGESIZE")
VECTOR = Path(__file__).parents[2] / "vectors" / "ipc" / "shm_ring.json"


class Pair:
    """Both ends of one ring. `theirs` is a second mapping, as the peer process would have."""

    def __init__(self, directory: Path, message_bytes_max: int = SMALL) -> None:
        fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        self.base = f"{directory}/qb-request-cpg"
        self.ours = create_ring(fd, self.base, message_bytes_max, None)
        os.close(fd)
        self.theirs = open_ring(self.base, message_bytes_max)
        self.producer = Producer(self.theirs)
        self.consumer = Consumer(self.ours)

    def close(self) -> None:
        self.ours.close()
        self.theirs.close()
        for part in ("header", "data"):
            Path(f"{self.base}-{part}").unlink(missing_ok=True)

    def put(self, *messages: bytes) -> int:
        return self.producer.put([(len(message), (message,)) for message in messages])

    def take(self, count: int) -> list[bytes]:
        taken: list[bytes] = []
        while len(taken) < count:
            taken += map(bytes, self.consumer.take(count - len(taken)))
        return taken


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[Pair]:
    pair = Pair(tmp_path)
    yield pair
    pair.close()


def word(ring: Ring, offset: int) -> int:
    return struct.unpack("<I", os.pread(ring.header_fd, 4, offset))[0]


def write_word(ring: Ring, offset: int, value: int) -> None:
    os.pwrite(ring.header_fd, struct.pack("<I", value), offset)


def test_ring_header_matches_libqb(pair: Pair) -> None:
    recorded = json.loads(VECTOR.read_text())["header_file"]
    assert recorded["size"] == RING_HEADER_BYTES
    raw = os.pread(pair.ours.header_fd, RING_HEADER_BYTES, 0)
    assert raw[:12] == struct.pack("<III", 0, 0, ring_data_bytes(SMALL, PAGE) // 4)
    assert raw[12:].startswith(f"{pair.base}-header\0".encode())
    assert raw[4_108:].startswith(f"{pair.base}-data\0".encode())
    tail = re.sub(r"\[z:(\d+)\]", lambda m: "00" * int(m[1]), recorded["from_8204"])
    assert (
        raw[REFERENCE_COUNT_OFFSET:]
        == b"\1" + bytes.fromhex(tail)[1 : RING_HEADER_BYTES - REFERENCE_COUNT_OFFSET]
    )


def test_data_size_for_one_mebibyte_matches_libqb() -> None:
    assert ring_data_bytes(1 << 20, 4_096) == 1_052_672


def test_chunk_layout_matches_libqb(pair: Pair) -> None:
    pair.put(b"abcde")
    raw = os.pread(pair.ours.data_fd, 16, 0)
    assert raw == struct.pack("<II", 5, CHUNK_COMMITTED) + b"abcde\0\0\0"
    assert (word(pair.ours, WRITE_OFFSET), word(pair.ours, SEMAPHORE_OFFSET)) == (4, 1)
    assert pair.take(1) == [b"abcde"]
    assert (word(pair.ours, READ_OFFSET), word(pair.ours, SEMAPHORE_OFFSET)) == (4, 0)


def test_take_returns_all_messages_in_order(pair: Pair) -> None:
    messages = [bytes([n]) * n for n in range(1, 60)]
    assert pair.put(*messages) == 59
    assert [bytes(m) for m in pair.consumer.take(59)] == messages


def test_take_leaves_unrequested_messages_in_the_ring(pair: Pair) -> None:
    pair.put(b"a" * 16, b"b" * 16, b"c" * 16)
    assert pair.take(2) == [b"a" * 16, b"b" * 16]
    assert word(pair.ours, SEMAPHORE_OFFSET) == 1
    assert pair.take(1) == [b"c" * 16]


def test_put_stops_at_a_full_ring_and_resumes_after_reading(pair: Pair) -> None:
    message = b"x" * 5_000
    assert pair.put(*[message] * 10) == 3
    assert pair.put(message) == 0
    assert pair.take(1) == [message]
    assert pair.put(*[message] * 2) == 1
    assert pair.take(3) == [message] * 3


def test_read_index_is_fully_published_after_a_large_message(tmp_path: Path) -> None:
    pair = Pair(tmp_path, 1 << 20)
    message = os.urandom(1 << 20)
    for _ in range(5):
        assert pair.put(message) == 1
        assert pair.take(1) == [message]
        assert word(pair.ours, READ_OFFSET) == word(pair.ours, WRITE_OFFSET)
    pair.close()


@settings(max_examples=examples(60))
@given(st.lists(st.lists(st.integers(0, SMALL), min_size=1, max_size=12), max_size=25))
def test_messages_of_any_size_round_trip(
    tmp_path_factory: pytest.TempPathFactory, rounds: list[list[int]]
) -> None:
    pair = Pair(tmp_path_factory.mktemp("ring"))
    try:
        waiting: list[bytes] = []
        for number, sizes in enumerate(rounds):
            messages = [bytes([(number + k) % 251]) * size for k, size in enumerate(sizes)]
            waiting += messages[: pair.put(*messages)]
            count = (len(waiting) + 1) // 2
            assert pair.take(count) == waiting[:count]
            del waiting[:count]
        assert pair.take(len(waiting)) == waiting
        assert word(pair.ours, SEMAPHORE_OFFSET) == 0
    finally:
        pair.close()


def test_semaphore_interoperates_with_glibc(pair: Pair) -> None:
    address = pair.theirs.words.address + SEMAPHORE_OFFSET
    theirs = Semaphore(address)
    pair.put(b"1" * 16, b"2" * 16)
    assert theirs.value == 2
    assert theirs.try_wait()
    assert bytes(pair.consumer.take(1, counted=False)[0]) == b"1" * 16
    pair.take(1)
    assert not theirs.try_wait()
    assert ctypes.CDLL(None).sem_post(ctypes.c_void_p(address)) == 0
    assert word(pair.ours, SEMAPHORE_OFFSET) == 1


def test_flow_control_and_reference_count_use_libqb_offsets(
    pair: Pair,
) -> None:
    pair.ours.set_flow_control(2)
    pair.ours.set_reference_count(0)
    assert (word(pair.theirs, FLOW_OFFSET), word(pair.theirs, REFERENCE_COUNT_OFFSET)) == (2, 0)


# -- corruption ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("length", "magic"),
    [
        (5, 0xD0D0D0D0),
        (5, 0xA110CED0),
        (5, 0),
        (SMALL + 1, CHUNK_COMMITTED),
        (0xFFFFFFFF, CHUNK_COMMITTED),
    ],
)
def test_take_rejects_an_invalid_chunk_header(pair: Pair, length: int, magic: int) -> None:
    pair.put(b"abcde")
    os.pwrite(pair.theirs.data_fd, struct.pack("<II", length, magic), 0)
    with pytest.raises(RingBroken):
        pair.consumer.take(1)


def test_take_from_an_empty_ring_raises_ring_broken(pair: Pair) -> None:
    with pytest.raises(RingBroken):
        pair.consumer.take(1)


@pytest.mark.parametrize("bad_index", [0, 1, 2, 1_000, 0xFFFFFFFF])
def test_take_ignores_a_corrupt_write_index(pair: Pair, bad_index: int) -> None:
    messages = [b"m" * 3_000, b"n" * 3_000]
    pair.put(*messages)
    write_word(pair.theirs, WRITE_OFFSET, bad_index)
    assert pair.take(2) == messages


def test_take_ignores_an_overwritten_read_index(pair: Pair) -> None:
    pair.put(b"a" * 16, b"b" * 16)
    pair.take(1)
    write_word(pair.theirs, READ_OFFSET, 0)
    assert pair.take(1) == [b"b" * 16]


@pytest.mark.parametrize("bad_index", [0xFFFFFFFF, ring_data_bytes(SMALL, PAGE) // 4, 4_000])
def test_put_rejects_an_invalid_read_index(pair: Pair, bad_index: int) -> None:
    """Index 4000 is in unwritten space: the read index may only advance to the write index."""
    message = b"x" * 5_000
    pair.put(*[message] * 3)
    write_word(pair.ours, READ_OFFSET, bad_index)
    with pytest.raises(RingBroken):
        pair.put(message)


@pytest.mark.parametrize("size", [0, 1, 4_096, 8_207])
def test_truncated_header_raises_no_signal(pair: Pair, size: int) -> None:
    pair.put(b"abcdefgh" * 4)
    os.ftruncate(pair.theirs.header_fd, size)
    if size <= 4_096:
        with pytest.raises(RingBroken):
            pair.consumer.take(1)
    producer = Producer(pair.ours)
    if size == 0:
        with pytest.raises(RingBroken):
            pair.ours.load(READ_OFFSET)
    try:
        while producer.put([(5_000, (b"x" * 5_000,))]):
            continue
    except RingBroken:
        pass
    pair.ours.set_flow_control(2)


def test_take_rejects_a_truncated_data_file(pair: Pair) -> None:
    pair.put(b"a" * 9_000)
    os.ftruncate(pair.theirs.data_fd, 4_000)
    with pytest.raises(RingBroken):
        pair.consumer.take(1)
    os.ftruncate(pair.theirs.data_fd, 0)
    with pytest.raises(RingBroken):
        Consumer(pair.ours).take(1)


def test_put_extends_a_truncated_data_file(
    pair: Pair,
) -> None:
    os.ftruncate(pair.ours.data_fd, 0)
    assert pair.put(b"abcde") == 1


def test_futex_operations_fail_on_a_truncated_mapping(pair: Pair) -> None:
    words = pair.ours.words
    os.ftruncate(pair.theirs.header_fd, 0)
    assert not words.add(SEMAPHORE_OFFSET, 1, 1)
    assert not words.clear(READ_OFFSET)
    assert not words.equals(READ_OFFSET, 0)
    os.ftruncate(pair.theirs.header_fd, RING_HEADER_BYTES)
    assert words.add(SEMAPHORE_OFFSET, ADD_MAX)
    assert words.equals(SEMAPHORE_OFFSET, ADD_MAX)


def test_open_ring_rejects_a_wrong_word_size(pair: Pair) -> None:
    write_word(pair.ours, 8, 77)
    with pytest.raises(RingBroken):
        open_ring(pair.base, SMALL)


def test_open_ring_rejects_a_short_header(pair: Pair) -> None:
    os.ftruncate(pair.ours.header_fd, 100)
    with pytest.raises(RingBroken):
        open_ring(pair.base, SMALL)


def test_create_ring_refuses_an_existing_file(tmp_path: Path) -> None:
    (tmp_path / "qb-event-cpg-header").symlink_to("/etc/passwd")
    fd = os.open(tmp_path, os.O_RDONLY | os.O_DIRECTORY)
    with pytest.raises(FileExistsError):
        create_ring(fd, f"{tmp_path}/qb-event-cpg", SMALL, None)
    os.close(fd)
