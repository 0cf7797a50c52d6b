"""Tests of the libvirt driver's checks that need no libvirt. `tests/interop` has the rest."""

import errno
import os
from pathlib import Path

import pytest

from tests.support.descriptors import descriptors_left
from unisono._fencing.daemon.hypervisors.domain_set import DomainSet
from unisono._fencing.daemon.hypervisors.libvirt_domains import _has_process

UUID = "6f1d0e0c-3a55-4d0b-9b0e-0d6a4c1f2b77"


def test_unreadable_pid_file_does_not_show_that_qemu_has_exited(tmp_path: Path) -> None:
    pid_file = tmp_path / "web.pid"
    assert not _has_process(pid_file, UUID)
    pid_file.write_text(str(os.getpid()))
    with pytest.raises(OSError, match=os.strerror(errno.EMFILE)), descriptors_left(0):
        _has_process(pid_file, UUID)


def test_saved_domain_with_an_unreadable_name_is_remembered(tmp_path: Path) -> None:
    DomainSet(tmp_path).add("other", "web")
    (tmp_path / UUID).mkdir()
    assert DomainSet(tmp_path).names == {"other": "web", UUID: UUID}
