"""Reading a log back, and telling crashes from corruption.

A crash leaves a prefix of the transactions that includes all acknowledged ones. Anything else is
damage or a rollback, and is reported (Alagappan et al., "Protocol-Aware Recovery for
Consensus-Based Storage"). An error that says nothing about the data, such as a lack of permission,
is raised instead.

The witness file reveals that a database has been rolled back or copied. SQLite silently ignores its
write-ahead log from the first bad frame onwards, and opens a database whose log is missing as an
older state. Neither that nor the loss of the journal's end can be told from a crash without outside
evidence.

Each manifest is therefore also written to the witness *after* it is durable. The witness is then a
lower bound, which stays valid if its own update is lost or torn, and so needs no fsync.
"""

import fcntl
import os
import sqlite3
import struct
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

from msgspec import DecodeError

from unisono._base.errors import StorageError
from unisono._base.limits import KIB
from unisono._os.linux.files import sync_file, unknown_format, write_atomically
from unisono.replication.protocol.log import ORIGIN, LogEntry, Position, follows
from unisono.replication.protocol.storage import Contents, SnapshotHeader
from unisono.replication.storage.journal import JournalImage
from unisono.replication.storage.layout import ExclusiveLock, LogFiles, exists, read_start
from unisono.replication.storage.records import (
    APPLICATION_ID,
    SCHEMA,
    SQLITE_MAGIC,
    TABLES,
    WAL_FORMAT,
    Extent,
    FileId,
    Manifest,
    Spool,
    check_version,
    decode_entries,
    decode_header,
    find_latest,
    seal,
    storage_errors,
)

_T = TypeVar("_T")
WITNESS_SLOT_BYTES: Final = 4 * KIB
"""Updates alternate between two slots in separate blocks, so a torn write spares the other one."""
_LONG_BYTES: Final = struct.calcsize("l")
_FS_IOC_GETVERSION: Final = 0x8000_7601 | _LONG_BYTES << 16
_DAMAGE_CODES: Final = {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ERROR}
_DAMAGE_CHARS_MAX: Final = 200
_SQLITE_HEADER_BYTES: Final = 100


def _ignore(_size: int) -> None:
    pass


class _Damage(Exception):
    """Stored data has failed verification."""


class Witness(NamedTuple):
    """The contents of a witness file."""

    file_id: FileId
    manifest: Manifest | None
    """The latest manifest, or None if neither slot is intact."""


@dataclass(slots=True)
class StoredLog:
    """The part of a log that has passed verification."""

    files: LogFiles
    witness: Witness | None
    chunks: Spool[bytes] = field(default_factory=list)
    entries: Spool[LogEntry] = field(default_factory=list)
    """Where `read` collects the data. If they keep nothing, `stream` reads it again."""
    manifest: Manifest | None = None
    snapshot: SnapshotHeader | None = None
    new_damage: str = ""
    """The first problem with the current files."""
    journaled: list[LogEntry] = field(default_factory=list)
    """The last entries, which only the journal holds."""
    _earlier_journal: JournalImage = field(init=False)
    _journal: JournalImage = field(init=False)

    def __post_init__(self) -> None:
        # The member may be writing. Data moves from the journal to the database, so the journal is
        # read first, and what serves as a lower bound is read before that.
        self._earlier_journal = JournalImage(self.files.journal)
        self._journal = JournalImage(self.files.journal)

    def durable_sequence(self, store_id: bytes) -> int:
        """Return the last transaction that the witness or the journal shows was durable."""
        witnessed = self.witnessed.sequence if self.witnessed else 0
        return max(witnessed, self._earlier_journal.durable_sequence(store_id))

    @property
    def witnessed(self) -> Manifest | None:
        """The manifest in the witness file."""
        return self.witness.manifest if self.witness else None

    @property
    def best_manifest(self) -> Manifest | None:
        """The log's manifest, or else the witness's, which may be out of date."""
        return self.manifest or self.witnessed

    @property
    def is_rolled_back(self) -> bool:
        """Whether the database may lack transactions that were once durable."""
        manifest, witnessed = self.manifest, self.witnessed
        if manifest is None:
            return bool(self.new_damage)
        if manifest.is_rolled_back or self.witness is None:
            return True
        if witnessed is not None and witnessed.store_id != manifest.store_id:
            return True
        return self.durable_sequence(manifest.store_id) > manifest.sequence

    def to_contents(self) -> Contents:
        """Return what the replica may rely on."""
        manifest = self.best_manifest
        if manifest is None:
            return Contents(damage=self.new_damage, is_rolled_back=self.is_rolled_back)
        original, witness = manifest.witness, self.witness
        contents = Contents(
            manifest.metadata,
            damage=self.new_damage or manifest.damage,
            is_rolled_back=self.is_rolled_back,
            is_copy=bool(original and witness and not original.matches(witness.file_id)),
        )
        if contents.damage or manifest.metadata is None:
            return contents
        return contents._replace(snapshot=self.snapshot, chunks=self.chunks, entries=self.entries)

    def check_file(self) -> bool:
        """Return True if the database is fit for SQLite, which deletes the WAL of an empty file."""
        files = self.files
        if not exists(files.database):
            is_new = self.witness is None or (self.witnessed and not self.witnessed.sequence)
            if exists(files.wal) or not is_new:
                self.new_damage = f"{files.database.name} is missing"
            return False
        if files.database.stat().st_size < _SQLITE_HEADER_BYTES:
            self.new_damage = f"{files.database.name} is truncated"
        return not self.new_damage

    def check_is_recognised(self) -> None:
        """Refuse a database that neither a witness nor a manifest shows to be one of ours."""
        if self.witness is None and self.manifest is None and exists(self.files.database):
            raise unknown_format(self.files.database)

    def check_header(self) -> bool:
        """Return True unless the header would make SQLite refuse writes or ignore its WAL.

        Only the writer may call this, because closing a file drops the process's POSIX locks on it.
        """
        header = read_start(self.files.database, _SQLITE_HEADER_BYTES)
        if not header.startswith(SQLITE_MAGIC) or header[WAL_FORMAT] != b"\2\2":
            self.new_damage = f"{self.files.database.name} has an invalid header"
        return not self.new_damage

    def read(
        self, database: sqlite3.Connection, on_bytes: Callable[[int], object] = _ignore
    ) -> None:
        """Read and verify the database in one transaction, up to the first sign of damage."""
        database.execute("BEGIN")
        with self._recording_damage():
            self._read_manifest(database)
            self._read_journal()
            manifest = self.best_manifest
            if manifest is not None and not manifest.damage:
                for chunk in self._read_snapshot(database, manifest.snapshot, on_bytes):
                    self.chunks.append(chunk)
                for entry in self._read_entries(database, manifest, on_bytes):
                    self.entries.append(entry)  # those before any damage can be salvaged
            _check_structure(database)
        database.rollback()

    def stream(self, database: sqlite3.Connection) -> Contents:
        """Return the verified contents, with chunks and entries that are read on demand."""
        contents, manifest = self.to_contents(), self.manifest
        if contents.damage or manifest is None or manifest.metadata is None:
            return contents
        return contents._replace(
            chunks=self._reread(self._read_snapshot(database, manifest.snapshot, _ignore)),
            entries=self._reread(self._read_entries(database, manifest, _ignore)),
        )

    def _reread(self, items: Iterator[_T]) -> Iterator[_T]:
        with storage_errors("read", self.files.database), self._recording_damage():
            yield from items
        if self.new_damage:
            raise StorageError(f"{self.files.directory} changed during loading: {self.new_damage}")

    @contextmanager
    def _recording_damage(self) -> Iterator[None]:
        try:
            yield
        except (_Damage, DecodeError, UnicodeDecodeError, sqlite3.Error) as error:
            if getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR) & 0xFF not in _DAMAGE_CODES:
                raise
            problem = " ".join(f"{self.files.database.name}: {error}".split())
            self.new_damage = self.new_damage or problem[:_DAMAGE_CHARS_MAX]

    def _read_manifest(self, database: sqlite3.Connection) -> None:
        copies: list[object] = []
        for table in TABLES[:2]:
            with self._recording_damage():
                rows = database.execute(f"SELECT data FROM {table}")
                copies += [data for (data,) in rows]
        self.manifest = find_latest(copies, self.files.database)
        if self.manifest is None:
            self.new_damage = self.new_damage or f"{self.files.database.name} has no valid manifest"
            if database.execute("PRAGMA application_id").fetchone() == (APPLICATION_ID,):
                (version,) = database.execute("PRAGMA user_version").fetchone()
                check_version(version, self.files.database)

    def _read_journal(self) -> None:
        """Advance the manifest through the transactions that follow the database's last one."""
        if (known := self.best_manifest) is None:
            return
        for manifest, entries in self._journal.transactions(known.store_id):
            if self.manifest is not None:  # otherwise the entries can at best be salvaged
                if manifest.sequence != self.manifest.sequence + 1:
                    return
                self.manifest = manifest
            self.journaled += entries

    def _read_snapshot(
        self, database: sqlite3.Connection, expected: Extent, on_bytes: Callable[[int], object]
    ) -> Iterator[bytes]:
        """Yield the chunks, and set `snapshot` from the last row if all pass their checksum."""
        query = "SELECT key, data FROM chunks WHERE key >= ? AND key < ? ORDER BY key"
        found, data = Extent(expected.first_key), b""
        for key, data in database.execute(query, (expected.first_key, expected.end_key)):
            if key != found.end_key or not isinstance(data, bytes):
                raise _Damage(f"chunk {found.rows} of the snapshot is missing")
            found = found.extend(data)
            if found.rows < expected.rows:
                yield data
            on_bytes(len(data))
        if found != expected:
            raise _Damage("the snapshot fails its checksum")
        header = decode_header(data) if found.rows else None
        if header and (found.rows > 1 or header.position != ORIGIN):  # else the initial state
            self.snapshot = header

    def _read_entries(
        self, database: sqlite3.Connection, manifest: Manifest, on_bytes: Callable[[int], object]
    ) -> Iterator[LogEntry]:
        head = base = self.snapshot.position if self.snapshot else ORIGIN
        query = "SELECT key, data FROM entries WHERE key > ? ORDER BY key"
        for key, data in database.execute(query, (manifest.obsolete_key,)):
            batch = decode_entries(data) if isinstance(data, bytes) else []
            head = yield from _follow(head, [entry for entry in batch if entry.index > base.index])
            if not batch or key != manifest.key_offset + head.index:
                raise _Damage(f"the entries after {head.index} are misplaced")
            on_bytes(len(data))
        head = yield from _follow(head, self.journaled)
        expected = manifest.metadata.head if manifest.metadata else ORIGIN
        if head != expected:
            raise _Damage(f"the log ends at entry {head.index}, expected entry {expected.index}")


def _follow(head: Position, entries: list[LogEntry]) -> Generator[LogEntry, None, Position]:
    """Yield the entries while they continue the hash chain, and return the last position."""
    for entry in entries:
        if not follows(entry, head):
            raise _Damage(f"entry {head.index + 1} fails its checksum")
        yield entry
        head = Position(entry.index, entry.digest)
    return head


def _check_structure(database: sqlite3.Connection) -> None:
    """Find damage that spares the data but would make later writes fail or overwrite it."""
    schema = [sql for (sql,) in database.execute("SELECT sql FROM sqlite_master")]
    if schema != [statement.encode() for statement in SCHEMA]:
        raise _Damage("unexpected schema")
    (result,) = database.execute("PRAGMA quick_check(1)").fetchone()
    if result != b"ok":
        raise _Damage(result.decode(errors="replace"))


# -- The witness file ------------------------------------------------------------------------------


def read_witness(path: Path) -> Witness | None:
    """Read a witness file, or return None if it does not exist."""
    try:
        with path.open("rb") as file:
            slots = file.read(WITNESS_SLOT_BYTES), file.read(WITNESS_SLOT_BYTES)
            return Witness(_identify_file(file.fileno()), find_latest(slots, path))
    except FileNotFoundError:
        return None


def create_witness(path: Path, manifest: Manifest) -> None:
    """Durably create a witness file at its full size, so that updates need no more space."""
    slot = seal(manifest).ljust(WITNESS_SLOT_BYTES, b"\0")
    write_atomically(path, 2 * slot, mode=0o600, single_writer=True)


def _identify_file(descriptor: int) -> FileId:
    try:
        result = fcntl.ioctl(descriptor, _FS_IOC_GETVERSION, bytes(_LONG_BYTES))
        (generation,) = struct.unpack_from("I", result)
    except OSError:
        generation = None
    return FileId(os.fstat(descriptor).st_ino, generation)


class WitnessWriter(ExclusiveLock):
    """An open witness file, whose lock also keeps other writers away from the log."""

    def __init__(self, path: Path) -> None:
        super().__init__(path, os.O_RDWR | os.O_NOFOLLOW)  # root may be working for another user
        self.file_id = _identify_file(self.descriptor)
        self._updates = 0

    def update(self, sealed: bytes, *, is_last: bool = False) -> None:
        """Record a manifest that is already durable. `is_last` leaves no earlier one."""
        if self._updates and not is_last:
            os.pwrite(self.descriptor, sealed, self._updates % 2 * WITNESS_SLOT_BYTES)
        else:
            # Durably replace both slots, which may be those of an empty or a foreign store.
            os.pwrite(self.descriptor, 2 * sealed.ljust(WITNESS_SLOT_BYTES, b"\0"), 0)
            sync_file(self.descriptor)
        self._updates += 1
