"""Tests for `unisono auth keygen` and for reading key files."""

import os
import stat
from base64 import b64encode
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from tests.support.cases import in_one_test
from unisono._base.crypto import derive
from unisono._base.errors import ConfigError
from unisono._os.linux.key_file import read_key_file
from unisono.engine.commands.keygen import run

CONFIG = "totem {\n    version: 2\n    cluster_name: demo\n}\n"


@pytest.fixture
def config(tmp_path: Path) -> Path:
    path = tmp_path / "corosync.conf"
    path.write_text(CONFIG)
    return path


def test_keygen_writes_private_file_and_prints_fingerprint(
    tmp_path: Path, config: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "authkey"
    old = os.umask(0)
    try:
        assert run(["-k", str(path), "-c", str(config), "-l"]) == 0
    finally:
        os.umask(old)
    key = path.read_bytes()
    assert len(key) == 256
    assert stat.S_IMODE(path.stat().st_mode) == 0o400
    assert path.stat().st_nlink == 1
    printed = capsys.readouterr().out
    assert derive(key, "demo").fingerprint in printed
    assert key.hex() not in printed
    assert sorted(entry.name for entry in tmp_path.iterdir()) == ["authkey", "corosync.conf"]


def test_generated_keys_differ(tmp_path: Path) -> None:
    for name in ("a", "b"):
        assert run(["-k", str(tmp_path / name)]) == 0
    assert (tmp_path / "a").read_bytes() != (tmp_path / "b").read_bytes()


def test_existing_key_is_kept_unless_forced(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "authkey"
    path.write_bytes(b"old")
    assert run(["-k", str(path)]) == 2
    assert path.read_bytes() == b"old"
    assert "--force" in capsys.readouterr().err
    assert run(["-k", str(path), "--force", "-s", "128"]) == 0
    assert len(path.read_bytes()) == 128
    assert stat.S_IMODE(path.stat().st_mode) == 0o400


def test_symlink_target_is_never_overwritten(tmp_path: Path) -> None:
    target, path = tmp_path / "target", tmp_path / "authkey"
    target.write_bytes(b"precious")
    path.symlink_to(target)
    assert run(["-k", str(path)]) == 2
    assert run(["-k", str(path), "--force"]) == 0
    assert target.read_bytes() == b"precious"
    assert not path.is_symlink()


@in_one_test("size", ["127", "4097", "-1", "many", ""])
def test_invalid_size_is_rejected_with_allowed_range(
    tmp_path: Path, size: str, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "authkey"
    with pytest.raises(SystemExit) as exit_info:
        run(["-k", str(path), f"--size={size}"])
    assert exit_info.value.code == 1
    assert "128 to 4096" in capsys.readouterr().err
    assert not path.exists()


def test_short_random_file_produces_no_key(tmp_path: Path) -> None:
    source, path = tmp_path / "source", tmp_path / "authkey"
    source.write_bytes(bytes(100))
    assert run(["-k", str(path), "-r", str(source), "-s", "128"]) == 1
    assert run(["-k", str(path), "-r", str(tmp_path / "absent")]) == 1
    assert not path.exists()
    source.write_bytes(bytes(range(200)))
    assert run(["-k", str(path), "-r", str(source), "-s", "128"]) == 0
    assert path.read_bytes() == bytes(range(128))


def test_missing_parent_directory_is_created(tmp_path: Path) -> None:
    path = tmp_path / "corosync" / "authkey"
    assert run(["-k", str(path)]) == 0
    assert path.parent.stat().st_mode & 0o777 == 0o755


def test_missing_ancestor_directory_suggests_mkdir(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = tmp_path / "absent" / "below"
    assert run(["-k", str(directory / "authkey")]) == 2
    assert f"run `mkdir -p {directory}` as root" in capsys.readouterr().err


def test_fingerprint_requires_cluster_name(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    absent = str(tmp_path / "absent.conf")
    assert run(["-k", str(tmp_path / "a"), "-c", absent]) == 0
    assert "--cluster NAME" in capsys.readouterr().out
    assert run(["-k", str(tmp_path / "b"), "-c", absent, "--cluster", "demo"]) == 0
    fingerprint = derive((tmp_path / "b").read_bytes(), "demo").fingerprint
    assert fingerprint in capsys.readouterr().out


@pytest.mark.parametrize("mode", [0o440, 0o404, 0o420, 0o777])
def test_key_file_with_open_permissions_is_rejected(tmp_path: Path, mode: int) -> None:
    path = tmp_path / "authkey"
    path.write_bytes(bytes(128))
    path.chmod(mode)
    with pytest.raises(ConfigError, match=f"chmod 0400 {path}"):
        read_key_file(path, 4096)


def test_oversized_key_file_is_read_one_byte_past_limit(tmp_path: Path) -> None:
    path = tmp_path / "authkey"
    path.write_bytes(bytes(5000))
    path.chmod(0o400)
    assert len(read_key_file(path, 4096)) == 4097


@pytest.mark.parametrize("kind", ["directory", "pipe", "absent"])
def test_non_regular_key_file_is_rejected_without_blocking(tmp_path: Path, kind: str) -> None:
    path = tmp_path / "authkey"
    if kind == "directory":
        path.mkdir()
    elif kind == "pipe":
        os.mkfifo(path, 0o400)
    with pytest.raises(ConfigError, match="key file"):
        read_key_file(path, 4096)


@pytest.mark.root
def test_key_file_of_another_user_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "authkey"
    path.write_bytes(bytes(128))
    path.chmod(0o400)
    os.chown(path, 12345, 0)
    with pytest.raises(ConfigError, match="chown"):
        read_key_file(path, 4096)


# -- node keys -------------------------------------------------------------------------------------


def public_line(key: bytes) -> str:
    public = X25519PrivateKey.from_private_bytes(key).public_key().public_bytes_raw()
    return f"    ust_pubkey: {b64encode(public).decode()}\n"


def test_node_keygen_stores_private_key_and_prints_public_key(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "private"
    assert run(["--node", "-k", str(path)]) == 0
    key = path.read_bytes()
    assert len(key) == 32
    assert stat.S_IMODE(path.stat().st_mode) == 0o400
    printed = capsys.readouterr().out
    assert public_line(key) in printed
    assert b64encode(key).decode() not in printed
    assert key.hex() not in printed


def test_node_key_uses_configured_path(tmp_path: Path) -> None:
    config, path = tmp_path / "corosync.conf", tmp_path / "mine"
    config.write_text(f"totem {{\nversion: 2\nust_private_key_file: {path}\n}}\n")
    assert run(["--node", "-c", str(config)]) == 0
    assert len(path.read_bytes()) == 32


def test_existing_node_key_is_kept_and_its_public_key_printed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "private"
    path.write_bytes(b"k" * 32)
    path.chmod(0o400)
    assert run(["--node", "-k", str(path)]) == 2
    assert path.read_bytes() == b"k" * 32
    reported = capsys.readouterr()
    assert reported.out == public_line(b"k" * 32)
    assert "--force" in reported.err
    assert run(["--node", "-k", str(path), "--force"]) == 0
    assert path.read_bytes() != b"k" * 32


@pytest.mark.parametrize(
    ("content", "mode"), [(b"x" * 200, 0o400), (b"x" * 31, 0o400), (b"x" * 32, 0o440)]
)
def test_invalid_existing_node_key_prints_nothing(
    tmp_path: Path, content: bytes, mode: int, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "authkey"
    path.write_bytes(content)
    path.chmod(mode)
    assert run(["--node", "-k", str(path)]) == 2
    assert capsys.readouterr().out == ""


def test_node_keygen_rejects_size_option(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as exit_info:
        run(["--node", "-s", "256", "-k", str(tmp_path / "private")])
    assert exit_info.value.code == 1
    assert "32 bytes" in capsys.readouterr().err


def test_short_random_file_produces_no_node_key(tmp_path: Path) -> None:
    source, path = tmp_path / "source", tmp_path / "private"
    source.write_bytes(bytes(31))
    assert run(["--node", "-k", str(path), "-r", str(source)]) == 1
    assert not path.exists()


def test_key_elsewhere_is_not_taken_for_the_daemons(
    config: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("unisono.engine.commands.keygen.configuration_file", lambda _: config)
    for name, is_named in ("authkey", True), ("home/shop.key", False):
        assert run(["-k", str(config.parent / name)]) == 0
        assert ("'demo'" in capsys.readouterr().out) == is_named
