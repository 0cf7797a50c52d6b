"""Tests of the memory and the disk space that a real store takes."""

import asyncio
import multiprocessing
import os
import shutil
import subprocess
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.replication.storage.model import NAME, Model, load, opened, with_lists
from tests.support.volumes import FORMATS, fill_up, mounted
from unisono._base.errors import StorageError
from unisono._base.limits import KIB, MIB
from unisono.replication.protocol.settings import Space
from unisono.replication.protocol.storage import Contents
from unisono.replication.storage import log_store
from unisono.replication.storage.layout import LogFiles
from unisono.replication.storage.log_store import LogStore
from unisono.replication.storage.maintenance import read_log
from unisono.replication.store import open_store


@pytest.fixture
def model(tmp_path: Path) -> Model:
    """Store 4 MiB of snapshot and 4 MiB of log."""
    model = Model()
    with opened(tmp_path) as store:
        model.stage(*[bytes(256 * KIB)] * 16)
        model.receive_snapshot(1)
        for _ in range(16):
            model.append(bytes(256 * KIB))
        store.write(model.take())
    return model


async def test_loading_holds_one_row_at_a_time(tmp_path: Path, model: Model) -> None:
    async def compare(contents: Contents) -> None:
        for found, expected in (contents.chunks, model.chunks), (contents.entries, model.entries):
            assert all(x == y for x, y in zip(found, expected, strict=True))

    store = open_store(tmp_path, NAME)
    tracemalloc.start()
    try:
        await store.open(compare)
        assert tracemalloc.get_traced_memory()[1] < 3 * MIB
    finally:
        tracemalloc.stop()
        await store.close()


async def test_idle_store_shrinks(
    tmp_path: Path, model: Model, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(log_store, "FREE_BYTES_MIN", 0)
    store = open_store(tmp_path, NAME)
    await store.open()
    try:
        model.checkpoint()
        await store.write(model.take())
        while LogFiles(tmp_path).database.stat().st_size > MIB:
            await asyncio.sleep(0.01)
    finally:
        await store.close()
    assert load(tmp_path) == model.contents


def test_volume_without_a_size_is_not_full(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    usage = shutil.disk_usage(tmp_path)._replace(total=0, used=0, free=0)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    with opened(tmp_path) as store:
        assert store.reserve(Space(MIB, MIB)).room_bytes > 2**40


@pytest.fixture(params=["tmpfs", *FORMATS])
def volume(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Path]:
    with mounted(request.param, tmp_path) as top:
        yield top


@pytest.mark.root
def test_reserve_outlasts_another_program_and_restarts(volume: Path) -> None:
    model = Model()
    for _ in range(3):
        with opened(volume / "data") as store:
            assert store.reserve(Space(8 * MIB, MIB)).room_bytes >= 9 * MIB
            for size in 4 * [100, 600 * KIB]:
                fill_up(volume)
                model.append(bytes(size))
                store.write(model.take())
                store.checkpoint_if_due()
        fill_up(volume)
    expected = model.contents
    model.append(bytes(12 * MIB))
    with opened(volume / "data") as store, pytest.raises(StorageError, match="full"):
        store.write(model.take())
    assert load(volume / "data") == expected


def overwrite(store: LogStore, model: Model, volume: Path, rounds: int) -> None:
    """Write 2 MiB in each round, while the state does not grow."""
    for _ in range(rounds):
        fill_up(volume)
        for size in (100, 100 * KIB, MIB, MIB):
            model.append(bytes(size))
            store.write(model.take())
            store.checkpoint_if_due()
        model.checkpoint()
        store.write(model.take())
        while store.collect_garbage():
            pass


@pytest.mark.root
@pytest.mark.parametrize(
    "volume", ["ext4", "xfs", pytest.param("btrfs", marks=pytest.mark.slow)], indirect=True
)
def test_full_volume_can_be_overwritten_indefinitely(volume: Path) -> None:
    model = Model()
    with opened(volume / "data") as store:
        store.reserve(Space(4 * MIB, MIB))
        overwrite(store, model, volume, rounds=12)
    assert load(volume / "data") == model.contents


@pytest.mark.root
@pytest.mark.parametrize("volume", ["btrfs"], indirect=True)
def test_files_that_are_copied_on_write_are_converted_on_a_full_volume(
    volume: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The process that wrote them has crashed, and its reserve is a single extent."""
    model, files = Model(), LogFiles(volume / "data")

    def crash() -> None:
        monkeypatch.setattr(log_store, "overwrite_in_place", lambda _: None)
        store = LogStore(files, NAME)
        store.open()
        for each in transactions:
            store.write(each)
        with files.reserve.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, 12 * MIB)

    transactions = []
    for size in (600 * KIB, 100):
        model.append(bytes(size))
        transactions.append(model.take())
    assert run_in_child(crash) == 0
    fill_up(volume)
    with opened(files.directory) as store:
        store.reserve(Space(4 * MIB, MIB))
        paths = [files.database, files.wal, files.wal_index, files.journal, files.reserve]
        for line in subprocess.check_output(["lsattr", *paths], text=True).splitlines():
            assert "C" in line.split()[0], line
        assert with_lists(read_log(files.directory).contents) == model.contents
        overwrite(store, model, volume, rounds=2)
    assert load(files.directory) == model.contents


def run_in_child(work: Callable[[], None]) -> int:
    """Return the exit status of a process that calls `work` and then ends without cleaning up."""
    process = multiprocessing.get_context("fork").Process(target=lambda: (work(), os._exit(0)))
    process.start()
    process.join()
    with closing(process):
        return process.exitcode


@pytest.mark.root
@pytest.mark.parametrize(
    ("volume", "command"),
    [("xfs", "cp -r --reflink=always data"), ("btrfs", "btrfs -q subvolume snapshot .")],
    indirect=["volume"],
    ids=["xfs", "btrfs"],
)
@pytest.mark.parametrize("gets_space", [False, True])
def test_full_volume_with_a_snapshot_fails_the_write_and_not_the_process(
    volume: Path, command: str, *, gets_space: bool
) -> None:
    """The copy shares every block, including those of the file that SQLite has mapped."""
    model, directory = Model(), volume / "data"
    model.append(bytes(600 * KIB))
    first, before = model.take(), model.contents
    model.append(bytes(600 * KIB))
    second = model.take()

    def write() -> None:
        with opened(directory) as store:
            store.write(first)
            subprocess.check_call([*command.split(), volume / "copy"], cwd=volume)
            fill_up(volume)
            with pytest.raises(StorageError):
                store.write(second)
            if gets_space:
                (volume / "other").unlink()
                subprocess.check_call(["sync", "-f", volume])
                store.write(second)

    assert run_in_child(write) == 0
    (volume / "other").unlink(missing_ok=True)
    subprocess.check_call(["sync", "-f", volume])
    assert load(directory) == (model.contents if gets_space else before)
