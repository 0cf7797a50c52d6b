"""Tests of the PID in log lines (BB16) and of pid file locking and removal (BB18)."""

import os
import re

import pytest

from tests.system.life.daemons import DaemonSetup
from tests.system.life.sandbox import run_in_sandbox

pytestmark = pytest.mark.root
LINE_PID = re.compile(r"^\w{3} +\d+ [\d:.]+ \[(\d+)\] ", re.MULTILINE)


def log_pids() -> list[object]:
    """For each start mode, return the logged PIDs, the pid file's content and the actual PID."""
    results: list[object] = []
    for name in ("start", "start_foreground"):
        setup = DaemonSetup(f"/run/{name}")
        daemon = getattr(setup, name)()
        written = setup.pid_file.read_text()
        daemon.stop()
        logged = sorted(set(LINE_PID.findall(setup.log.read_text())))
        results.append([logged, written, daemon.pid])
    return results


def test_bb16_log_shows_daemon_pid_in_foreground_and_background() -> None:
    for logged, written, pid in run_in_sandbox(log_pids):
        assert logged == [str(pid)]
        assert written == f"{pid}\n"


def start_with_stale_pid_files() -> list[object]:
    """Start the daemon over unlocked pid files that name a live process or are invalid."""
    statuses = []
    for stale in ("1\n", f"{os.getpid()}\n", "999999999999\n", "no number"):
        setup = DaemonSetup("/run/one")
        setup.instance.mkdir(mode=0o755, exist_ok=True)
        setup.pid_file.write_text(stale)
        daemon = setup.start()
        statuses.append([setup.pid_file.read_text() == f"{daemon.pid}\n", daemon.stop()])
        statuses.append(setup.pid_file.exists())
    return statuses


def test_bb18_stale_pid_file_does_not_prevent_start() -> None:
    assert run_in_sandbox(start_with_stale_pid_files) == [[True, 0], False] * 4


def exercise_exit_paths() -> dict[str, list[object]]:
    """For each handled exit path, return the status and whether the pid file remains."""
    results: dict[str, list[object]] = {}
    setup = DaemonSetup("/run/one")

    def record(name: str, status: int) -> None:
        results[name] = [status, setup.pid_file.exists()]

    for number in (2, 3, 15):
        record(f"signal {number}", setup.start().stop(number))
    daemon = setup.start()
    second = setup.probe()
    results["second"] = [second.status, setup.pid_file.read_text() == f"{daemon.pid}\n"]
    setup.pid_file.unlink()
    third = DaemonSetup("/run/two", port=26_501)
    os.rmdir(third.instance) if third.instance.exists() else None
    third.instance.symlink_to(setup.instance)
    record("no directory of its own", third.probe().status)
    again = setup.probe()
    record("address taken", again.status)
    assert daemon.is_alive
    daemon.stop()
    (setup.instance / "ringid_1").unlink()
    (setup.instance / "ringid_1").mkdir()
    record("no ring sequence", setup.probe().status)
    return results


def test_bb18_pid_file_is_removed_on_every_handled_exit() -> None:
    assert run_in_sandbox(exercise_exit_paths) == {
        "signal 2": [0, False],
        "signal 3": [0, False],
        "signal 15": [0, False],
        "second": [18, True],
        "no directory of its own": [16, False],
        "address taken": [75, False],
        "no ring sequence": [21, False],
    }


def replace_pid_file() -> list[object]:
    """Replace a running daemon's pid file with another file, then stop the daemon."""
    setup = DaemonSetup("/run/one")
    daemon = setup.start()
    setup.pid_file.unlink()
    setup.pid_file.write_text("4711\n")
    return [daemon.stop(), setup.pid_file.read_text()]


def test_bb18_replaced_pid_file_is_not_removed() -> None:
    assert run_in_sandbox(replace_pid_file) == [0, "4711\n"]


def start_with_special_pid_file(kind: str) -> list[object]:
    setup = DaemonSetup("/run/one")
    setup.instance.mkdir(mode=0o755)
    if kind == "pipe":
        os.mkfifo(setup.pid_file)
    else:
        setup.pid_file.mkdir()
    outcome = setup.probe()
    return [outcome.status, outcome.output]


@pytest.mark.parametrize(
    ("kind", "text"), [("pipe", "not a regular file"), ("directory", "Is a directory")]
)
def test_bb18_start_fails_if_pid_file_is_not_a_regular_file(kind: str, text: str) -> None:
    status, output = run_in_sandbox(start_with_special_pid_file, kind)
    assert status == 17
    assert output == f"unisonod: cannot write /run/one/instance/unisonod.pid: {text}\n"
