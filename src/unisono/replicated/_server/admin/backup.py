"""Backups of a running member."""

import asyncio
from collections.abc import Collection, Iterator, Mapping
from concurrent.futures import Future, wait
from pathlib import Path
from typing import Final

from unisono._base.errors import StorageError
from unisono._base.inline_calls import run_inline
from unisono._base.limits import KIB
from unisono.replicated._log.driver import ReplicaDriver
from unisono.replicated._log.storage import maintenance
from unisono.replicated._log.storage.backup_file import encode_backup
from unisono.replicated._log.storage.layout import list_logs
from unisono.replicated._log.storage.records import Progress, storage_errors
from unisono.replicated._server.admin.waiting import catch_up, wait_until

BATCH_BYTES: Final = 256 * KIB
"""The size of the records that are encoded before the event loop gets control again."""
CHECK_INTERVAL_SECONDS: Final = 1.0


async def flush(drivers: Collection[ReplicaDriver]) -> None:
    """Wait until each replica, and its store, has every write that was committed before the call.

    A write is committed once a majority has stored it, which need not include this member.
    """
    for driver in drivers:
        await catch_up(driver)
        if driver.core.settings.is_durable:
            await _wait_until_stored(driver, driver.core.state.commit)


async def _wait_until_stored(driver: ReplicaDriver, index: int) -> None:
    await wait_until(driver, lambda: driver.core.state.stored_index >= index)


async def back_up_files(data_dir: Path, file: Path, progress: Progress | None) -> None:
    """Back up all logs in a data directory, including those of objects that are not open."""
    with _Worker(progress) as worker:
        await asyncio.to_thread(maintenance.backup, data_dir, file, worker.report)


async def back_up_memory(
    drivers: Mapping[bytes, ReplicaDriver], file: Path, progress: Progress | None
) -> None:
    """Back up the current state of running replicas, which go on executing writes meanwhile."""
    with _Worker(progress) as worker:
        taken = _take_snapshots(drivers).items()
        snapshots = {name: (header, worker.fetch(iter(each))) for name, (header, each) in taken}
        await asyncio.to_thread(maintenance.write_backup, file, snapshots, worker.report)


async def stream_backup(
    drivers: Mapping[bytes, ReplicaDriver], data_dir: Path | None
) -> Iterator[bytes]:
    """Return the contents of a backup file, which are encoded as they are consumed."""
    if data_dir is not None:
        with storage_errors("read", data_dir):
            has_closed_logs = len(await asyncio.to_thread(list_logs, data_dir)) > len(drivers)
        if has_closed_logs:
            return encode_backup(await asyncio.to_thread(maintenance.collect_files, data_dir))
    return encode_backup(maintenance.collect_snapshots(_take_snapshots(drivers)))


def _take_snapshots(drivers: Mapping[bytes, ReplicaDriver]) -> dict[bytes, maintenance.Snapshot]:
    if any(driver.core.state.is_damaged for driver in drivers.values()):
        raise StorageError("cannot back up this member: its data is being repaired")
    return {name: driver.core.state.executor.snapshot() for name, driver in drivers.items()}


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
