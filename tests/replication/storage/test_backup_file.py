"""Reading a damaged backup."""

import struct
from pathlib import Path

import pytest

from unisono import StorageError
from unisono.replication.storage.backup_file import MAGIC, read_backup
from unisono.replication.storage.records import FORMAT_VERSION


def test_damaged_length_is_refused_before_anything_is_read(tmp_path: Path) -> None:
    start = MAGIC + struct.pack("<IBQ", FORMAT_VERSION, 1, 1 << 40)
    path = tmp_path / "backup"
    path.write_bytes(start + bytes(1000))
    with path.open("rb") as file:
        with pytest.raises(StorageError, match="damaged"):
            read_backup(file, path, lambda *_: None)
        assert file.tell() == len(start)
