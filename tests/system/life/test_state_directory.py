"""Tests of ring sequence persistence with a missing, full or read-only state directory."""

import os
import resource
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from tests.system.life.daemons import DaemonSetup, forked
from tests.system.life.sandbox import READ_ONLY, REMOUNT, mount, run_in_sandbox, unmount
from unisono._base.ids import NodeId
from unisono.engine.daemon.state_files import RING_SEQ_LAYOUT, RingIdFile, RingIdFileError

pytestmark = pytest.mark.root
STATE = Path("/run/state")
SIZE = "size=16k,mode=755"
TWO_MEMBERS = "Members[2]: 1 2"


def _fill(directory: Path) -> Path:
    """Fill the directory's file system and return the filler file."""
    filler = directory / "filler"
    with filler.open("wb", buffering=0) as file, suppress(OSError):
        while True:
            file.write(bytes(4096))
    return filler


def _inject_fault(directory: Path, fault: str) -> None:
    match fault:
        case "missing":
            return
        case "full":
            directory.mkdir()
            mount("tmpfs", str(directory), SIZE)
            _fill(directory)
        case "read-only":
            directory.mkdir()
            mount("tmpfs", str(directory), SIZE, flags=READ_ONLY)
        case "a file":
            directory.write_text("")


def start_with_fault(fault: str, *, is_default: bool) -> list[list[object]]:
    """Start the daemon in both modes and return each exit status and last line of output."""
    if is_default:
        _inject_fault(STATE, fault)
        directory = STATE / "below" if fault == "missing" else STATE
        setup = DaemonSetup("/run/one", extra=f"system {{\n    state_dir: {directory}\n}}\n")
        variants = [["-c", str(setup.config), "--node-id", "1", *extra] for extra in ([], ["-f"])]
    else:
        setup = DaemonSetup("/run/one")
        setup.instance = STATE if fault != "missing" else STATE / "below"
        _inject_fault(STATE, fault)
        variants = [setup.options(), setup.options("-f")]
    outcome = [forked(method) for method in variants]
    return [[item.status, item.output.splitlines()[-1]] for item in outcome]


def start_with_bad_state_dir(fault: str) -> list[list[object]]:
    return start_with_fault(fault, is_default=True)


def start_with_bad_instance_dir(fault: str) -> list[list[object]]:
    return start_with_fault(fault, is_default=False)


REMEDY_SPACE = "No space left on device; free up space on its file system"
REMEDY_WRITABLE = "Read-only file system; make its file system writable"


@pytest.mark.parametrize(
    ("fault", "status", "text"),
    [
        ("missing", 16, "run `mkdir -p /run/state/below` as root, or set system.state_dir"),
        ("a file", 16, "state directory /run/state cannot be created (File exists)"),
        ("full", 21, f"cannot store the ring sequence in /run/state/ringid_1: {REMEDY_SPACE}"),
        ("read-only", 21, f"ring sequence in /run/state/ringid_1: {REMEDY_WRITABLE}"),
    ],
)
def test_unusable_state_directory_error_suggests_a_remedy(
    fault: str, status: int, text: str
) -> None:
    for actual_status, line in run_in_sandbox(start_with_bad_state_dir, fault):
        assert actual_status == status
        assert text in line


@pytest.mark.parametrize(
    ("fault", "status", "text"),
    [
        ("missing", 16, "/run/state/below: No such file or directory; create its directory"),
        ("a file", 16, "/run/state: /run/state is not a directory"),
        ("full", 17, f"cannot write /run/state/unisonod.pid: {REMEDY_SPACE}"),
        ("read-only", 17, f"cannot write /run/state/unisonod.pid: {REMEDY_WRITABLE}"),
    ],
)
def test_unusable_instance_directory_error_suggests_a_remedy(
    fault: str, status: int, text: str
) -> None:
    for actual_status, line in run_in_sandbox(start_with_bad_instance_dir, fault):
        assert actual_status == status
        assert text in line


# -- Failures while the daemon is running. ---------------------------------------------------------


def _stored(setup: DaemonSetup) -> int:
    return int.from_bytes((setup.instance / "ringid_1").read_bytes(), sys.byteorder)


def _logged_sequences(setup: DaemonSetup) -> list[int]:
    """Return the ring sequence numbers that appear in the log."""
    results = []
    for line in setup.log.read_text().splitlines():
        if "A new membership (" in line:
            results.append(int(line.partition("(")[2].partition(")")[0].split(".")[1], 16))
    return results


def fail_while_running(fault: str) -> dict[str, Any]:
    """Make node 1's directory unusable, then form a ring beyond its reservation."""
    first, second = (DaemonSetup(f"/run/n{n}", node=n, nodes=2) for n in (1, 2))
    first.instance.mkdir(mode=0o755)
    mount("tmpfs", str(first.instance), SIZE)
    daemon = first.start()
    match fault:
        case "full":
            filler = _fill(first.instance)
        case "read-only":
            # A mount with open files cannot become read-only, but a bind mount on top of it can.
            mount("", str(first.instance), source=str(first.instance))
            mount("", str(first.instance), flags=READ_ONLY | REMOUNT)
        case "gone":
            unmount(str(first.instance), lazily=True)
            first.instance.rmdir()
    second.instance.mkdir(mode=0o755, exist_ok=True)
    (second.instance / "ringid_2").write_bytes(RING_SEQ_LAYOUT.pack(1 << 20))
    other = second.start()
    first.await_line(TWO_MEMBERS, pid=daemon.pid)
    if fault != "full":
        first.await_line("cannot store the ring sequence")
    match fault:
        case "full":
            while _stored(first) < 1 << 20:
                time.sleep(0.01)
            filler.unlink()
        case "read-only":
            unmount(str(first.instance))
            first.await_line("Ring sequence stored in")
        case "gone":
            return {"log": first.log.read_text(), "statuses": [daemon.stop(), other.stop()]}
    log, used, kept = first.log.read_text(), _logged_sequences(first), _stored(first)
    daemon.send(signal.SIGKILL)
    daemon.wait()
    again = first.start()
    first.await_line(TWO_MEMBERS)
    return {
        "log": log, "kept": kept, "used": used, "again": _logged_sequences(first),
        "left": sorted(os.listdir(first.instance)), "statuses": [again.stop(), other.stop()],
    }  # fmt: skip


@pytest.mark.parametrize("fault", ["full", "read-only"])
def test_write_failure_at_run_time_loses_no_ring_sequence(
    fault: str,
) -> None:
    results = run_in_sandbox(fail_while_running, fault)
    errors = results["log"].count("cannot store the ring sequence")
    assert errors == (1 if fault == "read-only" else 0)
    assert max(results["used"]) < results["kept"]
    assert min(results["again"]) > max(results["used"])
    assert results["statuses"] == [0, 0]
    assert [name for name in results["left"] if name.startswith(".")] == []


def test_daemon_logs_and_survives_removal_of_state_directory() -> None:
    results = run_in_sandbox(fail_while_running, "gone")
    assert results["log"].count("cannot store the ring sequence") == 1
    assert results["statuses"] == [0, 0]


# -- Tests of RingIdFile. --------------------------------------------------------------------------


def store_on_full_disk() -> list[object]:
    """Store sequence numbers on a full file system, before and after the file exists."""
    STATE.mkdir()
    mount("tmpfs", str(STATE), SIZE)
    store = RingIdFile(str(STATE), NodeId(1))
    filler = _fill(STATE)
    try:
        store.store(40)
    except RingIdFileError as error:
        text = str(error)
    before = [text, store.load(), sorted(os.listdir(STATE))]
    filler.unlink()
    store.store(40)
    _fill(STATE)
    store.store(44)
    return [*before, store.load()]


def test_only_first_ring_sequence_write_needs_free_space() -> None:
    text, kept, names, stored = run_in_sandbox(store_on_full_disk)
    assert "No space left on device; free up space" in text
    assert (kept, names, stored) == (0, ["filler"], 44)


def store_with_size_limit() -> list[object]:
    """Store a sequence number with the file size limited to three bytes."""
    STATE.mkdir()
    store = RingIdFile(str(STATE), NodeId(1))
    resource.setrlimit(resource.RLIMIT_FSIZE, (3, 3))
    try:
        store.store(44)
    except RingIdFileError as error:
        return [str(error), store.load(), os.listdir(STATE)]
    return []


def test_partial_write_does_not_create_ring_id_file() -> None:
    text, kept, names = run_in_sandbox(store_with_size_limit)
    assert "cannot store the ring sequence" in text
    assert (kept, names) == (0, [])


CREATE_CALLS = ("open", "pwrite", "fsync", "close", "replace")
OVERWRITE_CALLS = ("open", "pwrite", "fsync", "close")
CRASH_STATUS = 77


def _store_until(directory: Path, call: str, number: int, *, half: bool) -> None:
    """Store 44, but exit before or midway through the `number`th use of the system call `call`."""
    original = getattr(os, call)
    left = number

    def crashing_call(*args: Any, **kwargs: Any) -> Any:
        nonlocal left
        left -= 1
        if left:
            return original(*args, **kwargs)
        if half and call == "pwrite" and not (directory / "ringid_1").exists():
            original(args[0], args[1][:3], args[2])
        elif half:  # An eight-byte overwrite is within one sector, so it is atomic.
            with suppress(OSError):
                original(*args, **kwargs)
        os._exit(CRASH_STATUS)

    setattr(os, call, crashing_call)
    try:
        RingIdFile(str(directory), NodeId(1)).store(44)
    finally:
        os._exit(0)


@pytest.mark.parametrize("half", [False, True])
@pytest.mark.parametrize(
    ("call", "number", "stored"),
    [
        *((call, number, 0) for call in CREATE_CALLS for number in (1, 2)),
        *((call, 1, 40) for call in OVERWRITE_CALLS),
    ],
)
def test_ring_sequence_write_is_atomic_across_crashes(
    tmp_path: Path, call: str, number: int, stored: int, half: bool
) -> None:
    store = RingIdFile(str(tmp_path), NodeId(1))
    if stored:
        store.store(stored)
    child = os.fork()
    if child == 0:
        _store_until(tmp_path, call, number, half=half)
    status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if number == 1:
        assert status == CRASH_STATUS, "the crash was not injected"
    assert store.load() in (stored, 44)
    assert not store.is_corrupt
    store.store(48)
    assert store.load() == 48
    assert os.listdir(tmp_path) == ["ringid_1"]
    store.close()


def test_maximum_ring_sequence_is_treated_as_corrupt(tmp_path: Path) -> None:
    store = RingIdFile(str(tmp_path), NodeId(1))
    store.path.write_bytes(RING_SEQ_LAYOUT.pack(2**64 - 1))
    assert (store.load(), store.is_corrupt) == (0, True)


def kill_repeatedly() -> list[int]:
    """Kill and restart a daemon repeatedly, and return the ring sequence numbers that it used."""
    setup = DaemonSetup("/run/one")
    used: list[int] = []
    for _ in range(8):
        daemon = setup.start()
        used += _logged_sequences(setup)
        daemon.send(signal.SIGKILL)
        daemon.wait()
    return used


def test_ring_sequence_increases_across_kills() -> None:
    used = run_in_sandbox(kill_repeatedly)
    assert len(used) >= 8
    assert used == sorted(set(used))
