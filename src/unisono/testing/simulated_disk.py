"""The disk of a simulated node: the real store and real files, with virtual latency and faults."""

import asyncio
from pathlib import Path
from random import Random
from typing import Final

from unisono._base.errors import StorageError
from unisono.replicated._log.interfaces import Loader
from unisono.replicated._log.protocol.storage import Contents, Transaction
from unisono.replicated._log.storage.database import PAGE_BYTES
from unisono.replicated._log.storage.layout import LogFiles
from unisono.replicated._log.store import ThreadedStore
from unisono.testing.process import ProcessState

LATENCY_SECONDS: Final = (0.000_1, 0.001)
"""The range of the time until a write is durable, and again of the time until it returns."""
POLL_SECONDS: Final = 0.02


class SimulatedDisk:
    """The logs that the processes of one node have opened."""

    def __init__(self, random: Random) -> None:
        self.is_full = False
        self.delay_seconds = 0.0
        """The additional latency of each write, which may be infinite."""
        self._random = random
        self._logs: dict[LogFiles, None] = {}

    def open_store(self, process: ProcessState, files: LogFiles, name: bytes) -> "SimulatedStore":
        """Return a store that stops writing when `process` is killed."""
        self._logs[files] = None
        store = SimulatedStore(self, process, files, name)
        process.on_kill.append(store.abort)
        return store

    def draw_latency(self) -> float:
        """Return a random latency in seconds."""
        return self._random.uniform(*LATENCY_SECONDS)

    def wipe(self) -> None:
        """Delete the files of all logs, and nothing else."""
        for files in self._logs:
            for path in (files.database, files.wal, files.wal_index, files.journal, files.witness):
                path.unlink(missing_ok=True)

    def damage(self) -> None:
        """Overwrite a random page of each database."""
        for path in (files.database for files in self._logs if files.database.exists()):
            _overwrite_page(path, self._random)


def _overwrite_page(path: Path, random: Random) -> None:
    with path.open("r+b") as file:
        file.seek(random.randrange(0, max(path.stat().st_size, 1), PAGE_BYTES))
        file.write(random.randbytes(PAGE_BYTES))


class SimulatedStore(ThreadedStore):
    """A store whose writes take virtual time, so that a crash can interrupt them."""

    def __init__(
        self, disk: SimulatedDisk, process: ProcessState, files: LogFiles, name: bytes
    ) -> None:
        super().__init__(files, name)
        self._disk = disk
        self._process = process

    async def open(self, load: Loader | None = None) -> Contents:
        """Lock and verify the store, creating it if necessary. Raises StorageError."""
        await self._process.block_if_killed()
        return await super().open(load)

    async def _accept(self) -> None:
        await self._process.block_if_killed()
        await super()._accept()
        self._log.disable_fsync()

    async def write(self, transaction: Transaction) -> None:
        """Make a transaction durable. Raises StorageError if the disk is full."""
        disk, waited = self._disk, 0.0
        await asyncio.sleep(disk.draw_latency())
        while waited < disk.delay_seconds and self._process.is_alive:
            await asyncio.sleep(POLL_SECONDS)
            waited += POLL_SECONDS
        if not self._process.is_alive:
            raise asyncio.CancelledError
        if disk.is_full:
            raise StorageError(f"cannot write to {self.location}: No space left on device")
        await super().write(transaction)
        await asyncio.sleep(disk.draw_latency())

    def abort(self) -> None:
        """Release the files immediately, as the kernel does for a killed process."""
        self._log.abort()
