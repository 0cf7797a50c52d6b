"""The SQLite schema of a log, and connections to it."""

import shutil
import sqlite3
import struct
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from unisono._base.limits import KIB, MIB
from unisono._os.linux.files import write_atomically
from unisono.replication.storage.layout import LogFiles
from unisono.replication.storage.records import FORMAT_VERSION, Manifest, seal

SQLITE_MAGIC: Final = b"SQLite format 3\0"
APPLICATION_ID: Final = int.from_bytes(b"UNSN")
WAL_FORMAT: Final = slice(18, 20)
"""The bytes of SQLite's header that are 2 in a database with a write-ahead log."""
PAGE_BYTES: Final = 16 * KIB
"""The page size of new databases. Most of their writes are large, and cost system calls by page."""
_WAL_HEADER_BYTES: Final = 32
_WAL_BYTE_ORDERS: Final = {b"\x37\x7f\x06\x82": "<", b"\x37\x7f\x06\x83": ">"}
TABLES: Final = ("manifest_a", "manifest_b", "entries", "chunks")
SCHEMA: Final = [f"CREATE TABLE {name} (key INTEGER PRIMARY KEY, data BLOB)" for name in TABLES]
COMMIT: Final = "INSERT INTO transactions VALUES (?, ?, ?)"
"""The statement that stores a sealed manifest and, optionally, the key and data of a batch.

A large append is just this statement. That matters because the writer competes with the
event loop for the GIL after each call into SQLite.
"""
_WRITER_SETUP: Final = f"""
PRAGMA synchronous = FULL;
PRAGMA fullfsync = ON;
PRAGMA secure_delete = OFF;
PRAGMA wal_autocheckpoint = 0;
PRAGMA journal_size_limit = {12 * MIB};
PRAGMA temp_store = MEMORY;
CREATE TEMP VIEW transactions (manifest, key, batch) AS SELECT NULL, NULL, NULL;
CREATE TEMP TRIGGER store INSTEAD OF INSERT ON transactions BEGIN
    INSERT INTO entries SELECT NEW.key, NEW.batch WHERE NEW.key IS NOT NULL;
    REPLACE INTO manifest_a VALUES (1, NEW.manifest);
    REPLACE INTO manifest_b VALUES (1, NEW.manifest);
END;
"""


def create_database(path: Path, manifest: Manifest) -> None:
    """Atomically create a database, so that an incomplete one always means damage."""
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as database:
        database.execute(f"PRAGMA page_size = {PAGE_BYTES}")
        database.execute("PRAGMA auto_vacuum = INCREMENTAL")
        database.execute(f"PRAGMA application_id = {APPLICATION_ID}")
        database.execute(f"PRAGMA user_version = {FORMAT_VERSION}")
        for statement in SCHEMA:
            database.execute(statement)
        database.executescript(_WRITER_SETUP)
        database.execute(COMMIT, (seal(manifest), None, None))
        image = bytearray(database.serialize())
    image[WAL_FORMAT] = b"\2\2"
    write_atomically(path, bytes(image), mode=0o600, single_writer=True)


def connect(path: Path, options: str = "mode=rw") -> sqlite3.Connection:
    """Connect to an existing database, without reading it yet."""
    uri = f"{path.absolute().as_uri()}?{options}"
    database = sqlite3.connect(uri, uri=True, isolation_level=None, check_same_thread=False)
    database.text_factory = bytes  # damage can turn any value into invalid text
    return database


def prepare_for_writing(database: sqlite3.Connection) -> None:
    """Configure the connection of the log's only writer."""
    database.executescript(_WRITER_SETUP)


@contextmanager
def connect_read_only(files: LogFiles, *, is_owner: bool = False) -> Iterator[sqlite3.Connection]:
    """Connect without creating or changing any file, which `mode=ro` alone does not guarantee.

    `is_owner` means that the caller has locked the log. A missing index of the WAL is then replaced
    by an empty one during the block, so that a member needs no space for a copy in order to start.
    """
    with ExitStack() as stack:
        has_frames = _has_frames(files.wal)
        if is_owner and has_frames and not files.wal_index.exists():
            files.wal_index.touch(0o600)
            stack.callback(files.wal_index.unlink)
        if not has_frames:
            database = connect(files.database, "immutable=1")
        elif files.wal_index.exists():
            database = connect(files.database, "mode=ro&readonly_shm=1")
        else:  # SQLite has to create the index of the write-ahead log
            copy = LogFiles(Path(stack.enter_context(TemporaryDirectory())))
            shutil.copyfile(files.database, copy.database)
            shutil.copyfile(files.wal, copy.wal)
            database = connect(copy.database, "mode=ro")
        yield stack.enter_context(closing(database))


def _has_frames(wal: Path) -> bool:
    """Return True if a WAL has a valid header and more (sqlite.org/fileformat2.html#walformat).

    SQLite normally ignores any other WAL, but with `readonly_shm` it fails after ten seconds.
    """
    try:
        with wal.open("rb") as file:
            header, rest = file.read(_WAL_HEADER_BYTES), file.read(1)
    except FileNotFoundError:
        return False
    if not rest or (order := _WAL_BYTE_ORDERS.get(header[:4])) is None:
        return False
    first = second = 0
    for even, odd in struct.iter_unpack(f"{order}II", header[:-8]):
        first = (first + even + second) % 2**32
        second = (second + odd + first) % 2**32
    return header[-8:] == struct.pack(">II", first, second)
