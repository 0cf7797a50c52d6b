"""Transactions on an open log, and the reclaiming of its space."""

import sqlite3
from typing import Final

from msgspec import DecodeError, msgpack
from msgspec.structs import replace

from unisono._base.limits import KIB, MIB
from unisono.replicated._log.protocol.log import Entry
from unisono.replicated._log.protocol.storage import (
    AppendEntries,
    InstallSnapshot,
    StageChunk,
    Transaction,
)
from unisono.replicated._log.storage.database import (
    COMMIT,
)
from unisono.replicated._log.storage.journal import JournalWriter
from unisono.replicated._log.storage.records import (
    Extent,
    Manifest,
    cut_into_batches,
    decode_entries,
    seal,
)
from unisono.replicated._log.storage.witness import WitnessWriter

CHECKPOINT_BYTES: Final = 4 * MIB
"""The size of the WAL at which it is checkpointed. It bounds the delay of the next transaction."""
GARBAGE_STEP_BYTES: Final = MIB
"""The garbage that a transaction deletes, in addition to twice the size of its own data."""
FREE_BYTES_MIN: Final = 32 * MIB
"""The free space that stays in the file for reuse, in addition to thrice the snapshot's size."""
_TRANSACTION_PAGES: Final = 4
_KEY_MAX: Final = 2**63 - 1


class Writer:
    """Turns transactions into records of the journal if they are small appends, and else into rows.

    Installing a snapshot changes only the manifest, so it takes constant time. The rows that it
    supersedes are deleted a few at a time by later transactions.
    """

    def __init__(
        self,
        database: sqlite3.Connection,
        journal: JournalWriter,
        witness: WitnessWriter,
        manifest: Manifest,
    ) -> None:
        self._database = database
        self._journal = journal
        self._witness = witness
        self._manifest = manifest
        self._staged: Extent | None = None
        self._has_garbage = True
        self._data_bytes = 0
        """The size of the rows that the current transaction adds."""
        self._has_written = False
        self._page_bytes: int = database.execute("PRAGMA page_size").fetchone()[0]
        self.wal_room = CHECKPOINT_BYTES
        """About how many more bytes the WAL takes before `checkpoint` is due."""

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
            sealed = seal(manifest, is_journaled=True)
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
            sealed = self._write_rows(Transaction(metadata, []), [], is_last=True)
            self._witness.update(sealed, is_last=True)
            self._journal.truncate()

    def _find_plain_append(self, transaction: Transaction) -> list[Entry] | None:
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

    def _write_rows(
        self, transaction: Transaction, appended: list[Entry] | None, *, is_last: bool = False
    ) -> bytes:
        """Commit the journal's entries and a transaction to the database, and return the manifest.

        `appended` is the result of `_find_plain_append`.
        """
        before, self._data_bytes = (self._manifest, self._staged), 0
        try:
            key, data = self._begin(transaction, appended)
            sequence = self._manifest.sequence + 1
            self._manifest = replace(
                self._manifest, sequence=sequence, metadata=transaction.metadata
            )
            sealed = seal(self._manifest, is_journaled=not is_last)
            self._database.execute(COMMIT, (sealed, key, data))
            self._database.commit()
        except BaseException:
            self._manifest, self._staged = before
            self._has_garbage = True
            self.wal_room = 0  # reusing the WAL needs no space
            self._database.rollback()
            raise
        self._has_written = True
        self._journal.restart()
        self.wal_room -= _TRANSACTION_PAGES * self._page_bytes + self._data_bytes
        return sealed

    def _begin(
        self, transaction: Transaction, appended: list[Entry] | None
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
        for change in transaction.changes:
            match change:
                case AppendEntries(entries):
                    self._append(entries)
                case StageChunk(number, data):
                    self._stage(number, data)
                case InstallSnapshot():
                    self._install(change)
        if self._has_garbage:
            self._has_garbage = self._collect_garbage(GARBAGE_STEP_BYTES + 2 * self._data_bytes)

    def _encode(self, batch: list[Entry]) -> tuple[int, bytes]:
        data = msgpack.encode(batch)
        self._data_bytes += len(data)
        return self._manifest.key_offset + batch[-1].index, data

    def _append(self, entries: list[Entry]) -> None:
        execute = self._database.execute
        if entries:
            entries = self._truncate(entries[0].index) + entries
        for batch in cut_into_batches(entries):
            execute("INSERT INTO entries VALUES (?, ?)", self._encode(batch))

    def _truncate(self, index: int) -> list[Entry]:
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
        (free_pages,) = self._database.execute("PRAGMA freelist_count").fetchone()
        excess = free_pages * self._page_bytes - FREE_BYTES_MIN - 3 * snapshot.size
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
        self._database.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()
