"""The fallbacks for builds of Python that lack memfd and pidfd support."""

import fcntl
import os
import runpy
import signal
import subprocess
from types import SimpleNamespace

import pytest

from unisono._os.linux import syscalls


@pytest.fixture
def fallback(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """Load the module as it would be on a build without these functions."""
    monkeypatch.delattr(os, "memfd_create", raising=False)
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    monkeypatch.delattr(signal, "pidfd_send_signal", raising=False)
    return SimpleNamespace(**runpy.run_path(syscalls.__file__))


def test_fallback_memfd_can_be_sealed(fallback: SimpleNamespace) -> None:
    descriptor = fallback.memfd_create("test", syscalls.MFD_CLOEXEC | syscalls.MFD_ALLOW_SEALING)
    with open(descriptor, "wb") as file:
        assert not os.get_inheritable(descriptor)
        file.truncate(10)
        fcntl.fcntl(file, syscalls.F_ADD_SEALS, syscalls.F_SEAL_SHRINK | syscalls.F_SEAL_GROW)
        for size in (9, 11):
            with pytest.raises(PermissionError):
                file.truncate(size)


def test_fallback_pidfd_signals_process_until_it_is_reaped(fallback: SimpleNamespace) -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        with open(fallback.pidfd_open(child.pid), "rb") as pidfd:
            fallback.pidfd_send_signal(pidfd.fileno(), signal.SIGTERM)
            assert os.waitid(syscalls.P_PIDFD, pidfd.fileno(), os.WEXITED | os.WNOWAIT)
            assert child.wait() == -signal.SIGTERM
            with pytest.raises(ProcessLookupError):
                fallback.pidfd_send_signal(pidfd.fileno(), signal.SIGTERM)
