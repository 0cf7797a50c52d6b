"""The replay file: which requests have switched machines, also for the daemon's next life.

Invariants:  the loop never waits for the disk, nor does a machine that has to be switched off now;
             what cannot be stored is told once, and remembered as long as this process lives; what
             a full disk has cut does not displace what comes after it.
"""

import asyncio
import errno
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

from unisono._fencing.core.replays import MARK_BYTES
from unisono._fencing.limits import FENCING_SWITCHINGS_REMEMBERED_MAX
from unisono._linux.atomic_file import write_atomically
from unisono._runtime.blocking_calls import BlockingCalls

FILE_NAME: Final = "served-requests"
_MODE: Final = 0o600


def read_marks(path: Path) -> list[bytes]:
    """What a former life has stored, the oldest first; a last part that is cut does not count.

    The file is shortened to that. OSError, but not when there is no file.
    """
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        return []
    whole = data[: len(data) - len(data) % MARK_BYTES]
    kept = whole[-FENCING_SWITCHINGS_REMEMBERED_MAX * MARK_BYTES :]
    if kept != data:
        write_atomically(path, kept, mode=_MODE, single_writer=True)
    return [kept[at : at + MARK_BYTES] for at in range(0, len(kept), MARK_BYTES)]


class ReplayFile:
    """Appends marks in a thread."""

    def __init__(self, path: Path, tell: Callable[[str], None]) -> None:
        self._path = path
        self._tell = tell
        self._calls = BlockingCalls("replays", 1)
        self._waiting: list[bytes] = []
        self._task: asyncio.Task[None] | None = None
        self._is_failing = False

    def add(self, mark: bytes) -> None:
        """Store it soon."""
        self._waiting.append(mark)
        del self._waiting[:-FENCING_SWITCHINGS_REMEMBERED_MAX]
        if self._task is None:
            self._task = asyncio.create_task(self._write_all())

    async def close(self) -> None:
        """Store what waits; a disk that hangs is left alone."""
        if self._task is not None:
            await asyncio.wait([self._task], timeout=1)
            if self._task is not None:
                self._task.cancel()
        self._calls.close()

    async def _write_all(self) -> None:
        try:
            while self._waiting:
                marks, self._waiting = self._waiting, []
                await self._write(b"".join(marks))
        finally:
            self._task = None

    async def _write(self, data: bytes) -> None:
        try:
            await self._calls.run(_append, self._path, data)
            self._is_failing = False
        except OSError as error:
            if not self._is_failing:
                self._tell(
                    f"cannot write {self._path}: {error.strerror}; after a restart the requests of "
                    "today could be repeated by somebody who has recorded them"
                )
            self._is_failing = True


def _append(path: Path, data: bytes) -> None:
    flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC
    descriptor = os.open(path, flags, _MODE)
    try:
        size = os.fstat(descriptor).st_size
        if os.write(descriptor, data) < len(data):
            os.ftruncate(descriptor, size)
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        os.fdatasync(descriptor)
    finally:
        os.close(descriptor)
    if size > 2 * FENCING_SWITCHINGS_REMEMBERED_MAX * MARK_BYTES:
        read_marks(path)
