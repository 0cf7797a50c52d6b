"""Tests of the journal, which holds small transactions until the database takes them over."""

import os
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.replication.storage.model import (
    NAME,
    Model,
    create_crashed,
    directory_in_memory,
    fill,
    flip,
    load,
    opened,
    replace_in,
)
from unisono.replication.storage import journal
from unisono.replication.storage.journal import BLOCK_BYTES, JournalImage
from unisono.replication.storage.maintenance import force_new_cluster, read_log
from unisono.replication.storage.records import STORE_ID_BYTES


@pytest.fixture
def directory() -> Iterator[Path]:
    with directory_in_memory() as path:
        yield path


def test_small_append_is_one_write_to_the_journal_and_one_to_the_witness(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with opened(directory) as store:
        model, pwrite, others = fill(store), Mock(wraps=os.pwrite), Mock()
        assert store._database is not None
        store._database.set_trace_callback(others)
        monkeypatch.setattr(os, "fsync", others)
        monkeypatch.setattr(os, "pwrite", pwrite)
        model.append(bytes(10_000))
        store.write(model.take())
        store.checkpoint_if_due()
        assert (pwrite.call_count, others.call_count) == (2, 0)


def test_full_journal_is_reused(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal, "JOURNAL_BYTES", 16 * BLOCK_BYTES)
    with opened(directory) as store:
        model = fill(store)
        for number in range(30):
            model.append(bytes(number % 5 * 3_000))
            store.write(model.take())
            assert read_log(directory) == (NAME, model.contents)
        assert (directory / "main.journal").stat().st_size == 16 * BLOCK_BYTES


def test_short_write_falls_back_to_the_database(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with opened(directory) as store:
        model, pwrite = fill(store), os.pwrite
        monkeypatch.setattr(os, "pwrite", lambda file, data, at: pwrite(file, data[:500], at))
        model.append(b"x" * 1_000)
        store.write(model.take())
        store.abort()
    assert load(directory) == model.contents


def test_no_flipped_bit_changes_a_record(directory: Path) -> None:
    model, path = Model(), directory / "main.journal"
    with opened(directory) as store:
        for data in (b"in the database", b"in the journal"):
            model.append(data)
            store.write(model.take())
        record = path.read_bytes().rstrip(b"\0")
    store_id = record[:STORE_ID_BYTES]
    for bit in range(8 * len(record)):
        path.write_bytes(flip(record, *divmod(bit, 8)))
        found = [
            (each.metadata, entries) for each, entries in JournalImage(path).transactions(store_id)
        ]
        assert found in ([], [(model.metadata, model.entries[1:])])


def test_gap_is_reported_without_the_witness_and_what_follows_never_returns(
    directory: Path,
) -> None:
    model = create_crashed(directory)
    (directory / "main.witness").write_bytes(b"torn")
    replace_in(directory / "main.journal", b"balance=0000", b"balance=9000")
    assert load(directory).is_rolled_back
    del model.entries[1:]
    with opened(directory) as store:
        for _ in range(4):
            store.write(model.take())
            assert read_log(directory) == (NAME, model.contents)


def test_journal_of_a_damaged_database_is_salvaged(directory: Path) -> None:
    model = create_crashed(directory)
    replace_in(directory / "main.db", b"CREATE TABLE chunks", b"CREATE TABLE CHUNKS")
    contents = load(directory)
    assert contents.damage
    assert (contents.metadata, contents.is_rolled_back) == (model.metadata, False)
    force_new_cluster(directory, salvage=True)
    assert [*load(directory).entries][:-1] == model.entries
