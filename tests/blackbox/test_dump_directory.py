"""Tests for the dump directory: requirements BB4 (unrelated files), BB10 (limits), BB12 (mode)."""

import errno
import os
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from unisono.blackbox import dump_directory
from unisono.blackbox.dump_directory import list_dumps, prune_dumps, write_dump, write_libqb_copy
from unisono.blackbox.limits import BLACKBOX_DUMPS_MAX


@pytest.fixture
def directory(tmp_path: Path) -> Iterator[int]:
    descriptor = os.open(tmp_path, os.O_RDONLY | os.O_DIRECTORY)
    yield descriptor
    os.close(descriptor)


@pytest.mark.parametrize("how", ["nameless", "named", "without proc"])
def test_bb12_dump_is_complete_and_readable_only_by_owner(
    tmp_path: Path, directory: int, how: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if how == "named":
        monkeypatch.setattr(os, "O_TMPFILE", os.O_DIRECTORY | os.O_WRONLY)
    elif how == "without proc":
        real = os.link
        monkeypatch.setattr(os, "link", lambda source, name, **rest: real(
            source.replace("/proc/", "/nowhere/"), name, **rest))  # fmt: skip
    old = os.umask(0)
    try:
        name = write_dump(directory, b"x" * 300_000)
    finally:
        os.umask(old)
    assert [item.name for item in tmp_path.iterdir()] == [name]
    assert (tmp_path / name).read_bytes() == b"x" * 300_000
    assert stat.S_IMODE((tmp_path / name).stat().st_mode) == 0o600


@pytest.mark.long
def test_bb10_only_newest_dumps_are_kept(tmp_path: Path, directory: int) -> None:
    names = []
    for _ in range(100):
        names.append(write_dump(directory, b"dump"))
        prune_dumps(directory, names[-1])
    assert sorted(item.name for item in tmp_path.iterdir()) == names[-BLACKBOX_DUMPS_MAX:]


@pytest.mark.parametrize("space", [400, 50])
def test_bb10_full_disk_removes_only_as_many_dumps_as_needed(
    directory: int, monkeypatch: pytest.MonkeyPatch, space: int
) -> None:
    names = [write_dump(directory, b"x" * 100) for _ in range(4)]
    real = dump_directory._write_and_sync

    def fill(draft: int, data: bytes) -> None:
        if sum(size for _, size in list_dumps(directory)) + len(data) > space:
            raise OSError(errno.ENOSPC, "No space left on device")
        real(draft, data)

    monkeypatch.setattr(dump_directory, "_write_and_sync", fill)
    if space == 400:
        names.append(write_dump(directory, b"x" * 100))
    else:
        with pytest.raises(OSError, match="No space"):
            write_dump(directory, b"x" * 100)
    assert [name for name, _ in list_dumps(directory)] == names[1:]


def test_bb10_total_dump_size_is_bounded(directory: int) -> None:
    names = [write_dump(directory, b"x" * 100) for _ in range(5)]
    assert prune_dumps(directory, names[-1], bytes_max=250) == [names[2], names[1], names[0]]
    assert prune_dumps(directory, names[-1], bytes_max=10) == [names[3]]
    assert list_dumps(directory) == [(names[-1], 100)]


def test_bb10_libqb_copy_is_counted_and_pruned_with_its_dump(
    tmp_path: Path, directory: int
) -> None:
    names = [write_dump(directory, b"x" * 100) for _ in range(3)]
    libqb_copy = [write_libqb_copy(directory, name, b"y" * 50) for name in names]
    assert [Path(name).stem for name in libqb_copy] == [Path(name).stem for name in names]
    assert list_dumps(directory) == [(name, 150) for name in names]
    assert prune_dumps(directory, names[-1], bytes_max=250) == [names[1], names[0]]
    newest = tmp_path / "fdata"
    assert str(newest.readlink()) == libqb_copy[2]
    newest.unlink()
    left = {item.name: stat.S_IMODE(item.stat().st_mode) for item in tmp_path.iterdir()}
    assert left == {names[2]: 0o600, libqb_copy[2]: 0o600}


def test_newest_dump_survives_clock_going_backwards(directory: int) -> None:
    newest = write_dump(directory, b"x")
    future_name = "blackbox-29990101T000000.000000Z-0123456789abcdef.dump"
    os.close(os.open(future_name, os.O_CREAT | os.O_WRONLY, dir_fd=directory))
    assert prune_dumps(directory, newest, count_max=1) == [future_name]
    assert list_dumps(directory) == [(newest, 1)]


def test_bb4_unrelated_files_are_not_touched(tmp_path: Path, directory: int) -> None:
    target = tmp_path / "target"
    target.write_text("precious")
    old_style = ["fdata", "qb-corosync-1-blackbox-header", "fdata-2026-11-21T15:00:00-1"]
    for name in old_style:
        (tmp_path / name).symlink_to(target)
    mine = "blackbox-20000101T000000.000000Z-0123456789abcdef.dump"
    (tmp_path / mine).symlink_to(target)
    (tmp_path / mine.replace("2000", "2001", 1)).mkdir()
    draft = tmp_path / f".blackbox-{'0' * 32}.draft"
    draft.write_text("left over by a writer that died")
    names = [write_dump(directory, b"dump") for _ in range(3)]
    prune_dumps(directory, names[-1], count_max=1)
    assert not draft.exists()
    kept = {*old_style, mine, mine.replace("2000", "2001", 1), "target", names[-1]}
    assert {item.name for item in tmp_path.iterdir()} == kept
    assert target.read_text() == "precious"
