"""Persistence for replicated objects: a snapshot and the subsequent operation log, in SQLite.

Transactions are written on the event loop, which is fast, while a worker thread waits for the disk.
Operations applied in the meantime go into the next transaction (group commit). A new snapshot
replaces the previous one only once it is complete. An `ObjectFile` must not be used by two threads
concurrently.
"""

from __future__ import annotations

import asyncio
import os
import sqlite3
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import chain, islice
from typing import Any, Final, NamedTuple, TypeVar

from unisono._base.errors import UsageError
from unisono._base.limits import KIB, MIB
from unisono._linux import forks
from unisono._linux.memory import leak_reference
from unisono.replicated._core.command_machine import CommandMachine
from unisono.replicated._core.plain_values import decode, encode, pack
from unisono.replicated._core.program import name_class
from unisono.replicated._core.replica import ReplicaCore
from unisono.replicated._core.state import Recorded, Saved

T = TypeVar("T")

CHECKPOINT_BYTES: Final = 16 * MIB
"""Size of SQLite's write-ahead log that triggers a checkpoint."""
TRANSACTION_BYTES: Final = 8 * KIB
"""Approximate write-ahead log overhead per transaction."""
LOG_BYTES_MIN: Final = 32 * MIB
"""Log size that triggers a new snapshot, unless the last snapshot was larger."""
RECORDS_PER_STEP: Final = 64
"""Snapshot records per transaction. This bounds the delay for concurrent operations."""
PAGE_CACHE_KIB: Final = 2 * KIB
_TABLES: Final = """
CREATE TABLE IF NOT EXISTS state
    (id INTEGER PRIMARY KEY, copy INTEGER, lineage INTEGER, saved BLOB, program BLOB);
CREATE TABLE IF NOT EXISTS object (id INTEGER PRIMARY KEY, name BLOB);
CREATE TABLE IF NOT EXISTS round
    (lineage INTEGER PRIMARY KEY, epoch INTEGER, nodes BLOB, copies INTEGER);
CREATE TABLE IF NOT EXISTS record
    (copy INTEGER, number INTEGER, data BLOB, PRIMARY KEY (copy, number)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS operation
    (lineage INTEGER, position INTEGER, writer BLOB, number INTEGER, node INTEGER, process INTEGER,
    data BLOB, PRIMARY KEY (lineage, position)) WITHOUT ROWID;
"""


class StoredState(NamedTuple):
    """The snapshot and log loaded from a file."""

    saved: Saved
    program: bytes
    """The fingerprint of the class that wrote the file."""
    records: list[bytes]
    log: list[Recorded]


class ObjectFile:
    """The database of one replicated object, locked for exclusive use by this process."""

    def __init__(self, path: str | os.PathLike[str], name: bytes) -> None:
        """Open or create the file for the object `name`. Raises UsageError on failure."""
        self._path = os.fspath(path)
        self._name = name
        self._snapshot = self._lineage = self._position = 0
        """The current snapshot's number, the log lineage that follows it, and its log position."""
        self._round: tuple[int, int, tuple[int, ...], int] | None = None
        """The last row written to the `round` table, cached because it rarely changes."""
        self._wal_bytes = 0
        """Approximate size of the write-ahead log since the last checkpoint."""
        try:
            with ExitStack() as on_error:
                self._database = sqlite3.connect(
                    self._path, isolation_level=None, check_same_thread=False, timeout=0
                )
                on_error.callback(self._database.close)
                self._database.execute("PRAGMA locking_mode = EXCLUSIVE")
                self._database.execute("PRAGMA journal_mode = WAL")
                # Commits do not fsync; sync() does. SQLite syncs by itself before a checkpoint.
                self._database.execute("PRAGMA synchronous = NORMAL")
                self._database.execute("PRAGMA wal_autocheckpoint = 0")
                self._database.execute(f"PRAGMA cache_size = -{PAGE_CACHE_KIB}")
                self._database.executescript(_TABLES)
                self._wal_fd = os.open(f"{self._path}-wal", os.O_RDONLY | os.O_CLOEXEC)
                on_error.pop_all()
            forks.watch(self)
        except sqlite3.Error as error:
            hint = " (is another process using it?)" if "locked" in str(error) else ""
            raise UsageError(f"cannot open object file {self._path}: {error}{hint}") from error

    def load(self, class_name: str) -> StoredState | None:
        """Return the stored state, or None if the file is new.

        Raises UsageError if the file belongs to another object or class.
        """
        execute = self._database.execute
        execute("INSERT OR IGNORE INTO object VALUES (1, ?)", (self._name,))
        ((name,),) = execute("SELECT name FROM object").fetchall()
        self._check("object", name.decode(errors="replace"), self._name.decode(errors="replace"))
        row = execute("SELECT copy, lineage, saved, program FROM state").fetchone()
        if row is None:
            return None
        self._snapshot, self._lineage, saved, program = row
        self._check("class", name_class(program), class_name)
        (epoch, nodes, copies), *_ = execute(
            "SELECT epoch, nodes, copies FROM round WHERE lineage = ?", (self._lineage,)
        ).fetchall()
        stored = Saved(*decode(saved))._replace(epoch=epoch, nodes=decode(nodes), copies=copies)
        self._position = stored.position
        records = execute(
            "SELECT data FROM record WHERE copy = ? ORDER BY number", (self._snapshot,)
        )
        log = execute(
            "SELECT position, writer, number, node, process, data FROM operation "
            "WHERE lineage = ? AND position > ? ORDER BY position",
            (self._lineage, self._position),
        )
        return StoredState(
            stored,
            program,
            [data for (data,) in records],
            [
                Recorded(position, writer, number, (node, process), data)
                for position, writer, number, node, process, data in log
            ],
        )

    def _check(self, subject: str, stored: str, expected: str) -> None:
        if stored != expected:
            raise UsageError(
                f"{self._path} belongs to {subject} {stored!r}, expected {expected!r}: open it as "
                f"that {subject} or use another file"
            )

    def write(
        self,
        log: list[Recorded],
        saved: Saved,
        records: list[bytes],
        snapshot: PendingSnapshot | None,
    ) -> None:
        """Write operations, the current view and part of a new snapshot in one transaction."""
        execute, executemany = self._database.execute, self._database.executemany
        lineage = self._lineage if snapshot is None else snapshot.lineage
        try:
            execute("BEGIN")
            executemany(
                "INSERT INTO operation VALUES (?, ?, ?, ?, ?, ?, ?)",
                (
                    (
                        lineage,
                        entry.position,
                        entry.writer,
                        entry.number,
                        *entry.sender,
                        entry.operation,
                    )
                    for entry in log
                ),
            )
            if self._round != (current := (lineage, saved.epoch, saved.nodes, saved.copies)):
                row = lineage, saved.epoch, encode(pack(saved.nodes)), saved.copies
                execute("INSERT OR REPLACE INTO round VALUES (?, ?, ?, ?)", row)
                self._round = current
            if snapshot is not None:
                rows = enumerate(records, snapshot.written)
                executemany(
                    "INSERT INTO record VALUES (?, ?, ?)",
                    ((snapshot.number, *row) for row in rows),
                )
                if snapshot.is_complete:
                    self._finish(snapshot)
            execute("COMMIT")
            data = chain((entry.operation for entry in log), records)
            self._wal_bytes += TRANSACTION_BYTES + sum(map(len, data))
        except sqlite3.Error as error:
            raise UsageError(f"replica stopped: cannot write to {self._path}: {error}") from error

    def sync(self) -> None:
        """Flush all committed transactions to disk. This blocks."""
        try:
            os.fdatasync(self._wal_fd)
            if self._wal_bytes > CHECKPOINT_BYTES:
                # RESTART reuses the WAL file: overwriting is faster than appending.
                self._database.execute("PRAGMA wal_checkpoint(RESTART)")
                self._wal_bytes = 0
        except (OSError, sqlite3.Error) as error:
            raise UsageError(f"replica stopped: cannot sync {self._path}: {error}") from error

    def prune(self) -> None:
        """Delete obsolete snapshots and log entries. This blocks."""
        try:
            self._database.execute("DELETE FROM record WHERE copy != ?", (self._snapshot,))
            self._database.execute(
                "DELETE FROM operation WHERE lineage != ? OR position <= ?",
                (self._lineage, self._position),
            )
        except sqlite3.Error as error:
            raise UsageError(f"replica stopped: cannot prune {self._path}: {error}") from error

    def begin_snapshot(self, saved: Saved, program: bytes, *, new_lineage: bool) -> PendingSnapshot:
        """Start a new snapshot. Call `prune` first.

        `new_lineage` means that the state did not result from the logged operations, as after a
        state transfer.
        """
        return PendingSnapshot(self._snapshot + 1, self._lineage + new_lineage, saved, program)

    def _finish(self, snapshot: PendingSnapshot) -> None:
        execute = self._database.execute
        saved = encode(pack(tuple(snapshot.saved)))
        execute(
            "INSERT OR REPLACE INTO state VALUES (1, ?, ?, ?, ?)",
            (
                snapshot.number,
                snapshot.lineage,
                saved,
                snapshot.program,
            ),
        )
        self._snapshot, self._lineage = snapshot.number, snapshot.lineage
        self._position = snapshot.saved.position

    def disown(self) -> None:
        """Abandon the connection after a fork, since closing it would delete the parent's WAL."""
        leak_reference(self._database)
        self._database = sqlite3.connect(":memory:")
        self._database.close()  # later writes raise an error

    def close(self) -> None:
        """Close the database and release its lock."""
        os.close(self._wal_fd)
        self._database.close()


class PendingSnapshot:
    """A snapshot that is being written."""

    def __init__(self, number: int, lineage: int, saved: Saved, program: bytes) -> None:
        self.number = number
        self.lineage = lineage
        self.saved = saved
        self.program = program
        self.written = 0
        """The number of records written so far."""
        self.written_bytes = 0
        self.is_complete = False


class LogWriter:
    """Persists one replica's operations and snapshots, using a worker thread for disk waits."""

    def __init__(self, file: ObjectFile, core: ReplicaCore, machine: CommandMachine[Any]) -> None:
        self._file = file
        self._core = core
        self._machine = machine
        self._thread = ThreadPoolExecutor(1, "unisono-file")
        self._snapshot: PendingSnapshot | None = None
        self._records: Iterator[bytes] = iter(())
        self._new_lineage = False
        """Whether the file holds a superseded state until the pending snapshot is complete."""
        self._has_log = False
        """Whether the file has log entries after its snapshot."""
        self._log_bytes = self._snapshot_bytes = self._position = 0
        """The sizes of the log and the snapshot, and the position of the last logged operation."""

    async def _run_in_thread(self, function: Callable[..., T], *arguments: Any) -> T:
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._thread, function, *arguments)

    async def restore(self) -> None:
        """Load the stored snapshot and log into the replica."""
        stored = await self._run_in_thread(self._file.load, name_class(self._machine.program))
        if stored is None:
            self._core.is_replaced = True  # so that the initial state gets a snapshot
            return
        machine = self._machine
        if stored.log and (change := machine.find_difference(stored.program, machine.program)):
            raise UsageError(
                "cannot replay the object file's log, because a different version of the class "
                f"wrote it ({change.partition(':')[0]}): run that version once more and shut it "
                "down cleanly"
            )
        machine.load(iter(stored.records))
        self._core.resume(stored.saved, stored.log)
        self._log_bytes = sum(len(entry.operation) for entry in stored.log)
        self._has_log = bool(stored.log)

    async def run(self, changed: asyncio.Event, on_stored: Callable[[], None]) -> None:
        """Persist operations when `changed` is set, and call `on_stored` once they are durable."""
        while True:
            await changed.wait()
            changed.clear()
            while self._core.log or self._snapshot is not None or self._core.is_replaced:
                if await self._step():
                    on_stored()

    async def _step(self) -> bool:
        """Write and sync one transaction. Return True if the file now has the current lineage."""
        core = self._core
        assert core.log is not None
        if core.is_replaced or (self._snapshot is None and self._needs_snapshot()):
            await self._run_in_thread(self._file.prune)
            self._begin_snapshot()
        snapshot = self._snapshot
        records = [*islice(self._records, RECORDS_PER_STEP)]
        log = [*core.log]
        core.log.clear()
        name, saved = core.round_name, core.save()
        if log:
            self._position = log[-1].position
        if snapshot is not None:
            snapshot.is_complete = len(records) < RECORDS_PER_STEP
        position = self._position
        self._file.write(log, saved, records, snapshot)
        self._log_bytes += sum(len(entry.operation) for entry in log)
        self._has_log |= bool(log)
        await self._run_in_thread(self._file.sync)
        if snapshot is not None:
            snapshot.written += len(records)
            snapshot.written_bytes += sum(map(len, records))
            if snapshot.is_complete:
                self._snapshot, self._new_lineage = None, False
                self._has_log = position > snapshot.saved.position
                self._log_bytes, self._snapshot_bytes = 0, snapshot.written_bytes
        is_current = not (self._new_lineage or core.is_replaced)  # may have changed during sync
        if is_current:
            core.stored(name, position)
        return is_current

    def _needs_snapshot(self) -> bool:
        return self._log_bytes > max(LOG_BYTES_MIN, self._snapshot_bytes)

    def _begin_snapshot(self) -> None:
        core = self._core
        assert core.log is not None
        self._new_lineage |= core.is_replaced
        core.is_replaced = False
        new_lineage, saved = self._new_lineage, core.save()
        self._records = iter(self._machine.snapshot())
        if new_lineage:
            log = [entry for entry in core.log if entry.position > saved.position]
            core.log.clear()
            core.log.extend(log)
            self._position = saved.position
        elif core.log:  # older operations are needed until the new snapshot is complete
            self._file.write([*core.log], saved, [], None)
            self._position = core.log[-1].position
            core.log.clear()
        program = self._machine.program
        self._snapshot = self._file.begin_snapshot(saved, program, new_lineage=new_lineage)

    async def finish(self) -> None:
        """Write a final snapshot, so that later versions need not replay the log."""
        await self._run_in_thread(self._file.prune)  # also waits for the worker's queued calls
        has_unwritten = self._core.log or self._core.is_replaced or self._snapshot is not None
        if has_unwritten or self._has_log:
            self._begin_snapshot()
            while self._snapshot is not None:
                await self._step()

    def close(self) -> None:
        """Stop the worker thread and close the file."""
        self._thread.shutdown()
        self._file.close()
