"""Tests for loading the daemon's configuration file and keys."""

from pathlib import Path

import pytest

from unisono._base.errors import ConfigError
from unisono.ais.daemon.main import read_configuration

KEYS = {"key": b"a" * 128, "key.next": b"b" * 128, "key.previous": b"c" * 128}


def write(directory: Path, *names: str) -> Path:
    for name in names:
        (directory / name).write_bytes(KEYS[name])
        (directory / name).chmod(0o400)
    file = directory / "conf"
    file.write_text("ais {\n key_file: key\n}")
    return file


def test_rotation_keys_are_loaded_after_current_key(
    tmp_path: Path,
) -> None:
    file = write(tmp_path, "key")
    assert read_configuration(file, tmp_path).secrets == (KEYS["key"],)
    write(tmp_path, "key.previous", "key.next")
    assert read_configuration(file, tmp_path).secrets == tuple(KEYS.values())


def test_world_readable_key_is_rejected(tmp_path: Path) -> None:
    file = write(tmp_path, "key", "key.next")
    (tmp_path / "key.next").chmod(0o444)
    with pytest.raises(ConfigError, match=r"key\.next"):
        read_configuration(file, tmp_path)


def test_missing_key_error_suggests_keygen(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="unisono auth keygen -k"):
        read_configuration(write(tmp_path), tmp_path)
