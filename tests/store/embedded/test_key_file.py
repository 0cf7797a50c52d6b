"""Tests of the creation and permissions of an embedded cluster's key file."""

import os
import stat
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from pathlib import Path
from threading import Barrier

import pytest

from tests.support.cases import in_one_test
from unisono._base.errors import ConfigError, UsageError
from unisono._os import trusted_path
from unisono._os.linux import key_file
from unisono._os.linux.key_file import KEY_BYTES, choose_key, ensure_key_file
from unisono._os.trusted_path import UntrustedPath
from unisono.engine.driver.key_files import read_authkey

STARTERS = 8


def test_concurrent_starters_create_one_private_key(tmp_path: Path) -> None:
    path, barrier = tmp_path / "shop.key", Barrier(STARTERS)

    def start(_number: int) -> tuple[bool, bytes]:
        barrier.wait()
        return ensure_key_file(path), path.read_bytes()

    with ThreadPoolExecutor(STARTERS) as pool:
        found = list(pool.map(start, range(STARTERS)))
    assert sum(is_maker for is_maker, _ in found) == 1
    assert len({key for _, key in found}) == 1
    assert len(found[0][1]) == KEY_BYTES
    assert stat.S_IMODE(path.stat().st_mode) & 0o077 == 0
    assert [each.name for each in tmp_path.iterdir()] == ["shop.key"]


def test_unwritable_key_file_raises_config_error(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"cannot create the key file .*absent/key: No such"):
        ensure_key_file(tmp_path / "absent" / "key")
    with pytest.raises(ConfigError, match=r"cannot create the key file .*: File name too long"):
        ensure_key_file(tmp_path / ("x" * 300))


@in_one_test(
    ("mode", "owner", "user", "is_good"),
    [
        (0o400, 1000, 1000, True),
        (0o440, 0, 1000, True),
        (0o440, 0, 0, False),
        (0o440, 1000, 1000, False),
        (0o460, 0, 1000, False),
        (0o444, 0, 1000, False),
    ],
)
def test_group_readable_key_is_accepted_only_if_owned_by_root(
    mode: int, owner: int, user: int, is_good: bool
) -> None:
    found = os.stat_result((stat.S_IFREG | mode, 1, 1, 1, owner, 0, 256, 0, 0, 0))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "geteuid", lambda: user)
        patch.setattr(trusted_path, "is_read_only", lambda _: False)
        with (
            nullcontext()
            if is_good
            else pytest.raises(UntrustedPath, match="accessible to other users")
        ):
            trusted_path._Walk(0, on_behalf=False)._check_secret(Path("shop.key"), found)


def test_mounted_secret_is_accepted_with_fs_group_or_else_explained(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def check(mode: int, group: int) -> None:
        found = os.stat_result((stat.S_IFREG | mode, 1, 1, 1, 0, group, 256, 0, 0, 0))
        trusted_path._Walk(0, on_behalf=False)._check_secret(Path("shop.key"), found)

    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(os, "getgroups", lambda: [2000])
    monkeypatch.setattr(trusted_path, "is_read_only", lambda _: True)
    check(0o440, 2000)
    for mode, group in ((0o440, 3000), (0o644, 2000)):
        with pytest.raises(UntrustedPath, match="defaultMode: 0400"):
            check(mode, group)


def test_hex_key_is_the_same_in_a_file_an_argument_and_the_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    digits = "0123456789abcdef" * 4
    key_file.write_key_file(tmp_path / "key", f"{digits}\n".encode(), replace=False)
    monkeypatch.setenv("UNISONO_KEY", digits.upper())
    assert read_authkey(tmp_path / "key") == choose_key(digits, None) == choose_key(None, None)
    assert choose_key(digits[::-1], None) != choose_key(digits, None)
    assert choose_key(None, tmp_path / "key") == b""
    for weak in (digits[1:], "z" * 64, ""):
        with pytest.raises(UsageError, match="64 hexadecimal digits"):
            choose_key(weak, None)
    with pytest.raises(UsageError, match="not both"):
        choose_key(digits, tmp_path / "key")


def test_base64_key_is_the_same_in_an_argument_and_the_environment(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    text = "base64:" + "AAAA" * 50
    monkeypatch.setenv("UNISONO_KEY", text)
    assert choose_key(text, None) == choose_key(None, None) == bytes(150)
    with pytest.raises(UsageError, match="not valid Base64"):
        choose_key("base64:?", None)
