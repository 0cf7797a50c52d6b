"""Tests of the record that other hosts serve the same agents."""

from pathlib import Path

import pytest

from unisono._base.errors import StorageError
from unisono._fencing.daemon.neighbours import FILE_NAME, Neighbours


def test_unreadable_record_is_not_taken_for_a_single_host(tmp_path: Path) -> None:
    """A host that believes it is alone may report another host's VM as off."""
    assert not Neighbours(tmp_path, pytest.fail).exist
    (tmp_path / FILE_NAME).symlink_to(FILE_NAME)
    with pytest.raises(StorageError, match=f"cannot read .*{FILE_NAME}"):
        Neighbours(tmp_path, pytest.fail)
