"""The lifecycle of a log that is open for writing: locking, recovery and closing."""

import sqlite3
from contextlib import ExitStack, closing, suppress
from time import monotonic
from typing import Final

from msgspec.structs import replace

from unisono._base.errors import StorageError
from unisono._linux.memory import leak_reference
from unisono._os import forks
from unisono._os.entropy import random_bytes
from unisono.replicated._log.protocol.storage import (
    Contents,
    Transaction,
)
from unisono.replicated._log.storage.database import (
    connect,
    connect_read_only,
    create_database,
    prepare_for_writing,
)
from unisono.replicated._log.storage.journal import JournalWriter
from unisono.replicated._log.storage.layout import (
    LogFiles,
    check_layout,
    exists,
    lock_directory,
    prepare_directory,
)
from unisono.replicated._log.storage.records import (
    STORE_ID_BYTES,
    Extent,
    Manifest,
    storage_error,
    storage_errors,
)
from unisono.replicated._log.storage.verification import StoredLog
from unisono.replicated._log.storage.witness import WitnessWriter, create_witness, read_witness
from unisono.replicated._log.storage.writer import Writer

FILE_CHECK_SECONDS: Final = 1.0
"""The minimum interval between checks that the files still exist. Each one releases the GIL."""


class LogStore:
    """One log, open for writing. Use it from one thread at a time."""

    def __init__(self, files: LogFiles, name: bytes, *, is_locked: bool = False) -> None:
        """Prepare to open the log `name`. `is_locked` means that the caller holds the directory."""
        self._files = files
        self._name = name
        self._locks_directory = not is_locked
        self._resources = ExitStack()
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

    def read(self) -> Contents:
        """Lock and verify the log without changing any file. Raises StorageError."""
        forks.watch(self)
        with storage_errors("open", self._files.database), ExitStack() as resources:
            if self._locks_directory:
                self._lock_directory(resources)
            stored = self._stored = self._read(resources)
            self._resources = resources.pop_all()
        contents = stored.to_contents()
        stored.chunks, stored.entries = [], []  # the caller releases them as it replays them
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
            self._writer = self._recover(stored, resources)
            self._inodes = self._identify_files()
            self._resources = resources.pop_all()

    def _lock_directory(self, resources: ExitStack) -> None:
        directory = self._files.directory
        prepare_directory(directory)
        resources.enter_context(lock_directory(directory))
        check_layout(directory)

    def _read(self, resources: ExitStack) -> StoredLog:
        files = self._files
        stored = StoredLog(files, read_witness(files.witness))
        self._witness = self._database = None
        if stored.witness is not None:
            self._witness = resources.enter_context(closing(WitnessWriter(files.witness)))
        if stored.check_file() and stored.check_header():
            with connect_read_only(files, is_owner=True) as database:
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
        return stored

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
        database = self._database = resources.enter_context(closing(connect(files.database)))
        prepare_for_writing(database)
        manifest = replace(manifest, witness=witness.file_id, is_rolled_back=False)
        journal = JournalWriter(
            files.journal, store_id, [] if manifest.damage else stored.journaled
        )
        self._journal = resources.enter_context(closing(journal))
        return Writer(database, journal, witness, manifest)

    def write(self, transaction: Transaction) -> None:
        """Make a transaction durable. After StorageError, the caller may try it again."""
        if self._writer is None:
            raise StorageError(f"cannot write to {self._files.database}: it is not open")
        try:
            if monotonic() >= self._next_check:
                self._check_files()
            self._writer.write(transaction)
        except (OSError, sqlite3.Error) as error:
            raise storage_error("write to", self._files.database, error) from error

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
            with suppress(sqlite3.Error):  # the WAL keeps the data; a lasting error fails a write
                self._writer.checkpoint()

    def close(self) -> None:
        """Move the journal into the database and release the log. This is idempotent."""
        forks.check()
        try:
            if self._writer is not None:
                with suppress(OSError, sqlite3.Error, StorageError):  # the journal keeps the data
                    self._check_files()
                    self._writer.finish()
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
