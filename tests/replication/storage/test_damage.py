"""Tests that a store gives either its exact contents or a report, whatever happens to its files."""

import os
import shutil
import signal
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.replication.storage.model import (
    Model,
    create,
    create_crashed,
    directory_in_memory,
    fill,
    flip,
    load,
    opened,
    overwrite_files,
    read_files,
    replace_in,
    with_lists,
)
from unisono._base.errors import StorageError
from unisono.replication.protocol.storage import Contents
from unisono.replication.storage import journal, log_store
from unisono.replication.storage.layout import SET_ASIDE_MAX, LogFiles
from unisono.replication.storage.maintenance import read_log
from unisono.replication.storage.records import PAGE_BYTES, FileId
from unisono.replication.storage.verification import WITNESS_SLOT_BYTES

Create = Callable[[Path], Model]


def is_reported(contents: Contents) -> bool:
    return bool(contents.damage) or contents.is_rolled_back


def repair(directory: Path) -> None:
    model = Model()
    model.stage(b"from a peer")
    model.receive_snapshot(3)
    model.append(b"next")
    with opened(directory) as store:
        store.write(model.take())
    assert load(directory) == model.contents


def list_variants(data: bytes, stride: int) -> Iterator[bytes]:
    """Yield bit flips, densely in the headers of pages, then truncations and zeroed pages."""
    for offset in range(len(data)):
        is_dense = offset < 120 or offset % PAGE_BYTES < 12
        if offset % stride == 0 or (is_dense and stride < PAGE_BYTES):
            yield flip(data, offset, offset % 8)
    yield data[:32]
    for offset in range(0, len(data), 8 * stride):
        yield data[:offset]
        yield data[:offset] + bytes(PAGE_BYTES) + data[offset + PAGE_BYTES :]


@pytest.fixture
def directory() -> Iterator[Path]:
    with directory_in_memory() as path:
        yield path


@pytest.mark.long
@pytest.mark.parametrize("stride", [36_007, pytest.param(1_601, marks=pytest.mark.slow)])
@pytest.mark.parametrize("prepare", [create, create_crashed])
def test_damage_is_never_silent(directory: Path, prepare: Create, stride: int) -> None:
    model, files = prepare(directory), read_files(directory)
    reports = 0
    for name, original in files.items():
        for data in list_variants(original, stride):
            overwrite_files(directory, files | {name: data})
            inspected = read_log(directory).contents
            assert is_reported(inspected) or with_lists(inspected) == model.contents
            contents = load(directory)
            if is_reported(contents):
                assert name in {"main.db", "main.db-wal", "main.journal"}, "false alarm"
                assert contents.is_rolled_back or contents.metadata == model.metadata
                reports += 1
            else:
                assert contents == model.contents
            repair(directory)
    assert reports


def test_metadata_survives_damaged_entry(tmp_path: Path) -> None:
    model = create(tmp_path)
    replace_in(tmp_path / "main.db", b"balance=1000", b"balance=9000")
    damaged = (tmp_path / "main.db").read_bytes()
    expected = Contents(model.metadata, None, [], [], "main.db: entry 6 fails its checksum")
    assert load(tmp_path) == expected
    with opened(tmp_path) as store:
        model.stage(b"an incomplete transfer")
        store.write(model.take())
    assert load(tmp_path) == expected._replace(metadata=model.metadata)
    repair(tmp_path)
    assert (tmp_path / "main.damaged-1" / "main.db").read_bytes() == damaged


@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE chunks SET data = (SELECT data FROM chunks WHERE key = 1) WHERE key = 2",
        "REPLACE INTO chunks SELECT 3 - key, data FROM chunks WHERE key < 3",
        "DELETE FROM chunks WHERE key = 3",
        "DELETE FROM chunks WHERE key = 4",
        "UPDATE chunks SET data = NULL WHERE key = 1",
        "DELETE FROM entries WHERE key = 5",
        "DELETE FROM entries WHERE key = 11",
        "UPDATE entries SET key = 12 WHERE key = 11",
        "UPDATE entries SET data = 'text' WHERE key = 5",
        "ALTER TABLE chunks ADD COLUMN other",
    ],
)
def test_missing_or_misplaced_rows_are_damage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, statement: str
) -> None:
    monkeypatch.setattr(journal, "JOURNAL_BYTES", 0)  # one row for each transaction
    model = create(tmp_path)
    with closing(sqlite3.connect(tmp_path / "main.db", isolation_level=None)) as database:
        database.execute(statement)
    contents = load(tmp_path)
    assert contents.damage
    assert (contents.metadata, contents.is_rolled_back) == (model.metadata, False)


def test_free_list_that_would_overwrite_data_is_damage(tmp_path: Path) -> None:
    create(tmp_path)
    with (tmp_path / "main.db").open("r+b") as file:
        file.seek(32)  # the first page of SQLite's free list, and the list's length
        file.write((5).to_bytes(4) + (1).to_bytes(4))
    assert load(tmp_path).damage


@pytest.mark.parametrize("tables", ["a", "b", "ab"])
def test_one_copy_of_the_metadata_is_enough(tmp_path: Path, tables: str) -> None:
    model = create(tmp_path)
    with closing(sqlite3.connect(tmp_path / "main.db", isolation_level=None)) as database:
        for table in tables:
            database.execute(f"UPDATE manifest_{table} SET data = substr(data, 2)")
    contents = load(tmp_path)
    if tables == "ab":
        assert contents.damage
        assert contents.is_rolled_back, "the witness's copy may be stale"
    else:
        assert contents == model.contents


@pytest.mark.parametrize(
    "name", ["main.db", "main.db-wal", "main.db-shm", "main.journal", "main.witness"]
)
def test_deleted_file_is_reported_until_repaired(tmp_path: Path, name: str) -> None:
    model = create_crashed(tmp_path)
    (tmp_path / name).unlink()
    if name == "main.db-shm":
        assert load(tmp_path) == model.contents
        return
    first = load(tmp_path)
    assert (bool(first.damage), first.is_rolled_back) == (name == "main.db", True)
    assert load(tmp_path)[:-1] == first[:-1]
    repair(tmp_path)


def test_only_recent_damaged_databases_are_kept(tmp_path: Path) -> None:
    create(tmp_path)
    for number in range(1, 6):
        (tmp_path / "main.db").write_bytes(b"garbage %d" % number)
        assert load(tmp_path).damage
    kept = sorted(path.read_bytes() for path in tmp_path.glob("*/main.db"))
    assert kept == [b"garbage %d" % number for number in range(6 - SET_ASIDE_MAX, 6)]


def test_interrupted_recovery_still_reports_damage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    create(tmp_path)
    replace_in(tmp_path / "main.db", b"balance=1000", b"balance=9000")
    with monkeypatch.context() as patch:
        patch.setattr(log_store, "create_database", lambda *_: os.close(-1))
        with pytest.raises(StorageError):
            load(tmp_path)
    assert load(tmp_path).damage


@pytest.mark.parametrize(("name", "repeats"), [("main.journal", 1), ("main.db-wal", 50_000)])
def test_torn_transaction_is_a_crash_unless_it_was_acknowledged(
    tmp_path: Path, name: str, repeats: int
) -> None:
    with opened(tmp_path) as store:
        model = fill(store)
        expected, before = model.contents, read_files(tmp_path)
        model.append(b"torn" * repeats)
        store.write(model.take())
        after = read_files(tmp_path)
    torn = after | {name: after[name].rstrip(b"\0")[:-2]}
    overwrite_files(tmp_path, torn | {"main.witness": before["main.witness"]})
    assert load(tmp_path) == expected
    overwrite_files(tmp_path, torn)
    assert load(tmp_path) == load(tmp_path) == expected._replace(is_rolled_back=True)
    with opened(tmp_path) as store:
        assert expected.metadata is not None
        store.write(model.take()._replace(metadata=expected.metadata))
    assert load(tmp_path) == expected


def test_stale_or_torn_witness_raises_no_alarm(tmp_path: Path) -> None:
    path = tmp_path / "main.witness"
    with opened(tmp_path) as store:
        stale = path.read_bytes()
        model = fill(store)
    current = path.read_bytes()
    for data in (stale, current[:20] + stale[20:], bytes(2 * WITNESS_SLOT_BYTES), b""):
        path.write_bytes(data)
        assert load(tmp_path) == model.contents


@pytest.mark.parametrize("name", ["main.db", "main.db-wal"])
def test_stale_file_is_reported(tmp_path: Path, name: str) -> None:
    model = create_crashed(tmp_path)
    stale = read_files(tmp_path)[name]
    with opened(tmp_path) as store:
        model.append(b"newer")
        store.write(model.take())
    (tmp_path / name).write_bytes(stale)
    assert load(tmp_path).is_rolled_back


@pytest.mark.parametrize("name", ["main.db", "main.witness"])
def test_file_of_another_member_is_reported(tmp_path: Path, name: str) -> None:
    ours, theirs = tmp_path / "ours", tmp_path / "theirs"
    create(ours)
    create(theirs)
    shutil.copyfile(theirs / name, ours / name)
    assert load(ours).is_rolled_back
    assert load(ours).is_rolled_back
    repair(ours)


def test_copy_is_reported_until_the_first_write(tmp_path: Path) -> None:
    model = create_crashed(tmp_path / "original")
    copy = Path(shutil.copytree(tmp_path / "original", tmp_path / "copy"))
    assert load(copy) == load(copy) == model.contents._replace(is_copy=True)
    with opened(copy) as store:
        store.write(model.take())
    assert load(copy) == model.contents


def test_renamed_directory_is_not_a_copy(tmp_path: Path) -> None:
    model = create(tmp_path / "old")
    for path in (tmp_path / "old").iterdir():
        path.chmod(0o640)
        os.utime(path, (1, 1))
    assert load((tmp_path / "old").rename(tmp_path / "new")) == model.contents


def test_reused_inode_is_told_apart_by_its_generation() -> None:
    assert not FileId(5, 1).matches(FileId(5, 2))
    assert FileId(5, 1).matches(FileId(5, None))


def test_database_copied_without_its_wal_is_reported(tmp_path: Path) -> None:
    with opened(tmp_path / "running") as store:
        fill(store)
        shutil.copy(LogFiles(tmp_path / "running").database, tmp_path)
    assert load(tmp_path).is_rolled_back


def generate_history() -> Iterator[Model]:
    model = Model()
    for number in range(1, 10_000):
        model.append(b"%d" % number * 3_000, b"x", replacing=number % 3)
        model.stage(bytes(number % 7 * 30_000))
        if number % 5 == 0:
            model.checkpoint(keeping=2)
        yield model
        for _ in range(number % 4):
            model.append(b"for the journal")
            yield model


def write_forever(directory: Path, acknowledgements: int) -> None:
    with opened(directory) as store:
        for model in generate_history():
            store.write(model.take())
            os.write(acknowledgements, b".")
            store.checkpoint_if_due()


def assert_is_in_history(contents: Contents, at_least: int) -> None:
    assert contents.metadata is not None
    assert contents.metadata.view >= at_least
    model = next(each for each in generate_history() if each.take().metadata == contents.metadata)
    assert contents == model.contents


@pytest.mark.parametrize(
    "count", [3, *(pytest.param(count, marks=pytest.mark.long) for count in range(1, 120, 9))]
)
def test_killed_writer_keeps_acknowledged_transactions(tmp_path: Path, count: int) -> None:
    reader, writer = os.pipe()
    if (pid := os.fork()) == 0:
        try:
            write_forever(tmp_path, writer)
        finally:
            os._exit(1)
    os.close(writer)
    with os.fdopen(reader, "rb") as pipe:
        try:
            assert len(pipe.read(count)) == count
            running = read_log(tmp_path).contents
        finally:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
        acknowledged = count + len(pipe.read())
    assert_is_in_history(running, count)
    assert_is_in_history(load(tmp_path), acknowledged)
