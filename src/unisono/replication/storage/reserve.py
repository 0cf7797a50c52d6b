"""The space that a log keeps from other programs, and the retrying of writes with it."""

import errno
import os
import shutil
import sqlite3
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from unisono._base.limits import MIB
from unisono.replication.protocol.settings import Space
from unisono.replication.protocol.storage import Volume
from unisono.replication.storage.journal import BLOCK_BYTES
from unisono.replication.storage.layout import LogFiles, lock_directory

WORKING_BYTES: Final = 6 * MIB
"""What the journal and the WAL take, apart from the entries of the current transaction."""
RELEASE_STEP_BYTES: Final = MIB // 4
"""The least of the reserve that is released. It is small, as another program may be waiting."""
_SQLITE_NO_SPACE: Final = sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR_SHMSIZE


class Reserve:
    """The ballast file, which holds the blocks that a log will need if its volume fills up.

    It makes up the difference between the size of the log's files and the size they may reach.
    btrfs frees an extent only as a whole, so the file is allocated and cut in whole steps.
    """

    def __init__(self, files: LogFiles) -> None:
        self._files = files
        self.target: Space | None = None
        self._noted_bytes = 0

    def note_size(self) -> None:
        """Let the next `refill` take back what the log frees until then.

        btrfs and XFS report freed blocks only later, when another program may have taken them.
        """
        size = _file_size(self._files.reserve) + self._measure_log()
        self._noted_bytes = max(self._noted_bytes, size)

    def _measure_log(self) -> int:
        files = self._files
        return sum(map(_file_size, (files.database, files.wal, files.journal)))

    def lock_directory(self) -> ExitStack:
        """Lock the data directory, even if creating the lock's file takes blocks, as on XFS.

        While that file is missing, no other process is using the reserve.
        """
        stack = ExitStack()
        self.run(lambda: stack.enter_context(lock_directory(self._files.directory)))
        return stack

    def refill(self) -> None:
        """Bring the file as close to its target as the volume allows."""
        if (target := self.target) is None or not hasattr(os, "posix_fallocate"):  # as on macOS
            return
        files, noted_bytes, self._noted_bytes = self._files, self._noted_bytes, 0
        with suppress(OSError):  # the next measurement shows the shortage
            # These are separate, because the WAL cannot use the free pages of the database.
            database = target.data_bytes + target.transaction_bytes - _file_size(files.database)
            wal = (
                WORKING_BYTES
                + target.transaction_bytes
                - _file_size(files.wal)
                - _file_size(files.journal)
            )
            available = _file_size(files.reserve) + shutil.disk_usage(files.directory).free
            available = max(available, noted_bytes - self._measure_log())
            self._resize(min(max(database, 0) + max(wal, 0), available))

    def release(self, size: int = RELEASE_STEP_BYTES) -> bool:
        """Return `size` bytes or a little more to the volume. Return False if none are left."""
        self.note_size()
        left = max(_file_size(self._files.reserve) - size, 0)
        self._resize(left - left % RELEASE_STEP_BYTES)
        return left >= RELEASE_STEP_BYTES

    def run(self, write: Callable[[], object]) -> None:
        """Call `write`, and `retry` it if it fails."""
        try:
            write()
        except (OSError, sqlite3.Error) as error:
            self.retry(write, error)

    def retry(self, write: Callable[[], object], error: OSError | sqlite3.Error) -> None:
        """Repeat a failed write with more and more of the reserve, or raise its last error."""
        size, may_retry = RELEASE_STEP_BYTES, True
        try:
            while may_retry and lacks_space(error):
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
        own = self._measure_log()
        with suppress(FileNotFoundError):  # a file system that compresses allocates nothing
            own += files.reserve.stat().st_blocks * 512
        return Volume(usage.free, usage.total, usage.free + own - WORKING_BYTES)

    def _resize(self, size: int) -> None:
        held, step = _file_size(self._files.reserve), RELEASE_STEP_BYTES
        if size < held:
            size = min(size + -size % step, held)
        if size == held:
            return
        descriptor = os.open(self._files.reserve, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        try:
            if size < held:
                os.ftruncate(descriptor, size)
            while held < size:
                held += _allocate(descriptor, held, min(step - held % step, size - held))
        finally:
            os.close(descriptor)


def _allocate(descriptor: int, offset: int, length: int) -> int:
    """Allocate up to `length` bytes, and return how many. Raises OSError if no block is left."""
    while True:
        try:
            os.posix_fallocate(descriptor, offset, length)
        except OSError:
            if length <= BLOCK_BYTES:
                raise
            length = max(length // 2 // BLOCK_BYTES, 1) * BLOCK_BYTES
        else:
            return length


def _file_size(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def lacks_space(error: OSError | sqlite3.Error) -> bool:
    """Return True if `error` means that the volume is full."""
    if isinstance(error, OSError):
        return error.errno == errno.ENOSPC
    return getattr(error, "sqlite_errorcode", None) in _SQLITE_NO_SPACE
