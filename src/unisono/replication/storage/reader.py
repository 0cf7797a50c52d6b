"""Read-only access to a data directory, whether or not its member is running."""

import sqlite3
from collections.abc import Callable
from pathlib import Path
from typing import Final

from unisono._base.errors import StorageError
from unisono.replication.storage.database import connect_read_only
from unisono.replication.storage.layout import LogFiles, check_layout, has_log
from unisono.replication.storage.records import Progress, storage_errors
from unisono.replication.storage.verification import StoredLog
from unisono.replication.storage.witness import Witness, read_witness

ATTEMPTS_MAX: Final = 3


def read_directory(directory: Path, progress: Progress) -> StoredLog:
    """Return the log of a data directory. `progress` counts bytes."""
    check_layout(directory)
    if not has_log(directory):
        raise StorageError(f"{directory} is not a data directory: it has no main.db")
    files = LogFiles(directory)
    total = sum(size for _, size, _ in _stat(files))
    done = 0

    def on_bytes(size: int) -> None:
        nonlocal done
        done = min(done + size, total)
        progress(done, total)

    stored = _read_log(files, on_bytes)
    progress(total, total)
    return stored


def _read_log(files: LogFiles, on_bytes: Callable[[int], object]) -> StoredLog:
    """Read a log, and try again if its member may have started or stopped in the meantime."""
    with storage_errors("read", files.database):
        for _ in range(ATTEMPTS_MAX - 1):
            before = _stat(files)
            try:
                stored = _read_once(files, on_bytes)
            except (FileNotFoundError, sqlite3.OperationalError):
                continue
            if not (stored.new_damage or stored.is_rolled_back) or _stat(files) == before:
                return stored
        return _read_once(files, on_bytes)


def _read_once(files: LogFiles, on_bytes: Callable[[int], object]) -> StoredLog:
    stored = StoredLog(files, read_witness(files.witness))  # first, so that it is a lower bound
    if stored.check_file():
        with connect_read_only(files) as database:
            stored.read(database, on_bytes)
    stored.check_is_recognised()
    return stored


def read_verified_prefix(files: LogFiles, witness: Witness | None) -> StoredLog:
    """Return as much of a damaged log as passes verification."""
    stored = StoredLog(files, witness)
    if stored.check_file():
        with connect_read_only(files) as database:
            database.execute("PRAGMA writable_schema = ON")  # tolerates a truncated file
            stored.read(database)
    if stored.manifest is not None and stored.manifest.set_aside:
        return read_verified_prefix(files.damaged(stored.manifest.set_aside), None)
    return stored


def _stat(files: LogFiles) -> list[tuple[int, int, int]]:
    """Return the inode, size and modification time of each file that holds data."""
    result = []
    for path in (files.database, files.wal, files.journal):
        try:
            status = path.stat()
        except FileNotFoundError:
            continue
        result.append((status.st_ino, status.st_size, status.st_mtime_ns))
    return result
