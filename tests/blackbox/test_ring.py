"""Tests for the ring and dump formats: requirements BB13 (origin) and BB14 (damage)."""

import random
from zlib import crc32

import pytest

from tests.support.cases import in_one_test
from unisono._base.errors import WireError
from unisono.blackbox.dump import (
    BLOCK_BYTES,
    CELL_BYTES,
    CELL_LAYOUT,
    DIED,
    KIND_EVENT,
    KIND_SKIP,
    KIND_TEXT,
    PREAMBLE_BYTES,
    RING_HEADER_BYTES,
    TEXT_CELLS_MAX,
    BlackboxRecord,
    Dump,
    RingHeader,
    decode_dump,
    decode_header,
    encode_dump,
    encode_header,
    encode_record,
)
from unisono.blackbox.limits import (
    BLACKBOX_NAME_BYTES_MAX,
    BLACKBOX_TEXT_BYTES_MAX,
    FAULT_REPORT_BYTES,
    FAULT_REPORT_LINES_MAX,
)

CELLS = 160
MUTATIONS = [2_000, pytest.param(100_000, marks=pytest.mark.slow)]
BLOCKS = -(-(CELLS * CELL_BYTES + FAULT_REPORT_BYTES) // BLOCK_BYTES)
HEADER = RingHeader(CELLS, bytes(range(16)), 4711, 3, 123_456, 1_000, 10**18)


def event_cell(number: int, a: int = 1, b: int = 2) -> bytes:
    return CELL_LAYOUT.pack(number, 1_000 + number, b, a, 201, KIND_EVENT, 1, number)


def ring(cells: bytes, words: bytes = b"") -> bytes:
    whole = cells.ljust(CELLS * CELL_BYTES, b"\0") + words.ljust(FAULT_REPORT_BYTES, b"\0")
    return encode_header(HEADER) + whole


def read(cells: bytes, words: bytes = b"") -> Dump:
    return decode_dump(encode_dump(ring(cells, words), DIED, 5_000, 10**18 + 4_000))


def numbers(dump: Dump) -> list[int]:
    return [record.number for record in dump.records]


def test_bb13_header_round_trips() -> None:
    assert decode_header(encode_header(HEADER)) == HEADER
    assert read(b"").header == HEADER


@in_one_test("at", range(76))
def test_bb14_any_corrupt_header_byte_raises_wire_error(at: int) -> None:
    data = bytearray(encode_header(HEADER))
    data[at] ^= 0x40
    with pytest.raises(WireError):
        decode_header(bytes(data))


def test_record_time_uses_clock_offset_at_dump() -> None:
    dump = read(event_cell(0))
    assert dump.when_ns(dump.records[0]) == 10**18


def test_records_round_trip() -> None:
    record = BlackboxRecord(1, 7_000, 0, -1, 2**100, 4, "main", 12, 9, "text ä")
    first = BlackboxRecord(0, 1_000, 201, 1, 2)
    assert read(event_cell(0) + encode_record(1, 7_000, record)).records == [first, record]


def test_oversized_name_and_text_are_truncated() -> None:
    record = BlackboxRecord(0, 0, 5, 0, 0, 4, "f" * 100, 1, 1, "ä" * BLACKBOX_TEXT_BYTES_MAX)
    data = encode_record(0, 0, record)
    assert len(data) == TEXT_CELLS_MAX * CELL_BYTES
    (back,) = read(data).records
    assert back.function == "f" * BLACKBOX_NAME_BYTES_MAX
    assert back.text == "ä" * (BLACKBOX_TEXT_BYTES_MAX // 2)


def test_wrapped_ring_is_decoded_oldest_first() -> None:
    cells = b"".join(event_cell(CELLS + place if place < 5 else place) for place in range(CELLS))
    dump = read(cells)
    assert numbers(dump) == list(range(5, CELLS + 5))
    assert not dump.damage


@in_one_test("stores", range(5))
def test_torn_event_is_skipped_without_damage(stores: int) -> None:
    """Fields are stored in order over a zeroed cell, with the trailing number last."""
    torn = event_cell(CELLS + 1)[: 8 * stores].ljust(CELL_BYTES, b"\0")
    cells = [event_cell(CELLS), torn, *map(event_cell, range(2, CELLS))]
    dump = read(b"".join(cells))
    assert numbers(dump) == list(range(2, CELLS + 1))
    assert not dump.damage


def test_torn_text_record_is_skipped_without_damage() -> None:
    data = encode_record(1, 0, BlackboxRecord(1, 0, 201, 0, 0, text="x" * 200))
    whole = read(event_cell(0) + data)
    assert numbers(whole) == [0, 1]
    for end in range(0, len(data) - CELL_BYTES, CELL_BYTES):
        torn = read(event_cell(0) + data[:end])
        assert numbers(torn) == [0]
        assert not torn.damage


def test_skip_cell_is_not_reported_as_gap() -> None:
    last = 2 * CELLS - 3
    skip = CELL_LAYOUT.pack(last, 0, 0, 0, 0, KIND_SKIP, 3, last)
    text = encode_record(2 * CELLS, 0, BlackboxRecord(0, 0, 201, 0, 0, text="x" * 100))
    first = CELLS + len(text) // CELL_BYTES
    stale = event_cell(last - CELLS + 1) + event_cell(last - CELLS + 2)
    dump = read(text + b"".join(map(event_cell, range(first, last))) + skip + stale)
    assert numbers(dump) == [*range(first, last), 2 * CELLS]
    assert not dump.damage


def test_misplaced_cell_is_ignored() -> None:
    assert numbers(read(event_cell(0) + event_cell(5))) == [0]


def test_text_cannot_forge_a_cell() -> None:
    """The forged cell is tried at every offset and with several sequence numbers."""
    for claimed in (*range(2, 12), CELLS + 3, 2**62):
        forged = CELL_LAYOUT.pack(claimed, 0, 2, 1, 100, KIND_EVENT, 1, claimed)
        for offset in range(CELL_BYTES):
            text = ("." * offset).encode() + forged * 5
            record = BlackboxRecord(1, 0, 201, 0, 0, text=text.decode("ascii", "replace"))
            assert numbers(read(event_cell(0) + encode_record(1, 0, record))) == [0, 1]


def test_bb14_corrupt_cell_is_reported_as_gap() -> None:
    cells = bytearray(b"".join(map(event_cell, range(10))))
    cells[4 * CELL_BYTES] ^= 1
    dump = read(bytes(cells))
    assert numbers(dump) == [0, 1, 2, 3, 5, 6, 7, 8, 9]
    assert dump.damage.lines() == ["1 cells are missing before record 5"]


def test_bb14_corrupt_block_does_not_affect_other_blocks() -> None:
    data = bytearray(encode_dump(ring(b"".join(map(event_cell, range(CELLS)))), DIED, 0, 0))
    data[PREAMBLE_BYTES + RING_HEADER_BYTES + 17] ^= 1  # an event field in the first block
    dump = decode_dump(bytes(data))
    assert numbers(dump) == list(range(BLOCK_BYTES // CELL_BYTES, CELLS))
    assert dump.damage.lines() == [f"block 0 of {BLOCKS} is damaged"]


def test_bb14_truncated_dump_is_rejected_or_reported() -> None:
    data = encode_dump(ring(b"".join(map(event_cell, range(CELLS)))), DIED, 0, 0)
    in_content = range(0, len(data), 397)
    in_checksums = range(len(data) - 4 * BLOCKS - 1, len(data))
    for length in (*range(PREAMBLE_BYTES + RING_HEADER_BYTES + 2), *in_content, *in_checksums):
        try:
            dump = decode_dump(data[:length])
        except WireError:
            assert length < PREAMBLE_BYTES + RING_HEADER_BYTES
        else:
            assert dump.damage


@pytest.mark.long
@pytest.mark.parametrize("count", MUTATIONS)
def test_bb14_every_mutation_is_detected(
    count: int,
) -> None:
    """A changed byte outside the padding raises WireError or is reported as damage."""
    rng = random.Random(14)
    text = encode_record(CELLS - 40, 0, BlackboxRecord(0, 0, 201, 0, 0, text="x" * 100))
    data = encode_dump(ring(b"".join(map(event_cell, range(CELLS - 40))) + text), DIED, 0, 0)
    padding = {
        *range(36, PREAMBLE_BYTES),
        *range(PREAMBLE_BYTES + 76, PREAMBLE_BYTES + RING_HEADER_BYTES),
    }
    changed = bytearray(data)
    for _ in range(count):
        at = rng.randrange(len(data))
        changed[at] ^= rng.randint(1, 255)
        try:
            dump = decode_dump(bytes(changed))
        except WireError:
            assert at < PREAMBLE_BYTES + RING_HEADER_BYTES
        else:
            assert dump.damage or at in padding
        changed[at] = data[at]


@pytest.mark.parametrize("count", [200, pytest.param(2_000, marks=pytest.mark.long)])
def test_bb14_garbage_cells_with_valid_checksums_do_not_raise(count: int) -> None:
    """The crash dumper checksums whatever the crashed process left in memory."""
    rng = random.Random(15)
    whole = b"".join(map(event_cell, range(60))) + encode_record(
        60, 0, BlackboxRecord(0, 0, 201, 0, 0, text="x" * 300)
    )
    for _ in range(count):
        cells = bytearray(whole)
        for _ in range(rng.randint(1, 10)):
            cell = rng.randrange(len(whole) // CELL_BYTES) * CELL_BYTES
            field = rng.choice((0, 8, 16, 24, 28, 30, 31, 32))
            cells[cell + field] = rng.choice((0, 1, 2, 3, 127, 255))
        dump = read(bytes(cells))
        assert all(0 <= number < 2**64 for number in numbers(dump))


def test_cell_kinds_are_nonzero() -> None:
    assert 0 not in {KIND_EVENT, KIND_TEXT, KIND_SKIP}


FAULT_REPORT = b"""Fatal Python error: %s

Stack (most recent call first):
  File "selectors.py", line 468 in select
"""


@in_one_test(
    ("text", "signal"),
    [
        ("Segmentation fault", "SIGSEGV"),
        ("Bus error", "SIGBUS"),
        ("Aborted", "SIGABRT"),
        ("Illegal instruction", "SIGILL"),
        ("Floating point exception", "SIGFPE"),
        ("Floating-point exception", "SIGFPE"),
        ("Something new", ""),
    ],
)
def test_bb8_fault_report_yields_lines_and_signal_name(text: str, signal: str) -> None:
    dump = read(b"".join(map(event_cell, range(CELLS))), FAULT_REPORT % text.encode())
    assert dump.signal == signal
    assert dump.fault_report == [
        f"Fatal Python error: {text}",
        "Stack (most recent call first):",
        '  File "selectors.py", line 468 in select',
    ]
    assert numbers(dump) == list(range(CELLS))
    assert not dump.damage


def test_empty_fault_report_has_no_signal() -> None:
    dump = read(event_cell(0))
    assert (dump.fault_report, dump.signal) == ([], "")


def test_fault_report_cannot_forge_a_cell() -> None:
    forged = CELL_LAYOUT.pack(CELLS, 0, 2, 1, 100, KIND_EVENT, 1, CELLS)
    dump = read(b"".join(map(event_cell, range(CELLS))), forged)
    assert numbers(dump) == list(range(CELLS))


def test_fault_report_line_count_is_bounded() -> None:
    dump = read(event_cell(0), b"\xff\x1b\n" * (FAULT_REPORT_BYTES // 3))
    assert dump.fault_report == ["\ufffd\x1b"] * FAULT_REPORT_LINES_MAX


def test_bb14_corrupt_fault_report_block_is_reported() -> None:
    data = bytearray(encode_dump(ring(event_cell(0), b"." * FAULT_REPORT_BYTES), DIED, 0, 0))
    data[PREAMBLE_BYTES + RING_HEADER_BYTES + (BLOCKS - 1) * BLOCK_BYTES] ^= 1
    dump = decode_dump(bytes(data))
    assert numbers(dump) == [0]
    assert dump.damage.lines() == [f"block {BLOCKS - 1} of {BLOCKS} is damaged"]
    assert sum(map(len, dump.fault_report)) < FAULT_REPORT_BYTES


def test_unsupported_fault_report_size_raises_wire_error() -> None:
    body = bytearray(encode_header(HEADER))
    body[20:24] = b"\0" * 4
    body[72:76] = crc32(body[:72]).to_bytes(4, "little")
    with pytest.raises(WireError, match="fault report size 0"):
        decode_header(bytes(body))
