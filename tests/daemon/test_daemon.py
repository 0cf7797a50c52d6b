"""End-to-end tests of `Daemon` with a minimal daemon program."""

import os
import select
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from unisono._os.linux.syscalls import pidfd_open, pidfd_send_signal

SECONDS_MAX = 60
DAEMON = """
import asyncio, sys
from unisono._base.config.log_settings import LoggingSettings
from unisono._daemon.daemon import Daemon

async def serve(running):
    stopped, ready = (asyncio.get_running_loop().create_future() for _ in range(2))
    with running.handle_signals(lambda reason, **_: stopped.set_result(0), running.log.reopen):
        running.started(ready)
        ready.set_result("up")
        return await stopped

def start(daemon):
    daemon.detach(sys.argv[1])
    return daemon.serve(serve, LoggingSettings(to_syslog=False))

sys.exit(Daemon("tiny", sys.argv[1], foreground="-f" in sys.argv).run(start))
"""


@pytest.fixture
def command(tmp_path: Path) -> list[str]:
    """Return the command that starts the daemon in the instance directory `instance`."""
    program = tmp_path / "tiny.py"
    program.write_text(DAEMON)
    return [sys.executable, str(program), str(tmp_path / "instance")]


@pytest.mark.long
def test_daemon_detaches_locks_pid_file_and_cleans_up(command: list[str], tmp_path: Path) -> None:
    starter = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS_MAX)
    assert (starter.returncode, starter.stderr) == (0, "")
    pid_file = tmp_path / "instance" / "tiny.pid"
    pid = int(pid_file.read_text())
    watch = pidfd_open(pid)
    try:
        assert os.readlink(f"/proc/{pid}/cwd") == str(pid_file.parent)
        second = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS_MAX)
        assert second.returncode == 18
        assert second.stderr.startswith("tiny: ") and f"(pid {pid})" in second.stderr
        for number in (signal.SIGHUP, signal.SIGUSR1, signal.SIGTERM):
            pidfd_send_signal(watch, number)
        assert select.select([watch], [], [], SECONDS_MAX)[0]
    finally:
        os.close(watch)
    assert not pid_file.exists()


@pytest.mark.long
def test_uncaught_exception_is_logged_and_exits_with_15(command: list[str], tmp_path: Path) -> None:
    fault = "asyncio.get_running_loop().call_soon(lambda: 1 / 0)"
    program = Path(command[1])
    text = program.read_text().replace('ready.set_result("up")', fault)
    text = text.replace("lambda reason, **_: stopped.set_result(0)", "stop")
    program.write_text(text.replace("    with", "    def stop(reason, status=0, clean=True):\n"
                                    "        stopped.set_result(status)\n    with"))  # fmt: skip
    result = subprocess.run([*command, "-f"], capture_output=True, text=True, timeout=SECONDS_MAX)
    assert result.returncode == 15
    assert "ZeroDivisionError: division by zero" in result.stderr


def test_state_directory_may_be_created_concurrently(command: list[str]) -> None:
    """Each `mkdir` finds that another process has just created the directory."""
    start = """
    mkdir = os.mkdir
    os.mkdir = lambda path, mode: [mkdir(path, mode) for _ in range(2)]
    daemon.detach(sys.argv[1] + "-state")
    return 0
"""
    program = DAEMON.replace("\n    daemon.detach(sys.argv[1])\n", start)
    Path(command[1]).write_text("import os" + program)
    result = subprocess.run([*command, "-f"], capture_output=True, text=True, timeout=SECONDS_MAX)
    assert (result.returncode, result.stderr) == (0, "")
    assert Path(command[2] + "-state").is_dir()
