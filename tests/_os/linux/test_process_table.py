"""Tests of the proof that a process has exited."""

import errno
import os
import subprocess

import pytest

from unisono._os.lease_host import LeaseHost, ProcessIdentity
from unisono._os.linux import syscalls
from unisono._os.linux.process_table import ProcessTable
from unisono._os.process_identity import start_ticks


def test_process_has_exited_as_a_zombie_and_once_reaped() -> None:
    host = ProcessTable()
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        process = ProcessIdentity(LeaseHost().identify().scope, child.pid, start_ticks(child.pid))
        assert (host.is_running(process), host.has_exited(child.pid)) == (True, False)
        assert not host.is_running(process._replace(start_ticks=process.start_ticks + 1))
        child.kill()
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        assert (host.is_running(process), host.has_exited(child.pid)) == (False, True)
    assert host.has_exited(child.pid)


def test_failed_check_is_not_proof_of_exit(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_pid: int) -> int:
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(syscalls, "pidfd_open", fail)
    assert not ProcessTable().has_exited(os.getpid())
