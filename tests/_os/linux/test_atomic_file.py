"""Tests of atomic file replacement."""

import errno
import os
import stat
from pathlib import Path
from unittest.mock import Mock

import pytest

from unisono._os.linux.files import write_atomically


@pytest.mark.parametrize(("mode", "expected"), [(0o644, 0o644), (None, 0o640)])
def test_umask_applies_only_without_explicit_mode(
    tmp_path: Path, mode: int | None, expected: int
) -> None:
    previous = os.umask(0o027)
    try:
        write_atomically(tmp_path / "file", b"data", mode=mode)
    finally:
        os.umask(previous)
    assert stat.S_IMODE((tmp_path / "file").stat().st_mode) == expected


def test_symlinks_are_replaced_not_followed(tmp_path: Path) -> None:
    victim, path = tmp_path / "victim", tmp_path / "file"
    victim.write_bytes(b"untouched")
    path.symlink_to(victim)
    (tmp_path / ".file.new").symlink_to(victim)
    write_atomically(path, b"new", mode=0o600, single_writer=True)
    assert (victim.read_bytes(), path.read_bytes()) == (b"untouched", b"new")
    assert sorted(tmp_path.iterdir()) == [path, victim]


def test_failure_keeps_old_content_and_leaves_no_temporary_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "file"
    write_atomically(path, b"old", mode=0o600, replace=False)
    with pytest.raises(FileExistsError):
        write_atomically(path, b"new", mode=0o600, replace=False)
    monkeypatch.setattr(os, "fsync", Mock(side_effect=OSError(errno.ENOSPC, "disk full")))
    with pytest.raises(OSError, match="disk full"):
        write_atomically(path, b"new", mode=0o600)
    assert (list(tmp_path.iterdir()), path.read_bytes()) == ([path], b"old")
