"""Data that this release cannot use is refused, and not one byte of it changes."""

import asyncio
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from tests.replication.storage.model import (
    NAME,
    create,
    create_crashed,
    fill,
    load,
    opened,
    overwrite_files,
    read_files,
)
from tests.support.file_tree import read_tree
from unisono._base.errors import StorageError
from unisono.replication.levels import LEVELS
from unisono.replication.protocol.storage import Change, Contents, StageChunk, Transaction
from unisono.replication.storage import backup_file, records
from unisono.replication.storage.maintenance import backup, force_new_cluster, read_log, restore
from unisono.replication.store import open_store


@contextmanager
def refused(directory: Path, message: str) -> Iterator[None]:
    before = read_tree(directory)
    with pytest.raises(StorageError, match=message):
        yield
    assert read_tree(directory) == before


def assert_refused(directory: Path, message: str) -> None:
    for action in (load, read_log, force_new_cluster):
        with refused(directory, message):
            action(directory)


@pytest.mark.parametrize("prepare", [create, create_crashed])
@pytest.mark.parametrize("step", [-1, 1])
def test_other_storage_format(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, prepare: Callable[[Path], object], step: int
) -> None:
    version = records.FORMAT_VERSION + step
    with monkeypatch.context() as patch:
        patch.setattr(records, "FORMAT_VERSION", version)
        prepare(tmp_path)
    for missing in ("nothing", "main.witness", "main.db-shm"):
        (tmp_path / missing).unlink(missing_ok=True)
        assert_refused(tmp_path, f"storage format level {version}, but")


@pytest.mark.parametrize("changes", [[], [StageChunk(0, b"")]], ids=["journal", "wal"])
def test_later_level_that_only_the_last_transaction_records(
    tmp_path: Path, changes: list[Change]
) -> None:
    with opened(tmp_path) as store:
        metadata = replace(fill(store).take().metadata, level=LEVELS.high + 1)
        witness = (tmp_path / "main.witness").read_bytes()
        store.write(Transaction(metadata, changes))
        files = read_files(tmp_path)
    overwrite_files(tmp_path, files | {"main.witness": witness})
    assert_refused(tmp_path, f"format level {LEVELS.high + 1}, but")


@pytest.mark.parametrize("missing", ["nothing", "main.witness", "main.db-shm", "main.db"])
async def test_contents_that_the_replica_refuses(tmp_path: Path, missing: str) -> None:
    async def refuse(_: Contents) -> None:
        raise StorageError("unsupported operation")

    await asyncio.to_thread(create_crashed, tmp_path)
    await asyncio.to_thread((tmp_path / missing).unlink, missing_ok=True)
    with refused(tmp_path, "unsupported operation"):
        await open_store(tmp_path, NAME).open(refuse)


def test_member_needs_no_copy_to_read_a_wal_without_its_index(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    model = create_crashed(tmp_path)
    (tmp_path / "main.db-shm").unlink()
    monkeypatch.delattr(records, "TemporaryDirectory")
    assert load(tmp_path) == model.contents


@pytest.mark.parametrize("name", ["main.db", "carts.db"])
@pytest.mark.parametrize("journal", ["WAL", "DELETE"])
def test_database_of_another_program_that_has_crashed(
    tmp_path: Path, name: str, journal: str
) -> None:
    with closing(sqlite3.connect(tmp_path / name)) as other:
        other.executescript(f"PRAGMA journal_mode = {journal}; CREATE TABLE carts (item)")
        files = read_files(tmp_path)
    overwrite_files(tmp_path, files)
    assert_refused(tmp_path, f"unknown format.*{name}")


@pytest.mark.parametrize("name", ["main.log", "segments/1"])
def test_unknown_layout_is_not_taken_for_empty(tmp_path: Path, name: str) -> None:
    (tmp_path / name).parent.mkdir(exist_ok=True)
    (tmp_path / name).write_bytes(b"data")
    assert_refused(tmp_path, "unknown format")


def test_intact_manifest_with_other_fields(tmp_path: Path) -> None:
    create(tmp_path)
    manifest: Any = {"later": 1}
    (tmp_path / "main.witness").write_bytes(records.seal(manifest))
    assert_refused(tmp_path, "unknown format")


def test_new_volume_and_interrupted_creation_count_as_empty(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    (tmp_path / "shop.key").write_bytes(b"created before the log")
    (tmp_path / "shop.key.retired").write_text("a3c68d20")
    (tmp_path / "unisono-aisd.blackbox").mkdir()
    (tmp_path / ".main.witness.new").write_bytes(b"half")
    model = create(tmp_path)
    (tmp_path / "notes").write_text("harmless beside a log")
    assert load(tmp_path) == model.contents


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        ("MAGIC", b"Another backup\n\0", "not a backup"),
        ("FORMAT_VERSION", 99, "storage format level 99"),
        ("_encode", lambda _: [(99, b"\x90"), (4, b"")], "unknown format"),
        ("_encode", lambda _: [(1, b"\x90"), (4, b"")], "unknown format"),
    ],
    ids=["magic", "version", "frame", "payload"],
)
def test_backup_in_another_format(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, value: object, message: str
) -> None:
    create(tmp_path / "data")
    with monkeypatch.context() as patch:
        patch.setattr(backup_file, name, value)
        backup(tmp_path / "data", tmp_path / "backup")
    with refused(tmp_path, message):
        restore(tmp_path / "backup", tmp_path / "new")
