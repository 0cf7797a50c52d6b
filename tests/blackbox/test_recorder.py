"""Tests for the recorder: requirements BB3, BB6 (seals), BB9 (fork) and BB19 (failures)."""

import mmap
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from unisono._base.errors import UsageError
from unisono._base.log_events import Log, LogEvent
from unisono.blackbox import recorder as module
from unisono.blackbox.dump import (
    CELL_BYTES,
    REQUESTED,
    TEXT_CELLS_MAX,
    Dump,
    decode_dump,
    encode_dump,
    format_records,
)
from unisono.blackbox.recorder import Blackbox

CELLS = 64


def read(recorder: Blackbox) -> Dump:
    ring = os.pread(recorder.descriptor, recorder.ring_bytes, 0)
    return decode_dump(encode_dump(ring, REQUESTED, 0, 0))


def test_records_round_trip() -> None:
    recorder = Blackbox(3, cells=CELLS)
    assert recorder.open()
    recorder.on_log(LogEvent.TOKEN_LOST, 1, 2**64 - 1)
    recorder.record(LogEvent.STATE_ENTERED, 5, 6, "gather")
    recorder.log(4, "main", "text", line=12, tag=8)
    recorder.on_log(LogEvent.TOKEN_LOST, 2**40, -7)
    dump = read(recorder)
    recorder.close()
    assert [(item.event, item.a, item.b, item.text) for item in dump.records] == [
        (201, 1, 2**64 - 1, ""),
        (200, 5, 6, "gather"),
        (0, 0, 0, "text"),
        (201, 2**40, -7, ""),
    ]
    assert not dump.damage
    assert (dump.header.pid, dump.header.node_id) == (os.getpid(), 3)
    times = [item.monotonic_ns for item in dump.records]
    assert times == sorted(times)


def test_fast_listener_counts_events_and_records_or_forwards_them() -> None:
    recorder = Blackbox(3, cells=CELLS)
    counts, logged = dict.fromkeys(LogEvent, 0), {LogEvent.TOKEN_LOST}
    reported: list[Log] = []
    listener = recorder.fast_listener(counts, logged, reported.append)
    assert recorder.open()
    listener(Log(LogEvent.TOKEN_VISITED, 1, 2))
    listener(Log(LogEvent.TOKEN_LOST))
    listener(Log(LogEvent.TOKEN_VISITED, 0, 0, "text"))
    listener(Log(LogEvent.TOKEN_VISITED, 2**40, -7))
    recorder.on_log(LogEvent.TOKEN_VISITED, 3)
    logged.clear()
    for number in range(CELLS):
        listener(Log(LogEvent.TOKEN_LOST, number))
        recorder.on_log(LogEvent.TOKEN_RESTED, number)
    dump = read(recorder)
    recorder.close()
    assert reported == [Log(LogEvent.TOKEN_LOST), Log(LogEvent.TOKEN_VISITED, 0, 0, "text")]
    assert counts[LogEvent.TOKEN_VISITED] == 3
    assert counts[LogEvent.TOKEN_LOST] == 1 + CELLS
    rounds = range(CELLS // 2, CELLS)
    both = [(event, n) for n in rounds for event in (LogEvent.TOKEN_LOST, LogEvent.TOKEN_RESTED)]
    assert [(item.event, item.a) for item in dump.records] == both
    assert not dump.damage


def test_fast_listener_records_out_of_range_values() -> None:
    recorder = Blackbox(3, cells=CELLS)
    listener = recorder.fast_listener(dict.fromkeys(LogEvent, 0), (), lambda _entry: None)
    listener(Log(LogEvent.TOKEN_VISITED))
    assert recorder.missed == 1
    assert recorder.open()
    listener(Log(LogEvent.TOKEN_VISITED, 2**40, -7))
    listener(Log(LogEvent.TOKEN_VISITED, 1, 2))
    found = [(item.a, item.b) for item in read(recorder).records]
    recorder.close()
    assert found == [(2**40, -7), (1, 2)]


def test_events_are_formatted_with_log_text_and_omitted_fields() -> None:
    recorder = Blackbox(3, cells=CELLS)
    assert recorder.open()
    recorder.on_log(LogEvent.TOKEN_DUPLICATE, 5, 77)
    recorder.on_log(LogEvent.TOKEN_RESTED, 1, 2)
    recorder.on_log(60_000, 1, 2)
    recorder.log(4, "main", "text", line=12, tag=8)
    entries = format_records(read(recorder))
    recorder.close()
    assert [(item.priority, item.function, item.line, item.tag, item.text) for item in entries] == [
        (7, "token_duplicate", 103, 1, "Dropped duplicate token from node 5 (b=77)"),
        (8, "token_rested", 211, 2, "a=1 b=2"),
        (8, "mark_60000", 60_000, 600, "a=1 b=2"),
        (4, "main", 12, 8, "text"),
    ]


@pytest.mark.parametrize("text_bytes", [1, 39, 40, 200, 400, 1024])
def test_wrapped_ring_keeps_newest_records_in_order(text_bytes: int) -> None:
    recorder = Blackbox(3, cells=CELLS)
    assert recorder.open()
    for number in range(500):
        recorder.record(201, number, 0, chr(97 + number % 26) * text_bytes if number % 3 else "")
        if number % 50 == 49:
            found = [item.a for item in read(recorder).records]
            assert found == list(range(number - len(found) + 1, number + 1))
            assert found
            assert not read(recorder).damage
    recorder.close()


def test_bb6_shared_memory_cannot_be_resized() -> None:
    recorder = Blackbox(3, cells=CELLS)
    assert recorder.open()
    for size in (0, recorder.ring_bytes - 1, recorder.ring_bytes + 1):
        with pytest.raises(PermissionError):
            os.truncate(f"/proc/self/fd/{recorder.descriptor}", size)
    recorder.close()


def test_bb9_forked_child_does_not_write_to_parent_ring() -> None:
    recorder = Blackbox(3, cells=CELLS)
    assert recorder.open()
    recorder.on_log(201, 1)
    descriptor = recorder.descriptor
    child = os.fork()
    if child == 0:
        status = 1
        try:
            recorder.on_log(201, 666)
            recorder.record(201, 666, 0, "child")
            is_closed = recorder.descriptor == -1 and recorder.missed == 2
            try:
                os.fstat(descriptor)
            except OSError:
                status = 0 if is_closed else 2
        finally:
            os._exit(status)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    recorder.on_log(201, 2)
    assert [item.a for item in read(recorder).records] == [1, 2]
    recorder.close()


FAULT_HANDLER_PRELUDE = """
import faulthandler, os, resource, signal
from unisono.blackbox.limits import FAULT_REPORT_BYTES
from unisono.blackbox.recorder import Blackbox

def fault_report():
    at = recorder.ring_bytes - FAULT_REPORT_BYTES
    return os.pread(recorder.descriptor, FAULT_REPORT_BYTES, at).rstrip(bytes(1))

resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
recorder = Blackbox(3, cells=64)
recorder.catch_fatal_signals()
assert not faulthandler.is_enabled()
assert recorder.open()
recorder.catch_fatal_signals()
assert faulthandler.is_enabled()
"""


def run_with_fault_handler(source: str) -> subprocess.CompletedProcess[str]:
    """Run `source` in a subprocess, because pytest owns this process's fault handler."""
    environment = {**os.environ, "PYTHONPATH": str(Path(module.__file__).parents[2])}
    environment.pop("PYTHONFAULTHANDLER", None)
    command = [sys.executable, "-c", FAULT_HANDLER_PRELUDE + source]
    return subprocess.run(
        command, check=False, env=environment, stdout=subprocess.PIPE, text=True, timeout=30
    )


def test_bb8_bb9_fault_handler_is_off_in_children_and_after_close() -> None:
    result = run_with_fault_handler("""
child = os.fork()
if child == 0:
    os.kill(os.getpid(), signal.SIGSEGV)
    os._exit(0)
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == -signal.SIGSEGV
assert faulthandler.is_enabled()
assert fault_report() == b""
recorder.close()
assert not faulthandler.is_enabled()
assert recorder.open()
assert not faulthandler.is_enabled()
recorder.close()
""")
    assert result.returncode == 0


def test_bb8_oversized_fault_report_does_not_prevent_exit() -> None:
    """The size seal rejects the write, which neither blocks nor overwrites a record."""
    result = run_with_fault_handler("""
os.lseek(recorder.descriptor, -8, os.SEEK_END)
copy, ring_bytes = os.dup(recorder.descriptor), recorder.ring_bytes - FAULT_REPORT_BYTES
before = os.pread(copy, ring_bytes, 0)
alive, living = os.pipe()
if os.fork() == 0:
    os.close(living)
    os.read(alive, 1)
    is_same = os.pread(copy, ring_bytes, 0) == before
    size = os.fstat(copy).st_size - ring_bytes
    os.write(1, b"same" if is_same and size == FAULT_REPORT_BYTES else b"changed")
    os._exit(0)
os.kill(os.getpid(), signal.SIGSEGV)
""")
    assert (result.returncode, result.stdout) == (-signal.SIGSEGV, "same")


def test_bb19_allocation_failure_is_reported_and_recoverable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    reported: list[Log] = []
    recorder = Blackbox(3, cells=CELLS, report=reported.append)
    with monkeypatch.context() as patch:
        patch.setattr(os, "posix_fallocate", _refuse)
        assert not recorder.open()
    assert reported == [Log(LogEvent.RECORDER_FAILED, 12, 0, "Cannot allocate memory")]
    recorder.on_log(201, 1)
    recorder.record(201, 1, 0, "text")
    assert (recorder.missed, recorder.descriptor) == (2, -1)
    assert recorder.open()
    assert reported[1:] == [Log(LogEvent.RECORDER_RESUMED, 2, 0, "")]
    recorder.on_log(201, 3)
    assert [item.a for item in read(recorder).records] == [3]
    recorder.close()


def _refuse(*_arguments: int) -> None:
    raise OSError(12, "Cannot allocate memory")


def test_bb19_reopened_recorder_starts_empty() -> None:
    recorder = Blackbox(3, cells=CELLS)
    for number in range(3):
        assert recorder.open()
        assert recorder.open()
        recorder.on_log(201, number)
        assert [item.a for item in read(recorder).records] == [number]
        recorder.close()
        recorder.close()


def test_bb3_import_allocates_no_resources() -> None:
    source = (
        "import os; before = os.listdir('/proc/self/fd')\n"
        f"import {module.__name__}, unisono.blackbox.crash_dumper\n"
        "assert os.listdir('/proc/self/fd') == before\n"
        "assert 'memfd' not in open('/proc/self/maps').read()\n"
    )
    environment = {**os.environ, "PYTHONPATH": str(Path(module.__file__).parents[2])}
    subprocess.run([sys.executable, "-c", source], check=True, env=environment)


def test_all_pages_are_allocated_up_front() -> None:
    """A page that failed to allocate on first write would raise SIGBUS."""
    recorder = Blackbox(3, cells=4096)
    assert recorder.open()
    info = os.fstat(recorder.descriptor)
    recorder.close()
    assert info.st_blocks * 512 >= info.st_size >= 4096 * CELL_BYTES
    assert info.st_size % mmap.PAGESIZE != 0


@pytest.mark.parametrize("cells", [0, TEXT_CELLS_MAX - 1, 1 << 40])
def test_invalid_size_raises_usage_error(cells: int) -> None:
    with pytest.raises(UsageError):
        Blackbox(3, cells=cells)
