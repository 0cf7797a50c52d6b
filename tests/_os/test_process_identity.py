"""Tests for process identity and for reaping child processes."""

import os
import select
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from unisono._os.linux.syscalls import pidfd_open, pidfd_send_signal
from unisono._os.process_identity import BOOT_ID_BYTES, boot_id, start_ticks
from unisono.blackbox.crash_dumper import reap_child


def test_boot_id_is_stable_and_nonzero() -> None:
    assert len(boot_id()) == BOOT_ID_BYTES
    assert boot_id() == boot_id() != bytes(BOOT_ID_BYTES)


@pytest.mark.parametrize("name", [b") 1 (2 3", b"\xff"])
def test_start_time_handles_any_command_name(name: bytes, tmp_path: Path) -> None:
    program = tmp_path / os.fsdecode(name)
    shutil.copy("/bin/sleep", program)
    with subprocess.Popen([program, "60"]) as process:
        ticks = start_ticks(process.pid)
        process.kill()
    assert ticks >= start_ticks(os.getpid()) > 0


def test_start_time_of_missing_process_is_zero() -> None:
    assert start_ticks(2**22 + 1) == 0


def test_start_time_of_zombie_is_zero() -> None:
    """`unisono blackbox` must not report a zombie as a running daemon."""
    child = os.fork()
    if child == 0:
        os._exit(0)
    os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
    assert start_ticks(child) == 0
    os.waitpid(child, 0)


@pytest.mark.parametrize("stays", [True, False])
def test_reap_child_leaves_no_zombie(stays: bool) -> None:
    child = os.fork()
    if child == 0:
        while stays:
            signal.pause()
        os._exit(0)
    reap_child(child, 0.05)
    with pytest.raises(ChildProcessError):
        os.waitpid(child, os.WNOHANG)
    reap_child(child, 0.05)


def test_reap_child_ignores_unrelated_process() -> None:
    """The unrelated process is a grandchild, so killing it by mistake would be harmless."""
    script = "sleep 60 >/dev/null 2>&1 & echo $!"
    result = subprocess.run(["sh", "-c", script], capture_output=True, check=True, text=True)
    grandchild = int(result.stdout)
    pidfd = pidfd_open(grandchild)
    reap_child(grandchild, 0.0)
    ended = select.select([pidfd], [], [], 0.2)[0]
    pidfd_send_signal(pidfd, signal.SIGKILL)
    os.close(pidfd)
    assert not ended
