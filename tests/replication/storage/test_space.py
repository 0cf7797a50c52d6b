"""Tests of the memory and the disk space that a real store takes."""

import asyncio
import shutil
import subprocess
import tracemalloc
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.replication.storage.model import NAME, Model, load, opened
from unisono._base.errors import StorageError
from unisono._base.limits import KIB, MIB
from unisono.replication.protocol.settings import Space
from unisono.replication.protocol.storage import Contents
from unisono.replication.storage import log_store
from unisono.replication.storage.layout import LogFiles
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


@pytest.fixture
def volume(tmp_path: Path) -> Iterator[Path]:
    if subprocess.call(["mount", "-t", "tmpfs", "-o", "size=24m,mode=700", "volume", tmp_path]):
        pytest.skip("cannot mount a file system")
    yield tmp_path
    subprocess.check_call(["umount", "--lazy", tmp_path])


def fill_up(volume: Path) -> None:
    with suppress(OSError), (volume / "other").open("ab") as file:
        while True:
            file.write(bytes(MIB))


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
