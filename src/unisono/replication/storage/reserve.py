"""The ballast file, which holds the blocks that a log will need if its volume fills up."""

import errno
import os
import shutil
import sqlite3
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from unisono._base.limits import MIB
from unisono.replication.protocol.space import Space
from unisono.replication.protocol.storage import Volume
from unisono.replication.storage.layout import LogFiles

WORKING_BYTES: Final = 6 * MIB
"""What the journal and the WAL take, apart from the entries of the current transaction."""
STEP_BYTES: Final = MIB // 4
"""The least that is released at a time. It is small, because another program may be waiting."""
_SQLITE_NO_SPACE: Final = sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR_SHMSIZE


class Reserve:
    """Makes up the difference between the size of a log's files and the size they may reach."""

    def __init__(self, files: LogFiles) -> None:
        self._files = files
        self.target: Space | None = None

    def refill(self) -> None:
        """Bring the file as close to its target as the volume allows."""
        if (target := self.target) is None or not hasattr(os, "posix_fallocate"):  # as on macOS
            return
        files = self._files
        with suppress(OSError):  # the next measurement shows the shortage
            # These are separate, because the WAL cannot use the free pages of the database.
            database = target.data_bytes + target.transaction_bytes - _size(files.database)
            wal = WORKING_BYTES + target.transaction_bytes - _size(files.wal) - _size(files.journal)
            available = _size(files.reserve) + shutil.disk_usage(files.directory).free
            self._resize(min(max(database, 0) + max(wal, 0), available))

    def release(self, size: int = STEP_BYTES) -> bool:
        """Return up to `size` bytes to the volume. Return False if none are left."""
        held = _size(self._files.reserve)
        self._resize(max(held - size, 0))
        return held > size

    def retry(self, write: Callable[[], object], error: OSError | sqlite3.Error) -> None:
        """Repeat a failed write with more and more of the reserve, or raise its last error."""
        size, may_retry = STEP_BYTES, True
        try:
            while may_retry and _lacks_space(error):
                may_retry = self.release(size)
                try:
                    write()
                except (OSError, sqlite3.Error) as next_error:
                    error, size = next_error, size * 3 // 2
                else:
                    return
            raise error
        finally:
            self.refill()

    def measure(self) -> Volume:
        """Return the state of the volume. Raises OSError."""
        files = self._files
        usage = shutil.disk_usage(files.directory)
        if not usage.total:  # ramfs and some FUSE file systems report no size, and are not full
            return Volume(0, 0, sys.maxsize)
        own = sum(map(_size, (files.database, files.wal, files.journal)))
        with suppress(FileNotFoundError):  # a file system that compresses allocates nothing
            own += files.reserve.stat().st_blocks * 512
        return Volume(usage.free, usage.total, usage.free + own - WORKING_BYTES)

    def _resize(self, size: int) -> None:
        if size == (held := _size(self._files.reserve)):
            return
        descriptor = os.open(self._files.reserve, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        try:
            if size > held:
                os.posix_fallocate(descriptor, held, size - held)
            else:
                os.ftruncate(descriptor, size)
        finally:
            os.close(descriptor)


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def _lacks_space(error: OSError | sqlite3.Error) -> bool:
    if isinstance(error, OSError):
        return error.errno == errno.ENOSPC
    return getattr(error, "sqlite_errorcode", None) in _SQLITE_NO_SPACE
