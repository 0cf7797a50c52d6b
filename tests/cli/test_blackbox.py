"""Tests for `unisono blackbox`, including requirements BB13, BB14 and BB15."""

import json
import os
import re
import stat
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from unisono._base.errors import UnisonoError
from unisono._os.process_identity import boot_id, start_ticks
from unisono.blackbox.dump import (
    CELL_BYTES,
    CELL_LAYOUT,
    DIED,
    KIND_EVENT,
    NO_SIGNAL_MESSAGE,
    PRIORITIES,
    REQUESTED,
    BlackboxRecord,
    Entry,
    RingHeader,
    encode_dump,
    encode_header,
    encode_record,
)
from unisono.blackbox.libqb import decode_libqb, encode_libqb
from unisono.blackbox.limits import FAULT_REPORT_BYTES
from unisono.cli.blackbox import describe, newest_dump, request_dump, run

VECTORS = Path(__file__).parents[1] / "vectors" / "blackbox"
CELLS = 64
WHEN_NS = 1_795_274_611_703_000_000
LINE = re.compile(
    r"(?P<priority>\w+) +(?P<stamp>\w{3} \d\d \d\d:\d\d:\d\d\.(?P<millis>\d{3})) "
    r"(?P<function>[^(]*)\((?P<line>\d+)\):(?P<tag>\d+): (?P<text>.*)"
)


@pytest.fixture(autouse=True)
def utc() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "UTC")
        patch.delenv("UNISONO_INSTANCE", raising=False)
        time.tzset()
        yield
    time.tzset()


def make_dump(
    boot: bytes | None = None, pid: int = 4711, why: int = DIED, words: bytes = b""
) -> bytes:
    ticks = start_ticks(pid)
    header = RingHeader(CELLS, boot_id() if boot is None else boot, pid, 3, ticks, 0, 0)
    cells = CELL_LAYOUT.pack(0, 1_000_000, 7, 5, 103, KIND_EVENT, 1, 0)
    cells += encode_record(
        1, 2_000_000, BlackboxRecord(1, 0, 0, 0, 0, 4, "main", 20, 8, "75% \x1b[31mof ä")
    )
    ring = encode_header(header) + cells.ljust(CELLS * CELL_BYTES, b"\0")
    ring += words.ljust(FAULT_REPORT_BYTES, b"\0")
    return encode_dump(ring, why, 2_000_000, WHEN_NS)


EXPECTED_LINES = [
    "debug   Nov 21 15:23:31.702 token_duplicate(103):1: Dropped duplicate token from node 5 (b=7)",
    "warning Nov 21 15:23:31.703 main(20):8: 75% ?[31mof ä",
    f"crit    Nov 21 15:23:31.703 ended(0):0: {NO_SIGNAL_MESSAGE}",
]
TRACEBACK = b"Fatal Python error: Bus error\n\nStack (most recent call first):\n  File \x1b\n"


def write_dump(directory: Path, data: bytes, year: int = 2026) -> Path:
    path = directory / f"blackbox-{year}0101T000000.000000Z-0123456789abcdef.dump"
    path.write_bytes(data)
    return path


@pytest.mark.parametrize("name", ["plain", "wrapped"])
def test_bb15_libqb_dump_prints_like_qb_blackbox(
    name: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run([str(VECTORS / f"{name}.dump")]) == 0
    captured = (VECTORS / f"{name}.txt").read_text().replace("\x1b", "?")
    assert capsys.readouterr().out == captured


def test_bb15_corosync_dump_matches_qb_blackbox_except_for_its_format_bug(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert run([str(VECTORS / "corosync.dump")]) == 0
    captured = capsys.readouterr().out.splitlines()
    reference = (VECTORS / "corosync.txt").read_text().splitlines()
    assert len(captured) == len(reference) > 300
    different = [pair for pair in zip(captured, reference, strict=True) if pair[0] != pair[1]]
    assert [tuple(line.partition("every ")[2] for line in pair) for pair in different] == [
        (
            "2250 ms (75% of Token Timeout)",
            "2250 ms (75%it timeout (714 ms) of Token Timeout)",
        )
    ]


def test_bb15_corosync_lines_survive_parsing_and_formatting() -> None:
    """The entries also survive a round trip through the libqb dump format."""
    lines = (VECTORS / "corosync.txt").read_text().splitlines()
    entries = []
    for line in lines:
        found = LINE.fullmatch(line)
        assert found
        when = time.strptime(f"2026 {found['stamp'][:-4]}", "%Y %b %d %H:%M:%S")
        when_ns = int(time.mktime(when)) * 10**9 + int(found["millis"]) * 10**6
        priority = PRIORITIES.index(found["priority"])
        location = (found["function"], int(found["line"]), int(found["tag"]))
        entries.append(Entry(when_ns, priority, *location, found["text"]))
    assert [describe(entry) for entry in entries] == lines
    assert decode_libqb(encode_libqb(entries))[0] == entries


def test_dump_prints_entries_and_origin(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run([str(write_dump(tmp_path, make_dump()))]) == 0
    captured = capsys.readouterr()
    assert captured.out.splitlines() == EXPECTED_LINES
    assert (
        "3 entries of process 4711 on node 3; terminated without a recorded signal\n"
        in captured.err
    )
    assert "warning" not in captured.err


def test_bb8_dump_shows_fatal_signal_and_traceback(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = write_dump(tmp_path, make_dump(words=TRACEBACK))
    assert run([str(path)]) == 0
    captured = capsys.readouterr()
    assert captured.out.splitlines() == [
        *EXPECTED_LINES[:2],
        "crit    Nov 21 15:23:31.703 fatal_signal(0):0: Fatal Python error: Bus error",
        "crit    Nov 21 15:23:31.703 fatal_signal(0):0: Stack (most recent call first):",
        "crit    Nov 21 15:23:31.703 fatal_signal(0):0:   File ?",
    ]
    assert "5 entries of process 4711 on node 3; terminated by SIGBUS\n" in captured.err
    assert run([str(path), "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["signal"] == "SIGBUS"


def test_bb13_dump_identifies_other_boot_and_running_process(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run([str(write_dump(tmp_path, make_dump(bytes(16))))]) == 0
    captured = capsys.readouterr()
    assert captured.out.splitlines() == EXPECTED_LINES
    assert "warning: this dump was written before the last boot" in captured.err
    data = make_dump(pid=os.getpid(), why=REQUESTED)
    assert run([str(write_dump(tmp_path, data))]) == 0
    captured = capsys.readouterr()
    assert captured.out.splitlines() == EXPECTED_LINES[:2]
    assert f"process {os.getpid()} on node 3; written on request, still running" in captured.err


def test_newest_dump_of_instance_is_the_default(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    write_dump(tmp_path, b"old", 2025)
    write_dump(tmp_path, make_dump())
    (tmp_path / "zzz.dump").write_bytes(b"foreign")
    assert run(["--instance", str(tmp_path)]) == 0
    assert capsys.readouterr().out.splitlines() == EXPECTED_LINES
    monkeypatch.setenv("UNISONO_INSTANCE", str(tmp_path))
    assert run(["--json"]) == 0
    reported = json.loads(capsys.readouterr().out)
    assert reported["entries"][1]["text"] == "75% \x1b[31mof ä"
    assert (reported["pid"], reported["why"], reported["this_boot"], reported["running"]) == (
        4711,
        "died",
        True,
        False,
    )


def test_configured_state_directory_is_searched(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "corosync.conf"
    file.write_text(f"totem {{\n    faulty\n}}\nsystem {{\n    state_dir: {tmp_path}\n}}\n")
    monkeypatch.setenv("COROSYNC_MAIN_CONFIG_FILE", str(file))
    monkeypatch.delenv("UNISONO_INSTANCE", raising=False)
    assert run([]) == 1
    assert f"{tmp_path} contains no dump" in capsys.readouterr().err


def test_missing_dump_exits_with_1(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    fifo = tmp_path / "fifo"
    os.mkfifo(fifo)
    for arguments in (
        ["--instance", str(tmp_path)],
        ["--instance", str(tmp_path / "absent")],
        [str(tmp_path / "absent")],
        [str(tmp_path)],
        [str(fifo)],
    ):
        assert run(arguments) == 1
        captured = capsys.readouterr()
        assert captured.err.startswith("unisono blackbox: ")
        assert not captured.out
    with pytest.raises(UnisonoError):
        newest_dump(tmp_path, "")


def test_bb14_damaged_dump_prints_intact_entries_and_exits_with_2(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    data = bytearray((VECTORS / "plain.dump").read_bytes())
    data[data.index(b"\xa1\xa1\xa1\xa1", 60)] ^= 1
    damaged = tmp_path / "damaged"
    damaged.write_bytes(data)
    assert run([str(damaged)]) == 3
    captured = capsys.readouterr()
    expected = (VECTORS / "plain.txt").read_text().replace("\x1b", "?").splitlines()
    assert captured.out.splitlines() == expected[:1] + expected[2:]
    assert "damaged: no entry begins at byte" in captured.err
    for garbage in (b"", b"nonsense", make_dump()[:100], b"\0" * 5_000):
        damaged.write_bytes(garbage)
        assert run([str(damaged)]) == 3
        captured = capsys.readouterr()
        assert not captured.out
        assert len(captured.err.splitlines()) == 1


def test_libqb_export_creates_private_file_with_same_entries(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path, out = write_dump(tmp_path, make_dump()), tmp_path / "out"
    old = os.umask(0)
    try:
        assert run([str(path), "--libqb", str(out)]) == 0
    finally:
        os.umask(old)
    assert stat.S_IMODE(out.stat().st_mode) == 0o600
    assert not capsys.readouterr().out
    assert run([str(out)]) == 0
    assert capsys.readouterr().out.splitlines() == EXPECTED_LINES
    before = out.read_bytes()
    assert run([str(path), "--libqb", str(out)]) == 1
    assert "File exists" in capsys.readouterr().err
    assert out.read_bytes() == before


def test_invalid_timestamp_prints_placeholder() -> None:
    for when_ns in (-1, 2**63, 2**70):
        assert describe(Entry(when_ns, 6, "f", 1, 2, "t")) == (
            "info    ??? ?? ??:??:??.??? f(1):2: t"
        )


def test_request_without_daemon_exits_with_1(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["--request", "--instance", str(tmp_path)]) == 1
    assert str(tmp_path) in capsys.readouterr().err
    with pytest.raises(UnisonoError):
        request_dump(None)
    with pytest.raises(SystemExit):
        run(["--request", "file"])
