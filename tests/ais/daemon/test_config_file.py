"""The daemon's configuration file, and the keys beside it."""

from pathlib import Path

import pytest

from unisono._base.errors import ConfigError
from unisono.ais._daemon.config_file import read_configuration

KEYS = {"key": b"a" * 128, "key.next": b"b" * 128, "key.previous": b"c" * 128}


def write(directory: Path, *names: str) -> Path:
    for name in names:
        (directory / name).write_bytes(KEYS[name])
        (directory / name).chmod(0o400)
    file = directory / "conf"
    file.write_text("ais {\n key_file: key\n}")
    return file


def test_keys_when_one_is_replaced_then_all_are_read_and_the_own_one_comes_first(
    tmp_path: Path,
) -> None:
    file = write(tmp_path, "key")
    assert read_configuration(file, tmp_path).secrets == (KEYS["key"],)
    write(tmp_path, "key.previous", "key.next")
    assert read_configuration(file, tmp_path).secrets == tuple(KEYS.values())


def test_key_when_others_can_read_it_then_refused_with_the_file(tmp_path: Path) -> None:
    file = write(tmp_path, "key", "key.next")
    (tmp_path / "key.next").chmod(0o444)
    with pytest.raises(ConfigError, match=r"key\.next"):
        read_configuration(file, tmp_path)


def test_key_when_missing_then_the_error_says_how_to_make_one(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="unisono keygen -k"):
        read_configuration(write(tmp_path), tmp_path)
