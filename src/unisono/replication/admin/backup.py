"""Backups of a running member, and the downloads that carry large results to a client."""

import asyncio
from collections.abc import Iterable, Iterator
from concurrent.futures import Future, wait
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from unisono._base.errors import StorageError, UsageError
from unisono._base.inline_calls import run_inline
from unisono._base.limits import KIB
from unisono._os.entropy import random_bytes
from unisono.replication.admin.waiting import catch_up, wait_until
from unisono.replication.driver import ReplicaDriver
from unisono.replication.storage import maintenance
from unisono.replication.storage.backup_file import encode_backup
from unisono.replication.storage.records import Progress

BATCH_BYTES: Final = 256 * KIB
"""The size of the records that are encoded before the event loop gets control again."""
CHECK_INTERVAL_SECONDS: Final = 1.0
PART_BYTES: Final = 256 * KIB
DOWNLOADS_MAX: Final = 4
"""A further download replaces the one that has been idle for longest."""
IDLE_SECONDS_MAX: Final = 60.0
_TICKET_BYTES: Final = 16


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


@dataclass(slots=True)
class _Download:
    parts: Iterator[bytes]
    number: int = -1
    part: bytes = b""


class Downloads:
    """A member's downloads. A ticket is a secret that entitles its holder to one of them."""

    def __init__(self) -> None:
        self._open: dict[bytes, tuple[_Download, asyncio.TimerHandle]] = {}

    def open(self, pieces: Iterable[bytes]) -> bytes:
        """Return the ticket for some data, which is consumed only as fast as it is read."""
        if len(self._open) >= DOWNLOADS_MAX:
            self._take(next(iter(self._open)))
        self._keep(ticket := random_bytes(_TICKET_BYTES), _Download(_cut(pieces)))
        return ticket

    def read(self, ticket: bytes, number: int) -> bytes:
        """Return the next part, or the last one again. An empty part marks the end."""
        download = self._take(ticket) if ticket in self._open else None
        if download is None or number - download.number not in (0, 1):
            raise UsageError("the transfer from the member was interrupted: try again")
        if number > download.number:
            download.number, download.part = number, next(download.parts, b"")
        self._keep(ticket, download)  # not after an error, which would then look like the end
        return download.part

    def _keep(self, ticket: bytes, download: _Download) -> None:
        timer = asyncio.get_running_loop().call_later(IDLE_SECONDS_MAX, self._take, ticket)
        self._open[ticket] = download, timer

    def _take(self, ticket: bytes) -> _Download:
        download, timer = self._open.pop(ticket)
        timer.cancel()
        return download


def _cut(pieces: Iterable[bytes]) -> Iterator[bytes]:
    buffer = bytearray()
    for piece in pieces:
        buffer += piece
        while len(buffer) >= PART_BYTES:
            yield bytes(buffer[:PART_BYTES])
            del buffer[:PART_BYTES]
    yield bytes(buffer)
