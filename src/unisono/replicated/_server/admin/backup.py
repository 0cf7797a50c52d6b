"""Backups of a running member."""

import asyncio
from collections.abc import Iterator
from concurrent.futures import Future, wait
from pathlib import Path
from typing import Final

from unisono._base.errors import StorageError
from unisono._base.inline_calls import run_inline
from unisono._base.limits import KIB
from unisono.replicated._log.driver import ReplicaDriver
from unisono.replicated._log.storage import maintenance
from unisono.replicated._log.storage.backup_file import encode_backup
from unisono.replicated._log.storage.records import Progress
from unisono.replicated._server.admin.waiting import catch_up, wait_until

BATCH_BYTES: Final = 256 * KIB
"""The size of the records that are encoded before the event loop gets control again."""
CHECK_INTERVAL_SECONDS: Final = 1.0


async def flush(driver: ReplicaDriver) -> int:
    """Wait until the store has every write that was committed before the call; return its index.

    A write is committed once a majority has stored it, which need not include this member.
    """
    await catch_up(driver)
    index = driver.core.state.commit
    await wait_until(driver, lambda: driver.core.state.stored_index >= index)
    return index


async def write_backup(
    driver: ReplicaDriver, name: bytes, file: Path, progress: Progress | None
) -> None:
    """Back up the current state of a running replica, which goes on executing writes meanwhile."""
    with _Worker(progress) as worker:
        header, records = _take_snapshot(driver)
        snapshot = header, worker.fetch(iter(records))
        await asyncio.to_thread(maintenance.write_backup, file, name, snapshot, worker.report)


def stream_backup(driver: ReplicaDriver, name: bytes) -> Iterator[bytes]:
    """Return the contents of a backup file, which are encoded as they are consumed."""
    return encode_backup(maintenance.collect_snapshot(name, _take_snapshot(driver)))


def _take_snapshot(driver: ReplicaDriver) -> maintenance.Snapshot:
    if driver.core.state.is_damaged:
        raise StorageError("cannot back up this member: its data is being repaired")
    return driver.core.state.executor.snapshot()


class _Worker:
    """The link from a worker thread to the event loop. Leaving the block aborts the thread."""

    def __init__(self, progress: Progress | None) -> None:
        self._loop = asyncio.get_running_loop()
        self._is_inline = run_inline.get()
        self._progress = progress
        self._is_abandoned = False

    def __enter__(self) -> "_Worker":
        return self

    def __exit__(self, *_: object) -> None:
        self._is_abandoned = True

    def report(self, done: int, total: int) -> None:
        """Pass a progress report on to the event loop."""
        self._check()
        if self._progress is not None:
            self._loop.call_soon_threadsafe(self._progress, done, total)

    def fetch(self, records: Iterator[bytes]) -> Iterator[bytes]:
        """Yield records that only the event loop may produce, because it owns the objects."""
        while batch := _take_batch(records) if self._is_inline else self._request_batch(records):
            yield from batch

    def _request_batch(self, records: Iterator[bytes]) -> list[bytes]:
        batch: Future[list[bytes]] = Future()

        def produce() -> None:
            try:
                batch.set_result(_take_batch(records))
            except Exception as error:  # noqa: BLE001  # raised again in the thread
                batch.set_exception(error)

        self._loop.call_soon_threadsafe(produce)
        while not wait([batch], CHECK_INTERVAL_SECONDS).done:
            self._check()  # the loop may have stopped for good
        return batch.result()

    def _check(self) -> None:
        if self._is_abandoned:
            raise StorageError("the backup was cancelled")


def _take_batch(records: Iterator[bytes]) -> list[bytes]:
    batch, size = [], 0
    for record in records:
        batch.append(record)
        size += len(record)
        if size >= BATCH_BYTES:
            break
    return batch
