"""Tests for the crash dumper: BB7 and BB8 (dump after a crash), BB11 and its life cycle."""

import itertools
import mmap
import os
import random
import select
import signal
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import unisono
from tests.support.cases import fuzzed
from unisono._base.log_events import Log, LogEvent
from unisono._os.linux.syscalls import pidfd_open
from unisono.blackbox import crash_dumper, crash_dumper_process
from unisono.blackbox.crash_dumper import CrashDumper, DumpFailed, DumpWritten
from unisono.blackbox.dump import DIED, REQUESTED, Dump, decode_dump, encode_dump, format_records
from unisono.blackbox.libqb import decode_libqb
from unisono.blackbox.limits import BLACKBOX_CELLS
from unisono.blackbox.recorder import Blackbox

FATAL_SIGNALS = [
    "SIGKILL",
    "SIGSEGV",
    *(
        pytest.param(name, marks=pytest.mark.long)
        for name in ("SIGBUS", "SIGFPE", "SIGILL", "SIGABRT")
    ),
]
SECONDS_MAX = 30
CELLS = 2_000


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture(autouse=True)
def generous_exit_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep `finish` from killing a dumper that is merely slow on a busy machine."""
    monkeypatch.setattr(crash_dumper, "EXIT_TIMEOUT_SECONDS", SECONDS_MAX)


@pytest.fixture
def recorder() -> Iterator[Blackbox]:
    opened = Blackbox(3, cells=CELLS)
    assert opened.open()
    yield opened
    opened.close()


@pytest.fixture
def reported() -> list[Log]:
    return []


@pytest.fixture
def dumper(tmp_path: Path, recorder: Blackbox, reported: list[Log]) -> Iterator[CrashDumper]:
    started = CrashDumper(tmp_path, report=reported.append, clock=Clock())
    assert started.start(recorder)
    yield started
    started.finish()


def responses(dumper: CrashDumper) -> list[DumpWritten | DumpFailed]:
    select.select([dumper.descriptor], [], [], SECONDS_MAX)
    return dumper.receive()


def wait_for_exit(pid: int) -> None:
    """Wait for a process that is not our child to exit."""
    try:
        watch = pidfd_open(pid)
    except ProcessLookupError:
        return
    try:
        assert select.select([watch], [], [], SECONDS_MAX)[0], f"process {pid} does not end"
    finally:
        os.close(watch)


class DyingDaemon:
    """A running dying_daemon.py process."""

    def __init__(self, directory: Path, counter: Path, cells: int = BLACKBOX_CELLS) -> None:
        self.records_min = min(5_000, cells // 2)
        counter.write_bytes(bytes(8))
        with counter.open("r+b") as file:
            self._counter = mmap.mmap(file.fileno(), 8)
        environment = {**os.environ, "PYTHONPATH": str(Path(unisono.__file__).parents[1])}
        self.process = subprocess.Popen(
            [sys.executable, dying_daemon_path(), directory, counter, str(cells)],
            stdout=subprocess.PIPE,
            env=environment,
            text=True,
        )
        assert self.process.stdout is not None
        self.dumper = int(self.process.stdout.readline())

    @property
    def recorded(self) -> int:
        return int(struct.unpack_from("<Q", self._counter)[0])

    def wait_for_records(self) -> None:
        end = time.monotonic() + SECONDS_MAX
        while self.recorded < self.records_min:
            assert time.monotonic() < end
            time.sleep(0.002)

    def kill(self, number: int) -> None:
        self.wait_for_records()
        self.process.send_signal(number)
        assert self.process.wait(SECONDS_MAX) == -number
        self.close()

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        assert self.process.stdout is not None
        self.process.stdout.close()


@pytest.fixture
def dying(tmp_path: Path) -> Iterator[DyingDaemon]:
    process = DyingDaemon(tmp_path, tmp_path / "counter", cells=CELLS)
    yield process
    process.close()


def only_dump(directory: Path) -> Dump:
    (path,) = directory.glob("blackbox-*.dump")
    return decode_dump(path.read_bytes())


def dying_daemon_path() -> str:
    return str(Path(__file__).with_name("dying_daemon.py"))


@pytest.mark.parametrize("name", FATAL_SIGNALS)
def test_bb7_bb8_crash_dump_holds_last_record_and_cause(
    name: str, dying: DyingDaemon, tmp_path: Path
) -> None:
    dying.kill(signal.Signals[name])
    wait_for_exit(dying.dumper)

    dump = only_dump(tmp_path)
    # The counter is updated after the record is written, so it may lag by one.
    assert dump.records[-1].b in {dying.recorded, dying.recorded + 1}
    numbers = [record.b for record in dump.records]
    assert numbers == list(range(numbers[0], numbers[-1] + 1))
    assert len(numbers) >= dying.records_min
    assert not dump.damage
    assert (dump.reason, dump.header.pid, dump.header.node_id) == (DIED, dying.process.pid, 3)
    assert dump.records[-1].monotonic_ns <= dump.monotonic_ns <= time.monotonic_ns()

    trailer = format_records(dump)[len(dump.records) :]
    assert {(entry.priority, entry.when_ns) for entry in trailer} == {(2, dump.realtime_ns)}
    if name == "SIGKILL":
        assert (dump.signal, dump.fault_report) == ("", [])
        assert [entry.text for entry in trailer] == [
            "Process died without a recorded signal (probably SIGKILL or out of memory)"
        ]
    else:
        assert dump.signal == name
        assert "most recent call first" in dump.fault_report[1]
        assert any("dying_daemon.py" in frame for frame in dump.fault_report[2:])
        assert {entry.function for entry in trailer} == {"fatal_signal"}
        assert [entry.text for entry in trailer] == dump.fault_report


def test_bb8_two_simultaneous_fatal_signals_produce_one_intact_dump(
    dying: DyingDaemon, tmp_path: Path
) -> None:
    """Both signals are pending while the process is stopped, so their handlers are nested."""
    dying.wait_for_records()
    dying.process.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, dying.process.pid, os.WSTOPPED)
    dying.process.send_signal(signal.SIGSEGV)
    dying.process.send_signal(signal.SIGABRT)
    dying.process.send_signal(signal.SIGCONT)
    killer = signal.Signals(-dying.process.wait(SECONDS_MAX))
    dying.close()
    wait_for_exit(dying.dumper)
    dump = only_dump(tmp_path)
    assert dump.signal == killer.name
    assert not dump.damage
    assert dump.records


def test_clean_shutdown_leaves_no_dump_or_zombie(
    tmp_path: Path, recorder: Blackbox, reported: list[Log]
) -> None:
    dumper = CrashDumper(tmp_path, report=reported.append)
    assert dumper.start(recorder)
    assert dumper.start(recorder)
    pid = dumper.pid
    dumper.finish()
    with pytest.raises(ChildProcessError):
        os.waitpid(pid, os.WNOHANG)
    assert (dumper.pid, dumper.descriptor, reported) == (0, -1, [])
    assert not list(tmp_path.iterdir())
    dumper.finish()


def test_end_command_is_read_despite_unread_response(monkeypatch: pytest.MonkeyPatch) -> None:
    daemon_end, dumper_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with daemon_end, dumper_end:
        monkeypatch.setattr(crash_dumper_process, "SOCKET", dumper_end.fileno())
        dumper_end.send(b"rendered")
        daemon_end.send(crash_dumper_process.COMMAND_END)
        daemon_end.close()

        assert crash_dumper_process._read_command() == crash_dumper_process.COMMAND_END


def test_bb11_requested_dump_is_written_by_dumper(
    tmp_path: Path, recorder: Blackbox, dumper: CrashDumper
) -> None:
    for number in range(100):
        recorder.on_log(201, 1, number)
    assert dumper.receive() == []
    assert dumper.request()
    ((path,),) = (
        [response.path for response in responses(dumper) if isinstance(response, DumpWritten)],
    )
    assert path.parent == tmp_path
    dump = decode_dump(path.read_bytes())
    assert [record.b for record in dump.records] == list(range(100))
    assert dump.reason == REQUESTED
    assert not dump.damage


def test_libqb_copy_has_the_same_entries(recorder: Blackbox, dumper: CrashDumper) -> None:
    for number in range(500):
        recorder.record(201, 1, number, "text" if number % 10 == 0 else "")
    assert dumper.request()
    ((path,),) = (
        [response.path for response in responses(dumper) if isinstance(response, DumpWritten)],
    )
    libqb_copy = path.with_suffix(".qb")
    end = time.monotonic() + SECONDS_MAX
    while not libqb_copy.exists():
        assert time.monotonic() < end
        time.sleep(0.01)
    entries, damage = decode_libqb(libqb_copy.read_bytes())
    assert not damage
    assert entries == format_records(decode_dump(path.read_bytes()))


def test_finish_kills_running_conversion(recorder: Blackbox, dumper: CrashDumper) -> None:
    for number in range(CELLS):
        recorder.on_log(201, 1, number)
    assert dumper.request()
    assert isinstance(responses(dumper)[0], DumpWritten)
    children = Path(f"/proc/{dumper.pid}/task/{dumper.pid}/children")
    end = time.monotonic() + SECONDS_MAX
    while not (pids := children.read_text().split()):
        assert time.monotonic() < end
    renderer = pidfd_open(int(pids[0]))
    try:
        os.kill(int(pids[0]), signal.SIGSTOP)  # keep it from finishing by itself
        dumper.finish()
        assert select.select([renderer], [], [], 0)[0]
    finally:
        os.close(renderer)


@pytest.mark.long
def test_bb11_dump_under_load_has_no_torn_records_or_gaps(
    recorder: Blackbox, dumper: CrashDumper
) -> None:
    number = 0
    recorder.record(201, 7, number)
    assert dumper.request()
    while not select.select([dumper.descriptor], [], [], 0)[0]:
        for _ in range(100):
            number += 1
            recorder.record(201, 7, number, "text" * 20 if number % 7 == 0 else "")
    response = dumper.receive()[0]
    assert isinstance(response, DumpWritten)
    dump = decode_dump(response.path.read_bytes())
    assert not dump.damage
    numbers = [record.b for record in dump.records]
    assert numbers == list(range(numbers[0], numbers[-1] + 1))
    assert {record.a for record in dump.records} == {7}


def test_bb10_dump_requests_are_rate_limited(tmp_path: Path, recorder: Blackbox) -> None:
    clock = Clock()
    dumper = CrashDumper(tmp_path, clock=clock)
    assert not dumper.request()
    assert dumper.start(recorder)
    assert dumper.request()
    assert not dumper.request()
    clock.now = 1.5
    assert dumper.request()
    written = 0
    while written < 2:
        received = responses(dumper)
        assert received
        written += sum(isinstance(response, DumpWritten) for response in received)
    dumper.finish()

    assert len(list(tmp_path.glob("*.dump"))) == 2


def test_missing_directory_fails_the_request(tmp_path: Path, recorder: Blackbox) -> None:
    directory = tmp_path / "state"
    directory.mkdir()
    dumper = CrashDumper(directory)
    assert dumper.start(recorder)
    directory.rmdir()
    assert dumper.request()
    assert responses(dumper) == [DumpFailed("No such file or directory")]
    dumper.finish()


def test_bb19_killed_dumper_is_reported_and_can_be_restarted(
    recorder: Blackbox, dumper: CrashDumper, reported: list[Log]
) -> None:
    pid = dumper.pid
    os.kill(pid, signal.SIGKILL)
    assert responses(dumper) == []
    assert reported == [Log(LogEvent.CRASH_DUMPER_ENDED, 0, 0, "the crash dumper has exited")]
    with pytest.raises(ChildProcessError):
        os.waitpid(pid, os.WNOHANG)
    assert not dumper.request()
    assert dumper.start(recorder)
    assert dumper.request()
    assert isinstance(responses(dumper)[0], DumpWritten)


def test_bb19_start_failure_is_reported(
    tmp_path: Path, recorder: Blackbox, reported: list[Log]
) -> None:
    dumper = CrashDumper(tmp_path / "absent", report=reported.append)
    assert not dumper.start(recorder)
    assert reported == [Log(LogEvent.CRASH_DUMPER_ENDED, 2, 0, "No such file or directory")]


def test_bb19_start_with_closed_recorder_is_reported(tmp_path: Path, reported: list[Log]) -> None:
    dumper = CrashDumper(tmp_path, report=reported.append)
    assert not dumper.start(Blackbox(3))
    assert reported == [Log(LogEvent.CRASH_DUMPER_ENDED, 0, 0, "the blackbox recorder is not open")]


def test_dumper_ignores_terminal_and_termination_signals(
    dumper: CrashDumper, recorder: Blackbox
) -> None:
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGTSTP):
        os.kill(dumper.pid, number)
    assert dumper.request()
    assert isinstance(responses(dumper)[0], DumpWritten)
    assert os.getsid(dumper.pid) == os.getpgid(dumper.pid) == dumper.pid


def test_dumper_inherits_no_extra_descriptors_or_environment(
    tmp_path: Path, dumper: CrashDumper
) -> None:
    inherited = os.dup(1)
    os.set_inheritable(inherited, True)
    assert dumper.request()
    responses(dumper)  # the response proves that start-up has finished
    held = Path(f"/proc/{dumper.pid}/fd")
    targets = {int(item.name): os.readlink(item) for item in held.iterdir()}
    os.close(inherited)
    assert set(targets) == set(range(7))
    assert {targets[stream] for stream in range(3)} == {"/dev/null"}
    assert targets[3].startswith("/memfd:unisono-blackbox")
    assert targets[4].startswith("socket:")
    assert targets[5] == "anon_inode:[pidfd]"
    assert targets[6] == str(tmp_path)
    assert Path(f"/proc/{dumper.pid}/environ").read_bytes() == b""
    assert os.readlink(f"/proc/{dumper.pid}/cwd") == "/"
    assert Path(f"/proc/{dumper.pid}/comm").read_text() == "unisono-dumper\n"


def test_bb9_forked_child_cannot_control_parent_dumper(tmp_path: Path, dumper: CrashDumper) -> None:
    child = os.fork()
    if child == 0:
        dumper.finish()
        os._exit(0 if dumper.descriptor == -1 and not dumper.request() else 1)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    assert dumper.request()
    assert isinstance(responses(dumper)[0], DumpWritten)


def test_crash_is_detected_despite_surviving_child(
    tmp_path: Path,
) -> None:
    """The child keeps the control socket open, so the dumper cannot rely on EOF."""
    pid_reader, pid_writer = os.pipe()
    wait, go = os.pipe()
    daemon = os.fork()
    if daemon == 0:
        os.close(go)
        recorder, dumper = Blackbox(3, cells=CELLS), CrashDumper(tmp_path)
        assert recorder.open() and dumper.start(recorder)
        recorder.on_log(201, 1, 2)
        copy = os.dup(dumper.descriptor)
        if os.fork() == 0:
            os.read(wait, 1)
            os._exit(copy)
        os.write(pid_writer, b"%d" % dumper.pid)
        os.kill(os.getpid(), signal.SIGKILL)
    try:
        dumper_pid = int(os.read(pid_reader, 32))
        os.waitpid(daemon, 0)
        wait_for_exit(dumper_pid)
        (path,) = tmp_path.glob("*.dump")
        assert [record.b for record in decode_dump(path.read_bytes()).records] == [2]
    finally:
        for descriptor in (pid_reader, pid_writer, wait, go):
            os.close(descriptor)


@pytest.mark.parametrize("seed", fuzzed(range(40)))
def test_bb11_snapshot_has_no_gaps_when_the_writer_overtakes_the_reader(
    recorder: Blackbox, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    """The reader is preempted in mid-cell. With an odd seed, it is also lapped once."""
    rng = random.Random(seed)
    numbers = itertools.count()
    reads = itertools.count()

    def write(records: int) -> None:
        for number in itertools.islice(numbers, records):
            recorder.record(201, 7, number, "text" * 20 if number % 7 == 0 else "")

    def read(ring_bytes: int) -> bytes:
        lapped = next(reads) == 1 and seed % 2
        cuts = [0, *sorted(rng.sample(range(ring_bytes), 20)), ring_bytes]
        ring = b""
        for start, end in itertools.pairwise(cuts):
            ring += os.pread(recorder.descriptor, end - start, start)
            write(CELLS // 20 if lapped else rng.choice((0, 0, 0, 0, 0, 0, 0, 0, 1, 30)))
        return ring

    monkeypatch.setattr(crash_dumper_process, "_read", read)
    write(rng.randrange(CELLS, 3 * CELLS))
    for _ in range(3):
        requested_after = next(numbers)
        recorder.record(201, 7, requested_after)
        snapshot = crash_dumper_process._read_consistent(recorder.ring_bytes)
        dump = decode_dump(encode_dump(snapshot, REQUESTED, 0, 0))
        assert dump.damage.lines() == []
        kept = [record.b for record in dump.records]
        assert kept == list(range(kept[0], kept[-1] + 1))
        assert kept[-1] >= requested_after and len(kept) > CELLS // 3


def test_bb11_most_complete_snapshot_is_kept_if_every_attempt_is_overtaken(
    recorder: Blackbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    reads = itertools.count()

    def read(ring_bytes: int) -> bytes:
        ring = os.pread(recorder.descriptor, ring_bytes, 0)
        attempt, step = divmod(next(reads), 3)
        if step == 1:
            for _ in range(CELLS // 3 if attempt == 1 else CELLS):
                recorder.record(201, 7)
        return ring

    monkeypatch.setattr(crash_dumper_process, "_read", read)
    snapshot = crash_dumper_process._read_consistent(recorder.ring_bytes)
    assert len(decode_dump(encode_dump(snapshot, REQUESTED, 0, 0)).records) > CELLS // 2
