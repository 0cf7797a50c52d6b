"""Persists the fingerprints of power requests, so that replays are rejected after a restart.

Writes happen in a thread and never delay the event loop or a fencing operation. A write failure is
logged once, and the fingerprints stay in memory. A partial write is truncated, so that later
entries remain aligned.
"""

import asyncio
import errno
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

from unisono._os.blocking_calls import BlockingCalls
from unisono._os.linux.files import write_atomically
from unisono.fencing.core.replays import FINGERPRINT_BYTES
from unisono.fencing.limits import FENCING_POWER_REPLAY_CACHE_MAX

FILE_NAME: Final = "served-requests"
_MODE: Final = 0o600


def read_fingerprints(path: Path) -> list[bytes]:
    """Return the stored fingerprints, oldest first, or an empty list if there is no file.

    The file is rewritten if it ends in a partial entry or exceeds the cache size. Other I/O errors
    raise OSError.
    """
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        return []
    aligned = data[: len(data) - len(data) % FINGERPRINT_BYTES]
    kept = aligned[-FENCING_POWER_REPLAY_CACHE_MAX * FINGERPRINT_BYTES :]
    if kept != data:
        write_atomically(path, kept, mode=_MODE, single_writer=True)
    return [
        kept[offset : offset + FINGERPRINT_BYTES]
        for offset in range(0, len(kept), FINGERPRINT_BYTES)
    ]


class ReplayFile:
    """Appends fingerprints to the replay file from a worker thread."""

    def __init__(self, path: Path, log: Callable[[str], None]) -> None:
        self._path = path
        self._log_message = log
        self._calls = BlockingCalls("replays", 1)
        self._pending: list[bytes] = []
        self._task: asyncio.Task[None] | None = None
        self._is_failing = False

    def add(self, fingerprint: bytes) -> None:
        """Queue a fingerprint for writing."""
        self._pending.append(fingerprint)
        del self._pending[:-FENCING_POWER_REPLAY_CACHE_MAX]
        if self._task is None:
            self._task = asyncio.create_task(self._write_all())

    async def close(self) -> None:
        """Flush pending fingerprints, waiting at most one second for the disk."""
        if self._task is not None:
            await asyncio.wait([self._task], timeout=1)
            if self._task is not None:
                self._task.cancel()
        self._calls.close()

    async def _write_all(self) -> None:
        try:
            while self._pending:
                fingerprints, self._pending = self._pending, []
                await self._write(b"".join(fingerprints))
        finally:
            self._task = None

    async def _write(self, data: bytes) -> None:
        try:
            await self._calls.run(_append, self._path, data)
            self._is_failing = False
        except OSError as error:
            if not self._is_failing:
                self._log_message(
                    f"cannot write {self._path}: {error.strerror}; recent requests could be "
                    "replayed after a restart"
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
    if size > 2 * FENCING_POWER_REPLAY_CACHE_MAX * FINGERPRINT_BYTES:
        read_fingerprints(path)
