"""Tests of the checks on the state directory."""

import os
from pathlib import Path

import pytest

from unisono._base.errors import StorageError
from unisono.ais.daemon.storage import check_directory


def test_directory_is_private_and_must_not_become_world_writable(tmp_path: Path) -> None:
    directory = tmp_path / "state"
    check_directory(directory)
    assert directory.stat().st_mode & 0o777 == 0o700
    directory.chmod(0o1777)
    with pytest.raises(StorageError, match="mode 1777"):
        check_directory(directory)


@pytest.mark.root
def test_directory_of_another_user_is_refused(tmp_path: Path) -> None:
    os.chown(tmp_path, 61001, 61001)
    with pytest.raises(StorageError, match="owned by uid 61001"):
        check_directory(tmp_path)
