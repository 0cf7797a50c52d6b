"""Tests of transactions, locking and the use of space in a store whose files are intact."""

import asyncio
import fcntl
import gc
import os
import resource
import signal
import sqlite3
import threading
from contextlib import closing
from contextvars import copy_context
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.replication.storage.model import (
    NAME,
    Model,
    create,
    directory_in_memory,
    fill,
    load,
    opened,
    read_files,
    with_lists,
)
from unisono._base.errors import StorageError
from unisono._base.inline_calls import run_inline
from unisono._base.limits import KIB, MIB
from unisono.replication.protocol.storage import Transaction
from unisono.replication.storage import log_store, records
from unisono.replication.storage.layout import LogFiles
from unisono.replication.storage.log_store import LogStore
from unisono.replication.storage.maintenance import read_log
from unisono.replication.storage.records import PAGE_BYTES
from unisono.replication.store import open_store

DATA = st.lists(st.sampled_from([b"", b"a", b"b" * 5_000]), min_size=1, max_size=4)
CHANGES = st.one_of(
    st.tuples(st.just("append"), DATA, st.sampled_from([0, 0, 1, 3, 9])),
    st.tuples(st.just("stage"), DATA, st.booleans()),
    st.tuples(st.just("checkpoint"), st.none(), st.integers(0, 3)),
    st.tuples(st.just("receive"), st.none(), st.integers(1, 12)),
)
TRANSACTIONS = st.tuples(
    st.lists(CHANGES, max_size=3), st.sampled_from(["", "", "fail", "close", "abort"])
)


def change(model: Model, kind: str, data: Any, argument: Any) -> None:
    match kind:
        case "append":
            model.append(*data, replacing=argument)
        case "stage":
            model.stage(*data, restart=argument)
        case "checkpoint":
            model.checkpoint(keeping=argument)
        case _:
            model.receive_snapshot(argument)


def fail_to_commit(store: LogStore, transaction: Transaction) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(log_store, "COMMIT", "not SQL")
        patch.setattr(os, "pwrite", lambda *_: os.close(-1))
        with pytest.raises(StorageError):
            store.write(transaction)


@given(st.lists(TRANSACTIONS, min_size=3, max_size=12))
def test_store_matches_model(steps: list[Any]) -> None:
    model = Model()
    with directory_in_memory() as directory, pytest.MonkeyPatch.context() as patch:
        patch.setattr(records, "BATCH_BYTES", 600)
        patch.setattr(log_store, "GARBAGE_STEP_BYTES", 1)
        with closing(LogStore(LogFiles(directory), NAME)) as store:
            store.open()
            for changes, event in steps:
                for each in changes:
                    change(model, *each)
                transaction = model.take()
                if event == "fail":
                    fail_to_commit(store, transaction)
                store.write(transaction)
                assert read_log(directory) == (NAME, model.contents)
                if event in {"close", "abort"}:
                    getattr(store, event)()
                    model.staged = []
                    assert with_lists(store.open()) == model.contents


def test_new_store_is_empty_and_private(tmp_path: Path) -> None:
    directory = tmp_path / "parent" / "odd ?#% name"
    assert load(directory) == load(directory) == Model().contents
    with opened(directory) as store:
        fill(store)
        assert directory.stat().st_mode & 0o777 == 0o700
        assert {path.stat().st_mode & 0o777 for path in directory.iterdir()} == {0o600}


def test_directory_is_locked_while_open(tmp_path: Path) -> None:
    with opened(tmp_path) as store:
        with pytest.raises(StorageError, match="in use by a running member"):
            load(tmp_path)
        model = fill(store)
    assert load(tmp_path) == model.contents


@pytest.mark.parametrize("missing", ["nothing", "main.db", "main.witness"])
def test_other_namespace_is_refused(tmp_path: Path, missing: str) -> None:
    create(tmp_path)
    (tmp_path / missing).unlink(missing_ok=True)
    before = read_files(tmp_path)
    with pytest.raises(StorageError, match="holds the log 'log', expected 'other'"):
        LogStore(LogFiles(tmp_path), b"other").open()
    assert read_files(tmp_path) == before


@pytest.mark.parametrize("name", ["main.db", "main.journal", "main.witness"])
def test_unreadable_file_is_an_error_and_not_damage(tmp_path: Path, name: str) -> None:
    model = create(tmp_path)
    (tmp_path / name).rename(tmp_path / "saved")
    (tmp_path / name).mkdir()  # unreadable even for root
    (tmp_path / name / ("x" * 200)).touch()
    with pytest.raises(StorageError, match="cannot open"):
        load(tmp_path)
    (tmp_path / name).rename(tmp_path / "obstacle")
    (tmp_path / "saved").rename(tmp_path / name)
    assert load(tmp_path) == model.contents


@pytest.mark.parametrize("name", ["main.db", "main.journal", "main.witness"])
def test_deleted_file_is_not_written_to(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setattr(log_store, "FILE_CHECK_SECONDS", 0)
    with opened(tmp_path) as store:
        model = fill(store)
        (tmp_path / name).unlink()
        model.append(b"lost")
        with pytest.raises(StorageError, match="has been deleted"):
            store.write(model.take())


def test_full_disk_is_an_error_until_there_is_room(tmp_path: Path) -> None:
    model = create(tmp_path)
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    try:
        resource.setrlimit(resource.RLIMIT_FSIZE, (1, limits[1]))
        with pytest.raises(StorageError, match=r"cannot open .*main\.db"):
            load(tmp_path)
        resource.setrlimit(resource.RLIMIT_FSIZE, (100 * KIB, limits[1]))
        with opened(tmp_path) as store:
            model.stage(bytes(200 * KIB))
            model.checkpoint(keeping=2)
            transaction = model.take()
            with pytest.raises(StorageError, match=r"cannot write to .*main\.db"):
                store.write(transaction)
            store.checkpoint_if_due()
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)
            store.write(transaction)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert load(tmp_path) == model.contents


def test_space_is_reclaimed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_store, "FREE_BYTES_MIN", 0)
    monkeypatch.setattr(log_store, "CHECKPOINT_BYTES", 256 * KIB)
    model, files = Model(), LogFiles(tmp_path)
    with opened(tmp_path) as store:
        for _ in range(20):
            model.append(bytes(100 * KIB))
            model.stage(bytes(100 * KIB))
            store.write(model.take())
            store.checkpoint_if_due()
        assert files.wal.stat().st_size < MIB < 3 * MIB < files.database.stat().st_size
        model.stage(b"small", restart=True)
        model.checkpoint()
        for _ in range(10):
            store.write(model.take())
    assert files.database.stat().st_size < 10 * PAGE_BYTES
    assert load(tmp_path) == model.contents


def test_reader_does_not_block_the_writer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_store, "CHECKPOINT_BYTES", 0)
    with opened(tmp_path) as store:
        model = fill(store)
        before = model.contents

        def replace_everything(_done: int, _total: int) -> None:
            model.receive_snapshot(50)
            store.write(model.take())
            store.checkpoint_if_due()

        assert read_log(tmp_path, replace_everything) == (NAME, before)
        assert read_log(tmp_path) == (NAME, model.contents)


@pytest.mark.anyio
async def test_close_waits_for_a_cancelled_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    may_write, write = threading.Event(), LogStore.write
    monkeypatch.setattr(LogStore, "write", lambda *args: may_write.wait() and write(*args))
    model, store = Model(), open_store(tmp_path, NAME)
    await store.open()
    model.append(b"late")
    task = asyncio.create_task(store.write(model.take()))
    await asyncio.sleep(0)
    task.cancel()
    asyncio.get_running_loop().call_soon(may_write.set)
    await asyncio.gather(store.close(), store.close())
    with pytest.raises(StorageError, match="not open"):
        await store.write(model.take())
    assert [entry.data for entry in (await store.open()).entries] == [b"late"]
    await store.close()


def test_simulated_write_can_begin_while_no_loop_is_running(tmp_path: Path) -> None:
    """The simulator's final checks deliver messages between two runs of its loop."""
    model, store, context = Model(), open_store(tmp_path, NAME), copy_context()
    context.run(run_inline.set, True)
    model.append(b"late")
    with asyncio.Runner() as runner:
        runner.run(store.open(), context=context)
        outcome = runner.get_loop().create_future()
        store.begin_write(model.take(), outcome.set_result)
        assert runner.get_loop().run_until_complete(outcome) is None
        runner.run(store.close())
    assert read_log(tmp_path) == (NAME, model.contents)


def test_forked_child_neither_writes_nor_keeps_the_lock(tmp_path: Path) -> None:
    reader, ready = os.pipe()
    with opened(tmp_path) as store:
        model = fill(store)
        if (pid := os.fork()) == 0:
            try:
                with pytest.raises(StorageError, match="not open"):
                    store.write(model.take())
                store.close()
                gc.collect(0)
                os.write(ready, b"ok")
                signal.pause()
            finally:
                os._exit(1)
        os.close(ready)
        result = os.read(reader, 2)
        os.close(reader)
        with pytest.raises(StorageError, match="in use"):
            load(tmp_path)
        model.append(b"after the fork")
        store.write(model.take())
        running = read_log(tmp_path).contents
    try:
        assert result == b"ok"
        assert load(tmp_path) == running == model.contents
    finally:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


def test_commits_are_synchronous(tmp_path: Path) -> None:
    with opened(tmp_path) as store:
        assert isinstance(store._database, sqlite3.Connection)
        assert store._database.execute("PRAGMA journal_mode").fetchone() == (b"wal",)
        assert store._database.execute("PRAGMA synchronous").fetchone() == (2,)
        assert store._journal is not None
        assert fcntl.fcntl(store._journal._descriptor, fcntl.F_GETFL) & os.O_DSYNC


def test_database_that_cannot_be_examined_is_not_taken_for_missing(tmp_path: Path) -> None:
    """A loop of links makes stat(2) fail, as an I/O error would."""
    create(tmp_path)
    database = LogFiles(tmp_path).database
    database.unlink()
    database.symlink_to(database)
    with pytest.raises(StorageError, match="Too many levels of symbolic links"):
        load(tmp_path)
    assert database.is_symlink()


def test_other_users_have_nothing_that_they_could_lock_or_read(tmp_path: Path) -> None:
    create(tmp_path)
    for path in tmp_path.iterdir():
        path.chmod(0o644)
    directory = os.open(tmp_path, os.O_RDONLY)
    try:
        fcntl.flock(directory, fcntl.LOCK_EX)
        with opened(tmp_path):
            assert {path.stat().st_mode & 0o777 for path in tmp_path.iterdir()} == {0o600}
            (tmp_path / ".lock").unlink()
            with pytest.raises(StorageError, match="in use by a running member"):
                load(tmp_path)
    finally:
        os.close(directory)


@pytest.mark.parametrize("exposed", [".", "data", "data/main.db"])
def test_data_that_other_users_can_replace_is_refused(tmp_path: Path, exposed: str) -> None:
    create(data := tmp_path / "data")
    (tmp_path / exposed).chmod(0o777)
    before = read_files(data)
    with pytest.raises(StorageError, match=f"chmod go-w {tmp_path / exposed}$"):
        load(data)
    assert read_files(data) == before
