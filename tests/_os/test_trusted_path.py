"""Tests of the check on the owners and modes along a path."""

import asyncio
import os
import struct
from pathlib import Path

import pytest

from unisono._base.errors import ConfigError, StorageError
from unisono._daemon.host import warn_of_untrusted
from unisono._os import trusted_path
from unisono._os.linux.endpoint_server import check_instance_directory
from unisono._os.linux.key_file import read_key_file
from unisono._os.linux.listen_socket import Listener, ListenError
from unisono._os.trusted_path import (
    Role,
    UntrustedPath,
    check_path,
    explain_distrust,
    find_own_directory,
)
from unisono._os.trusted_server import is_trusted_server
from unisono.ais.daemon.storage import check_directory
from unisono.replication.takeover.sources import Command, WatchedHost
from unisono.store.wire.tls import load_credentials

STRANGER = 61_001


@pytest.fixture
def file(tmp_path: Path) -> Path:
    (tmp_path / "a").mkdir(0o755)
    (tmp_path / "a" / "b").mkdir(0o755)
    (path := tmp_path / "a" / "b" / "file").touch(0o500)
    return path


def test_every_kind_of_path_is_checked_with_its_parents(file: Path, tmp_path: Path) -> None:
    (tmp_path / "a").chmod(0o777)
    for use in (
        lambda: read_key_file(file, 1),
        lambda: load_credentials(file),
        lambda: Listener(f"unix:{file}.sock"),
        lambda: asyncio.run(Command(str(file)).read(WatchedHost(1))),
    ):
        with pytest.raises((ConfigError, ListenError, OSError), match=f"chmod go-w {tmp_path}/a$"):
            use()
    assert warn_of_untrusted(file)


def test_links_are_checked_at_both_ends(file: Path, tmp_path: Path) -> None:
    (tmp_path / "links").mkdir(0o755)
    (link := tmp_path / "links" / "link").symlink_to("../a/b")
    for exposed in (link.parent, tmp_path / "a"):
        check_path(link / ".." / "b" / file.name, Role.SECRET)
        exposed.chmod(0o757)
        assert explain_distrust(link / file.name, Role.FILE).startswith(f"{exposed} is writable")
        exposed.chmod(0o755)
    (tmp_path / "loop").symlink_to(tmp_path / "loop")
    with pytest.raises(OSError, match="symbolic links"):
        check_path(tmp_path / "loop", Role.FILE)


def test_sticky_directory_is_safe_only_as_a_parent(file: Path) -> None:
    file.parent.chmod(0o1777)
    check_path(file, Role.SECRET)
    assert "use a subdirectory" in explain_distrust(file.parent, Role.DIRECTORY)


def share_with_group(monkeypatch: pytest.MonkeyPatch, modes: dict[Path, int]) -> None:
    """Give paths to a group of this process other than root's."""
    group = os.getegid() or STRANGER
    monkeypatch.setattr(os, "getgroups", lambda: [group])
    for path, mode in modes.items():
        os.chown(path, -1, group)
        path.chmod(mode)


def test_group_may_write_only_if_it_is_private(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    share_with_group(monkeypatch, {file.parent: 0o775, file: 0o664})
    accounts = {os.geteuid()}
    monkeypatch.setattr(trusted_path, "_list_accounts", lambda _: accounts)
    check_path(file, Role.FILE)
    with monkeypatch.context() as patch:
        patch.setattr(os, "getxattr", lambda *_: struct.pack("<IHHI", 2, 2, 7, STRANGER))
        assert explain_distrust(file, Role.FILE)
    accounts.add(STRANGER)
    assert explain_distrust(file, Role.FILE)


@pytest.mark.parametrize("mode", [0o2775, 0o2777, 0o3777])
def test_volume_with_fs_group_is_accepted(
    file: Path, monkeypatch: pytest.MonkeyPatch, mode: int
) -> None:
    volume = file.parent.parent
    share_with_group(monkeypatch, {volume: mode, file.parent: 0o2770, file: 0o660})
    monkeypatch.setattr(trusted_path, "_list_accounts", lambda _: {STRANGER})
    assert explain_distrust(file, Role.FILE)
    monkeypatch.setattr(trusted_path, "_read_proc", lambda _: f"9 1 8:1 /pod {volume} rw - ext4\n")
    check_path(file, Role.SECRET)
    check_path(volume, Role.DIRECTORY)
    monkeypatch.setattr(trusted_path, "_list_own_groups", set)
    assert explain_distrust(file, Role.FILE)
    check_path(file, Role.FILE, owner=STRANGER + 1)


@pytest.mark.parametrize("mode", [0o777, 0o1777])
def test_public_mount_is_no_instance_or_ais_directory(
    file: Path, monkeypatch: pytest.MonkeyPatch, mode: int
) -> None:
    file.parent.chmod(mode)
    monkeypatch.setattr(trusted_path, "_is_volume", lambda path: path == file.parent)
    check_path(file.parent, Role.DIRECTORY)
    for check in (check_instance_directory, check_directory):
        with pytest.raises((UntrustedPath, StorageError), match="writable by other users"):
            check(file.parent)


@pytest.mark.root
def test_root_acts_for_a_service_user_but_not_for_a_squatter(file: Path, tmp_path: Path) -> None:
    os.chown(tmp_path / "a", STRANGER, STRANGER)
    assert f"chown root {tmp_path}/a" in explain_distrust(file, Role.FILE)
    check_path(file, Role.FILE, on_behalf=True)
    tmp_path.chmod(0o1777)
    (link := tmp_path / "link").symlink_to("/")
    os.lchown(link, STRANGER, STRANGER)
    for path in (file, link):
        with pytest.raises(UntrustedPath, match=f"owned by uid {STRANGER}"):
            check_path(path, Role.FILE, on_behalf=True)


def test_client_and_member_skip_the_same_squatted_name(tmp_path: Path) -> None:
    (stem := tmp_path / "unisono-member-7").symlink_to("nowhere")
    found = {find_own_directory(stem, create=create) for create in (False, True)}
    stem.unlink()
    assert found == {find_own_directory(stem, create=False)} == {tmp_path / "unisono-member-7-1"}


@pytest.mark.root
@pytest.mark.parametrize("is_volume", [False, True])
@pytest.mark.parametrize(
    ("mode", "group", "is_reserved"),
    [
        (0o755, 0, True),
        (0o775, STRANGER, True),
        (0o1777, 0, False),
        (0o777, 0, False),
        (0o1775, STRANGER + 1, False),
        (0o2775, STRANGER + 1, False),
    ],
)
def test_server_is_trusted_only_where_no_other_user_could_have_made_its_directory(
    file: Path,
    monkeypatch: pytest.MonkeyPatch,
    mode: int,
    group: int,
    is_reserved: bool,
    is_volume: bool,
) -> None:
    parent = file.parent.parent
    monkeypatch.setattr(trusted_path, "_is_volume", lambda path: is_volume and path == parent)
    os.chown(parent, 0, group)
    parent.chmod(mode)
    for path in (file, file.parent):
        os.chown(path, STRANGER, STRANGER)
    assert is_trusted_server(STRANGER, file) == is_reserved
    assert not is_trusted_server(STRANGER + 2, file)
    assert not is_trusted_server(STRANGER)


@pytest.mark.root
def test_server_cannot_borrow_a_trusted_path(file: Path, tmp_path: Path) -> None:
    tmp_path.chmod(0o1777)
    assert not is_trusted_server(STRANGER, file)
    with pytest.raises(FileNotFoundError):
        is_trusted_server(STRANGER, file.with_name("removed"))
    os.chown(file, STRANGER, STRANGER)
    (link := tmp_path / "link").symlink_to(file)
    assert is_trusted_server(STRANGER, link)
    os.lchown(link, STRANGER, STRANGER)
    assert not is_trusted_server(STRANGER, link)
