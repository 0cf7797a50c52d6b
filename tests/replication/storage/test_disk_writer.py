"""Tests of the hand-over of transactions to a store's thread."""

import asyncio
import threading
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.replication.storage.model import NAME, Model
from unisono._base.errors import StorageError
from unisono.replication import disk_writer
from unisono.replication.disk_writer import DiskWriter
from unisono.replication.storage.log_store import LogStore
from unisono.replication.store import open_store


class Harness:
    """A writer with a real store, and a core that always has a transaction."""

    def __init__(self, directory: Path) -> None:
        take = Model().take
        self.core = Mock(take_transaction=lambda **_: take(), close=Mock(return_value=[]))
        self.core.state.writes = Mock(is_dirty=False, measure_state=int)
        self.core.state.prepare_transaction = list
        self.polled = asyncio.Semaphore(0)
        self.store = open_store(directory, NAME)
        self.writer = DiskWriter(
            self.core, self.store, on_stored=self.polled.release, on_status=Mock()
        )

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None, None]:
        await self.store.open()
        task = asyncio.create_task(self.writer.run())
        try:
            await self.polled.acquire()
            yield
            self.writer.close()
            await task
        finally:
            task.cancel()
            await self.store.close()


async def test_close_waits_for_the_only_write_in_flight(tmp_path: Path) -> None:
    harness = Harness(tmp_path)
    async with harness.running():
        harness.writer.start()
        harness.writer.start()
    assert harness.core.on_stored.call_count == 2
    harness.core.close.assert_called_once()


async def test_refused_write_suspends_the_replica_and_is_retried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness, full = Harness(tmp_path), StorageError("full")
    write = Mock(side_effect=[full, full, None])
    monkeypatch.setattr(LogStore, "write", write)
    monkeypatch.setattr(disk_writer, "WRITE_RETRY_SECONDS", 0)
    async with harness.running():
        errors = [harness.writer.error]
        await harness.polled.acquire()
    assert [*errors, harness.writer.error] == [full, None]
    assert write.call_args_list == 3 * [write.call_args]
    assert harness.core.suspend.call_count == harness.core.on_stored.call_count == 1


async def test_error_of_the_core_is_fatal(tmp_path: Path) -> None:
    harness = Harness(tmp_path)
    harness.core.on_stored.side_effect = [None, StorageError("unsupported operation")]
    with pytest.raises(StorageError, match="unsupported operation"):
        async with harness.running():
            harness.writer.start()


async def test_slow_write_is_reported_while_it_lasts_and_afterwards(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    warned = threading.Event()
    warning = Mock(side_effect=lambda *_: warned.set())
    monkeypatch.setattr(disk_writer, "LOG", Mock(warning=warning))
    monkeypatch.setattr(disk_writer, "SLOW_WRITE_SECONDS", 0)
    monkeypatch.setattr(LogStore, "write", lambda *_: warned.wait())
    async with Harness(tmp_path).running():
        during, afterwards = (call.args[0] for call in warning.call_args_list)
    assert "still writing" in during
    assert "took" in afterwards
