"""A log that is open for writing: locking, recovery, transactions and the reclaiming of space.

`LogStore` locks, verifies and recovers the files. It passes transactions to a `Writer`, and retries
those that lack space with blocks from its `Reserve`.
"""

from __future__ import annotations

import sqlite3
from collections import deque
from contextlib import ExitStack, closing, suppress
from functools import partial
from time import monotonic
from typing import Any, Final

from msgspec import DecodeError, msgpack
from msgspec.structs import replace

from unisono._base.errors import StorageError
from unisono._base.limits import KIB, MIB
from unisono._os import forks
from unisono._os.entropy import random_bytes
from unisono._os.linux.memory import leak_reference
from unisono.replication.protocol.log import LogEntry
from unisono.replication.protocol.settings import Space
from unisono.replication.protocol.storage import (
    AppendEntries,
    Contents,
    InstallSnapshot,
    Metadata,
    StageChunk,
    Transaction,
    Volume,
)
from unisono.replication.storage.copy_on_write import WalIndex, overwrite_in_place
from unisono.replication.storage.journal import JournalWriter
from unisono.replication.storage.layout import (
    LogFiles,
    check_layout,
    exists,
    prepare_directory,
)
from unisono.replication.storage.records import (
    COMMIT,
    STORE_ID_BYTES,
    Extent,
    Manifest,
    connect,
    connect_read_only,
    create_database,
    cut_into_batches,
    decode_entries,
    prepare_for_writing,
    seal,
    storage_errors,
)
from unisono.replication.storage.reserve import Reserve, lacks_space
from unisono.replication.storage.verification import (
    StoredLog,
    WitnessWriter,
    create_witness,
    read_witness,
)

FILE_CHECK_SECONDS: Final = 1.0
"""The minimum interval between checks that the files still exist. Each one releases the GIL."""
CHECKPOINT_BYTES: Final = 4 * MIB
"""The size of the WAL at which it is checkpointed. It bounds the delay of the next transaction."""
GARBAGE_STEP_BYTES: Final = MIB
"""The garbage that a transaction deletes, in addition to twice the size of its own data."""
FREE_BYTES_MIN: Final = 8 * MIB
"""The free space that stays in the file for reuse, in addition to twice the snapshot's size."""
_TRANSACTION_PAGES: Final = 4
_KEY_MAX: Final = 2**63 - 1


class LogStore:
    """One log, open for writing. Use it from one thread at a time."""

    def __init__(self, files: LogFiles, name: bytes, *, is_locked: bool = False) -> None:
        """Prepare to open the log `name`. `is_locked` means that the caller holds the directory."""
        self._files = files
        self._name = name
        self._locks_directory = not is_locked
        self._resources = ExitStack()
        self._reading = ExitStack()
        """Holds the read-only connection, from `read` until `accept`."""
        self._reserve = Reserve(files)
        self._witness: WitnessWriter | None = None
        self._database: sqlite3.Connection | None = None
        self._journal: JournalWriter | None = None
        self._stored: StoredLog | None = None
        self._writer: Writer | None = None
        self._inodes: list[int] = []
        self._next_check = 0.0

    def open(self) -> Contents:
        """Call `read` and `accept`, for a caller that has no checks of its own."""
        contents = self.read()
        self.accept()
        return contents

    def read(self, *, streams: bool = False) -> Contents:
        """Lock and verify the log without changing any file. Raises StorageError.

        With `streams`, the chunks and entries are not kept in memory. They are read once more as
        the caller consumes them, which it must do before `accept`.
        """
        forks.watch(self)
        with storage_errors("open", self._files.database), ExitStack() as resources:
            if self._locks_directory:
                self._lock_directory(resources)
            contents = self._read(resources, streams)
            self._resources = resources.pop_all()
        return contents

    def accept(self) -> None:
        """Create or recover the log that has been read, and allow writes.

        Even closing a writable connection moves the WAL into the database, so every refusal of
        the contents must come before this.

        Raises:
            StorageError: If that fails. The log is then closed.
        """
        stored, self._stored = self._stored, None
        assert stored is not None
        with storage_errors("open", self._files.database), self._resources as resources:
            self._reading.close()
            overwrite_in_place(self._files)
            self._reserve.release()  # a damaged log needs new files
            self._writer = self._recover(stored, resources)
            self._inodes = self._identify_files()
            self._resources = resources.pop_all()

    def _lock_directory(self, resources: ExitStack) -> None:
        directory = self._files.directory
        prepare_directory(directory)
        resources.enter_context(self._reserve.lock_directory())
        check_layout(directory)

    def _read(self, resources: ExitStack, streams: bool) -> Contents:
        files = self._files
        spools = (deque[Any](maxlen=0),) * 2 if streams else ([], [])
        stored = self._stored = StoredLog(files, read_witness(files.witness), *spools)
        self._witness = self._database = database = None
        if stored.witness is not None:
            self._witness = resources.enter_context(closing(WitnessWriter(files.witness)))
        if stored.check_file() and stored.check_header():
            reading = resources.enter_context(self._reading)
            database = reading.enter_context(connect_read_only(files, is_owner=True))
            stored.read(database)
        stored.check_is_recognised()
        if (manifest := stored.best_manifest) and manifest.name != self._name:
            found, expected = (
                each.decode(errors="replace") for each in (manifest.name, self._name)
            )
            raise StorageError(
                f"{files.database} holds the log {found!r}, expected {expected!r}: open it with "
                "the namespace or group name that created it, or use another data directory"
            )
        return stored.stream(database) if streams and database else stored.to_contents()

    def _recover(self, stored: StoredLog, resources: ExitStack) -> Writer:
        """Create or replace what is unusable. A crash at any point leaves the same findings."""
        files, witness = self._files, self._witness
        witnessed = stored.witnessed
        if witness is None:
            # With a new store ID, an existing database keeps looking rolled back.
            has_history = bool(stored.manifest or stored.new_damage)
            witnessed = Manifest(self._name, random_bytes(STORE_ID_BYTES), None, int(has_history))
            create_witness(files.witness, witnessed)
            witness = resources.enter_context(closing(WitnessWriter(files.witness)))
        manifest = stored.best_manifest or Manifest(self._name, random_bytes(STORE_ID_BYTES))
        store_id = (witnessed or manifest).store_id
        # No record that is left in the journal may seem to follow the next transaction.
        sequence = max(
            manifest.sequence, (witnessed or manifest).sequence, stored.durable_sequence(store_id)
        )
        manifest = replace(manifest, store_id=store_id, sequence=sequence)
        if stored.new_damage:
            manifest = _describe_damage(manifest, stored, files.set_aside())
        if stored.manifest is None or stored.new_damage:
            create_database(files.database, manifest)
        index = resources.enter_context(closing(WalIndex(files.wal_index)))
        database = self._database = connect(files.database)
        resources.callback(_close_database, database, index)
        self._reserve.run(partial(_prepare_database, database, index))
        manifest = replace(manifest, witness=witness.file_id, is_rolled_back=False)
        journal = JournalWriter(
            files.journal, store_id, [] if manifest.damage else stored.journaled
        )
        self._journal = resources.enter_context(closing(journal))
        return Writer(database, index, journal, witness, manifest)

    def write(self, transaction: Transaction) -> None:
        """Make a transaction durable. After StorageError, the caller may try it again."""
        if self._writer is None:
            raise StorageError(f"cannot write to {self._files.database}: it is not open")
        try:
            if monotonic() >= self._next_check:
                self._check_files()
            self._writer.write(transaction)
        except (OSError, sqlite3.Error) as error:
            self.checkpoint_if_due()
            with storage_errors("write to", self._files.database):
                self._reserve.retry(partial(self._writer.write, transaction), error)

    def reserve(self, space: Space) -> Volume:
        """Keep up to `space` from other programs, and measure the volume. Raises StorageError."""
        with storage_errors("measure", self._files.directory):
            self._check_files()
            self._reserve.target = space
            self._reserve.refill()
            return self._reserve.measure()

    def collect_garbage(self) -> bool:
        """Reclaim some space while there is nothing to write. Return True if there was any."""
        if (writer := self._writer) is None or not writer.is_untidy:
            return False
        assert writer.metadata is not None
        writer.is_untidy = False
        with suppress(StorageError):  # the next write reports it
            self.write(Transaction(writer.metadata, []))
        if not writer.is_untidy:
            writer.wal_room = 0  # only a checkpoint of the WAL shrinks the file
        self.checkpoint_if_due()
        return True

    def _check_files(self) -> None:
        """Refuse to write to deleted files, which would accept data that no restart could find."""
        if self._identify_files() != self._inodes:
            raise StorageError(
                f"{self._files.database}, its journal or its witness has been deleted, moved or "
                "replaced: restart the member"
            )
        self._next_check = monotonic() + FILE_CHECK_SECONDS

    def has_lost_files(self) -> bool:
        """Return True if a file of the open log has been deleted, moved or replaced."""
        try:
            return self._writer is not None and self._identify_files() != self._inodes
        except OSError:  # writes report the errors of the disk, which may recover
            return False

    def _identify_files(self) -> list[int]:
        paths = self._files.database, self._files.wal, self._files.journal, self._files.witness
        return [path.stat().st_ino for path in paths if exists(path)]

    def disable_fsync(self) -> None:
        """Stop flushing commits to the disk. Only for simulations, which the kernel outlives."""
        assert self._database is not None
        self._database.execute("PRAGMA synchronous = OFF")
        assert self._journal is not None
        self._journal.disable_fsync()

    def checkpoint_if_due(self) -> None:
        """Recycle the WAL if it is large. Call this after reporting the result of each write."""
        if self._writer is not None and self._writer.wal_room <= 0:
            # The WAL keeps the data, and a lasting error fails a write.
            with suppress(OSError, sqlite3.Error):
                self._reserve.run(self._writer.checkpoint)
            self._reserve.refill()

    def close(self) -> None:
        """Move the journal into the database and release the log. This is idempotent."""
        forks.check()
        try:
            if self._writer is not None:
                with suppress(OSError, sqlite3.Error, StorageError):  # the journal keeps the data
                    self._check_files()
                    self._reserve.note_size()
                    self._writer.finish()
                    self._writer.close()
                    self._reserve.refill()  # takes over the blocks of the WAL
        finally:
            self.abort()

    def abort(self) -> None:
        """Close the files and release their locks, without another transaction."""
        forks.check()
        self._writer = self._stored = None
        self._resources.close()

    def disown(self) -> None:
        """Abandon the connection after a fork, since closing it could delete the parent's WAL."""
        leak_reference((self._database, self._resources))
        self._writer, self._resources = None, ExitStack()


def _prepare_database(database: sqlite3.Connection, index: WalIndex) -> None:
    index.allocate()
    prepare_for_writing(database)


def _close_database(database: sqlite3.Connection, index: WalIndex) -> None:
    try:
        index.allocate()
    except OSError as error:
        if lacks_space(error):
            leak_reference(database)  # closing checkpoints the WAL, which could raise SIGBUS
            return
    database.close()


def _describe_damage(manifest: Manifest, stored: StoredLog, set_aside: int) -> Manifest:
    """Return the manifest of the empty database that stands in for a damaged one."""
    return replace(
        manifest,
        snapshot=Extent(0),
        key_offset=0,
        obsolete_key=0,
        damage=stored.new_damage,
        set_aside=manifest.set_aside or set_aside,
        is_rolled_back=stored.is_rolled_back,
    )


class Writer:
    """Turns transactions into records of the journal if they are small appends, and else into rows.

    Installing a snapshot changes only the manifest, so it takes constant time. The rows that it
    supersedes are deleted a few at a time by later transactions.
    """

    def __init__(
        self,
        database: sqlite3.Connection,
        index: WalIndex,
        journal: JournalWriter,
        witness: WitnessWriter,
        manifest: Manifest,
    ) -> None:
        self._database = database
        self._index = index
        self._journal = journal
        self._witness = witness
        self._manifest = manifest
        self._staged: Extent | None = None
        self._has_garbage = True
        self._data_bytes = 0
        """The size of the rows that the current transaction adds."""
        self._has_written = False
        self.is_untidy = False
        """Whether the last transaction has succeeded, but has left garbage."""
        self._page_bytes: int = database.execute("PRAGMA page_size").fetchone()[0]
        self.wal_room = CHECKPOINT_BYTES
        """About how many more bytes the WAL takes before `checkpoint` is due."""

    @property
    def metadata(self) -> Metadata | None:
        """The metadata of the last transaction."""
        return self._manifest.metadata

    def write(self, transaction: Transaction) -> None:
        """Commit a transaction. If that raises, the caller may try it again."""
        manifest = self._manifest
        stored, entries = manifest.metadata, self._find_plain_append(transaction)
        if stored is None or entries is None:
            sealed = self._write_rows(transaction, None)
        else:
            manifest = replace(
                manifest, sequence=manifest.sequence + 1, metadata=transaction.metadata
            )
            sealed = seal(manifest)
            if self._journal.append(sealed, stored.head, entries):
                self._manifest = manifest
            else:
                sealed = self._write_rows(transaction, entries)
        try:
            self._witness.update(sealed)
        except OSError:
            return  # the transaction is durable, and an older bound is still valid

    def finish(self) -> None:
        """Leave a database that is complete without the journal, unless nothing was written."""
        if self._has_written and (metadata := self._manifest.metadata):
            sealed = self._write_rows(Transaction(metadata, []), [])
            self._witness.update(sealed, is_last=True)
            self._journal.truncate()

    def _find_plain_append(self, transaction: Transaction) -> list[LogEntry] | None:
        """Return the entries, if any, of a transaction that only extends the log, or else None."""
        stored, (metadata, changes) = self._manifest.metadata, transaction
        if self._has_garbage or stored is None:
            return None
        if not changes:
            return [] if metadata.head == stored.head else None
        change = changes[0]
        if change is changes[-1] and type(change) is AppendEntries and (entries := change.entries):
            return entries if entries[0].index == stored.head.index + 1 else None
        return None

    def _write_rows(self, transaction: Transaction, appended: list[LogEntry] | None) -> bytes:
        """Commit the journal's entries and a transaction to the database, and return the manifest.

        `appended` is the result of `_find_plain_append`.
        """
        before, self._data_bytes = (self._manifest, self._staged), 0
        try:
            self._index.allocate()
            key, data = self._begin(transaction, appended)
            sequence = self._manifest.sequence + 1
            self._manifest = replace(
                self._manifest, sequence=sequence, metadata=transaction.metadata
            )
            sealed = seal(self._manifest)
            self._database.execute(COMMIT, (sealed, key, data))
            self._database.commit()
        except BaseException:
            self._manifest, self._staged = before
            self._has_garbage, self.is_untidy = True, False
            self.wal_room = 0  # reusing the WAL needs no space
            self._database.rollback()
            raise
        self._has_written, self.is_untidy = True, self._has_garbage
        self._journal.restart()
        self.wal_room -= _TRANSACTION_PAGES * self._page_bytes + self._data_bytes
        return sealed

    def _begin(
        self, transaction: Transaction, appended: list[LogEntry] | None
    ) -> tuple[int | None, bytes | None]:
        """Make the changes that `COMMIT` cannot, and return the key and data that it should add."""
        rows = [*map(self._encode, cut_into_batches(self._journal.entries + (appended or [])))]
        if appended is not None and len(rows) <= 1:
            return rows[0] if rows else (None, None)
        self._database.execute("BEGIN IMMEDIATE")
        self._database.executemany("INSERT INTO entries VALUES (?, ?)", rows)
        if appended is None:
            self._apply(transaction)
        return None, None

    def _apply(self, transaction: Transaction) -> None:
        """Make the changes. Entries come last, to reuse the pages that a new snapshot frees."""
        appended: list[list[LogEntry]] = []
        for change in transaction.changes:
            match change:
                case AppendEntries(entries):
                    appended.append(entries)
                case StageChunk(number, data):
                    self._stage(number, data)
                case InstallSnapshot():
                    self._install(change)
                    if change.discards_log:
                        appended.clear()
        if self._has_garbage:
            size = self._data_bytes + sum(len(x.data) for each in appended for x in each)
            self._has_garbage = self._collect_garbage(GARBAGE_STEP_BYTES + 2 * size)
        for entries in filter(None, appended):
            self._append(entries)

    def _encode(self, batch: list[LogEntry]) -> tuple[int, bytes]:
        data = msgpack.encode(batch)
        self._data_bytes += len(data)
        return self._manifest.key_offset + batch[-1].index, data

    def _append(self, entries: list[LogEntry]) -> None:
        execute = self._database.execute
        entries = self._truncate(entries[0].index) + entries
        for batch in cut_into_batches(entries):
            if self._manifest.key_offset + batch[-1].index > self._manifest.obsolete_key:
                execute("INSERT INTO entries VALUES (?, ?)", self._encode(batch))

    def _truncate(self, index: int) -> list[LogEntry]:
        """Delete the batches that reach `index`, and return their entries before it."""
        execute, key = self._database.execute, self._manifest.key_offset + index
        query = "SELECT CAST(data AS BLOB) FROM entries WHERE key >= ? ORDER BY key LIMIT 1"
        if (row := execute(query, (key,)).fetchone()) is None:
            return []
        execute("DELETE FROM entries WHERE key >= ?", (key,))
        try:
            return [entry for entry in decode_entries(row[0] or b"") if entry.index < index]
        except DecodeError as error:
            raise sqlite3.DatabaseError("the log is damaged: restart to repair it") from error

    def _stage(self, number: int, data: bytes) -> Extent:
        execute, staged = self._database.execute, self._staged
        if number == 0:
            (last_key,) = execute("SELECT max(key) FROM chunks").fetchone()
            self._has_garbage |= staged is not None
            staged = Extent((last_key or 0) + 1)
        if staged is None or staged.rows != number:
            raise ValueError(f"chunk {number} does not follow the staged chunks")
        execute("INSERT INTO chunks VALUES (?, ?)", (staged.end_key, data))
        self._data_bytes += len(data)
        self._staged = staged.extend(data)
        return self._staged

    def _install(self, change: InstallSnapshot) -> None:
        manifest = self._manifest
        snapshot = self._stage(change.chunks, msgpack.encode(change.header))
        if change.discards_log:
            (last_key,) = self._database.execute("SELECT max(key) FROM entries").fetchone()
            manifest = replace(manifest, key_offset=last_key or 0, damage="", set_aside=0)
        obsolete_key = manifest.key_offset + change.header.position.index
        self._manifest = replace(manifest, snapshot=snapshot, obsolete_key=obsolete_key)
        self._staged, self._has_garbage = None, True

    def _collect_garbage(self, budget: int) -> bool:
        """Reclaim about `budget` bytes. Return True if there may be more to do."""
        snapshot, staged = self._manifest.snapshot, self._staged
        for table, first_key, end_key in (
            ("chunks", 0, snapshot.first_key),
            ("chunks", snapshot.end_key, staged.first_key if staged else _KEY_MAX),
            ("entries", 0, self._manifest.obsolete_key + 1),
        ):
            budget -= self._delete(table, first_key, end_key, budget)
            if budget <= 0:
                return True
        budget = min(budget, GARBAGE_STEP_BYTES)  # the pages that move pass through the WAL
        (free_pages,) = self._database.execute("PRAGMA freelist_count").fetchone()
        excess = free_pages * self._page_bytes - FREE_BYTES_MIN - 2 * snapshot.size
        for _ in range(min(excess, budget) // self._page_bytes):
            # sqlite3 steps this statement only once, which frees one page whatever the argument.
            self._database.execute("PRAGMA incremental_vacuum(1)").close()
            self.wal_room -= self._page_bytes
        return bool(excess > budget)

    def _delete(self, table: str, first_key: int, end_key: int, budget: int) -> int:
        """Delete about `budget` bytes from the start of a key range, and return their size."""
        execute, size = self._database.execute, 0
        where = f"FROM {table} WHERE key >= ? AND key < ?"
        rows = f"SELECT key, length(data) + {KIB} AS size {where} ORDER BY key LIMIT ?"
        # Start with one row, which may be large, and take more at once while they are small.
        limit = 1
        while size < budget:
            query = f"SELECT max(key), sum(size) FROM ({rows})"
            last_key, step = execute(query, (first_key, end_key, limit)).fetchone()
            if last_key is None:
                break
            execute(f"DELETE {where}", (first_key, last_key + 1))
            size += step or 0
            limit = min(4 * limit, (budget - size) * limit // (step or 1) + 1)
        return size

    def checkpoint(self) -> None:
        """Copy the WAL into the database, without waiting for readers."""
        self.wal_room = CHECKPOINT_BYTES
        self._index.allocate()
        self._database.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()

    def close(self) -> None:
        """Close the database, which moves the WAL into it and deletes that."""
        self._index.allocate()
        self._database.close()
