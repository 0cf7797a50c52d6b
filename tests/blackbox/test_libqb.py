"""Tests for libqb dumps: requirements BB14 (damage) and BB15 (same output as qb-blackbox)."""

import random
import struct
from pathlib import Path

import pytest

from tests.support.cases import in_one_test
from unisono._base.errors import WireError
from unisono.blackbox.dump import Entry
from unisono.blackbox.libqb import MARKER, decode_libqb, encode_libqb, is_libqb, render_printf
from unisono.blackbox.limits import BLACKBOX_DEFECTS_MAX, LIBQB_MESSAGE_BYTES_MAX, PRINTF_WIDTH_MAX

VECTORS = Path(__file__).parents[1] / "vectors" / "blackbox"
MUTATIONS = [2_000, pytest.param(100_000, marks=pytest.mark.slow)]
RING_AT = 40
"""Offset of the ring, after the marker and the header."""
MAGIC = struct.pack("<I", 0xA1A1A1A1)


def dump(name: str) -> bytes:
    return (VECTORS / f"{name}.dump").read_bytes()


def printed(name: str) -> list[str]:
    """Return the `FUNCTION(LINE):TAG: MESSAGE` part of each line that qb-blackbox printed."""
    lines = (VECTORS / f"{name}.txt").read_text().splitlines()
    return [line.split(maxsplit=4)[4] for line in lines]


def shown(entries: list[Entry]) -> list[str]:
    return [f"{item.function}({item.line}):{item.tag}: {item.text}" for item in entries]


def shortened(data: bytes, first: int) -> bytes:
    """Return a dump with only the three entries that start at index `first`."""
    starts = [at - 4 for at in range(RING_AT, len(data), 4) if data[at : at + 4] == MAGIC]
    chunks = data[starts[first] : starts[first + 3]]
    fields = (len(chunks) // 4 + 1, len(chunks) // 4, 0, 1)
    return MARKER + struct.pack("<5I", *fields, sum(fields)) + chunks + bytes(4)


@pytest.mark.parametrize("name", ["plain", "wrapped"])
def test_bb15_decoded_dump_matches_qb_blackbox_output(name: str) -> None:
    entries, damage = decode_libqb(dump(name))
    assert shown(entries) == printed(name)
    assert not damage


def test_bb15_percent_sign_does_not_corrupt_rest_of_line() -> None:
    entries, damage = decode_libqb(dump("percent"))
    assert [(item.priority, item.text) for item in entries[-4:]] == [
        (5, "every 1237 ms (75% of all)"),
        (5, "75% left 25%, % % 7"),
        (0, "short %hd %hhd"),
        (1, "hexadecimal 0x1p+1"),
    ]
    assert not damage


def test_no_value_is_shown_under_another_conversion() -> None:
    """The arguments are in entries.c."""
    entries, damage = decode_libqb(dump("skipped"))
    assert [item.text for item in entries[-10:]] == [
        "port %hu node %u",
        "1 %hhx %d %c %p %d%",
        "a %*hd %*d",
        "1 %Lf %f %d",
        "%qd %lld",
        "1 %ls %d",
        "%m 1 %*m 2 -3 4 5",
        "9% full %d %d",
        "9% of %lu %d",
        "1.50 st 2",
    ]
    assert not damage


def test_bb15_legacy_dump_has_timestamps_in_seconds() -> None:
    with_marker = dump("plain")
    entries, _ = decode_libqb(with_marker)
    first = entries[0]
    body = bytearray(with_marker[RING_AT:])
    (length,) = struct.unpack_from("<I", body)
    name_end = 8 + 13 + len("main") + 1
    seconds = struct.pack("<q", first.when_ns // 10**9)
    old = body[8:name_end] + seconds + body[name_end + 16 : 8 + length]
    chunk = struct.pack("<II", len(old), 0xA1A1A1A1) + old
    chunk = chunk.ljust(-(-len(chunk) // 4) * 4, b"\0")
    fields = (1024, len(chunk) // 4, 0, 1)
    data = struct.pack("<5I", *fields, sum(fields)) + chunk.ljust(4096, b"\0")
    assert is_libqb(data)
    (entry,), damage = decode_libqb(data)
    assert (entry.text, entry.when_ns) == (first.text, first.when_ns // 10**9 * 10**9)
    assert not damage


def test_entries_round_trip() -> None:
    entries = [
        Entry(1_795_274_611_703_000_001, 4, "main", 20, 7, "75% of %s is not a format"),
        Entry(1_795_274_611_704_000_002, 8, "ä", 2**32 - 1, 2**31, ""),
    ]
    data = encode_libqb(entries)
    assert data.startswith(MARKER)
    assert decode_libqb(data)[0] == entries
    assert decode_libqb(encode_libqb([]))[0] == []


def test_text_is_truncated_to_qb_blackbox_limit() -> None:
    data = encode_libqb([Entry(0, 6, "f", 1, 1, "ä" * LIBQB_MESSAGE_BYTES_MAX)])
    ((entry,), _) = decode_libqb(data)
    assert entry.text == "ä" * ((LIBQB_MESSAGE_BYTES_MAX - 4) // 2)


def test_bb14_truncated_dump_is_rejected() -> None:
    data = dump("wrapped")
    for length in range(len(data)):
        with pytest.raises(WireError):
            decode_libqb(data[:length])


def test_bb14_corrupt_chunk_is_skipped_and_reported() -> None:
    data = bytearray(dump("plain"))
    second = data.index(MAGIC, RING_AT + 8)
    data[second] ^= 1
    entries, damage = decode_libqb(bytes(data))
    wanted = printed("plain")
    assert shown(entries) == wanted[:1] + wanted[2:]
    assert len(damage.lines()) == 1


def test_bb14_damage_report_is_bounded() -> None:
    data = bytearray(encode_libqb([Entry(0, 6, "f", 1, 1, "x")] * 500))
    for at in range(RING_AT, len(data) - 4, 4):
        if data[at : at + 4] == MAGIC:
            data[at + 4 + 9 : at + 4 + 13] = b"\xff" * 4  # function name length
    entries, damage = decode_libqb(bytes(data))
    assert not entries
    assert len(damage.lines()) == BLACKBOX_DEFECTS_MAX + 1
    assert damage.lines()[-1] == f"and {500 - BLACKBOX_DEFECTS_MAX} more"


@pytest.mark.long
@pytest.mark.parametrize("count", MUTATIONS)
def test_bb14_mutated_dump_raises_only_wire_error(count: int) -> None:
    """Most mutations skip the header, so that they reach the entry decoder."""
    rng = random.Random(14)
    whole = [shortened(dump(name), at) for name in ("plain", "percent") for at in (0, 3, 5)]
    survived = reported = 0
    for iteration in range(count):
        data = bytearray(whole[iteration % len(whole)])
        start = 0 if iteration % 10 == 0 else RING_AT
        for _ in range(rng.randint(1, 3)):
            data[rng.randrange(start, len(data))] = rng.choice((0, 1, 37, 42, 127, 255))
        try:
            _, damage = decode_libqb(bytes(data))
        except WireError:
            continue
        survived += 1
        reported += bool(damage)
    assert survived > count // 2
    assert reported > count // 20


@in_one_test(
    ("template", "raw", "text"),
    [
        ("%d%%", struct.pack("<i", -5) + b"%", "-5%"),
        ("%lu|%zu|%jx", struct.pack("<QQQ", 2**64 - 1, 7, 255), "18446744073709551615|7|ff"),
        ("%-6u|", struct.pack("<I", 2**32 - 1), "4294967295|"),
        ("%*d|", struct.pack("<ii", -6, 42), "42    |"),
        ("%.*s", struct.pack("<i", 2) + b"xy\0", "xy"),
        ("%#o %#x %#x", struct.pack("<III", 8, 0, 15), "010 0 0xf"),
        ("%p %p", struct.pack("<QQ", 0, 255), "(nil) 0xff"),
        ("%a %A", struct.pack("<dd", 2.0, 0.15625), "0x1p+1 0X1.4P-3"),
        ("%'d %q %m %n %hd", struct.pack("<i", 1000), "1000 %q %m %n %hd"),
        ("75%% of %d", b"%" + struct.pack("<ii", 4, -1), "75% of 4"),
        ("%d%% %s", struct.pack("<i", 5) + b"%%left\0", "5% left"),
        ("at %% of %s", b"%" + struct.pack("<i", 4) + b"x\0", "at % of %s"),
        ("trailing %", b"", "trailing %"),
        ("%s", "ä\0".encode(), "ä"),
    ],
)
def test_render_matches_printf(template: str, raw: bytes, text: str) -> None:
    assert render_printf(template, raw) == text


def test_huge_field_width_is_clamped() -> None:
    raw = struct.pack("<i", 1)
    assert len(render_printf("%2000000000d", raw)) == PRINTF_WIDTH_MAX
    assert len(render_printf("%" + "9" * 5000 + "d", raw)) == PRINTF_WIDTH_MAX
    assert len(render_printf("%*d", struct.pack("<ii", 2**31 - 1, 1))) == PRINTF_WIDTH_MAX


@pytest.mark.parametrize(("template", "raw"), [("%d", b"123"), ("%s", b"endless"), ("%c%c", b"x")])
def test_missing_arguments_raise_wire_error(template: str, raw: bytes) -> None:
    with pytest.raises(WireError):
        render_printf(template, raw)
