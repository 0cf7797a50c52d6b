"""Stores what a host without cluster mode knows about its VMs' last runs."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec import DecodeError, json

from unisono._os.linux.files import write_atomically
from unisono.fencing.core.last_runs import StoredRuns

FILE_NAME: Final = "last-runs.json"


class LastRunsFile:
    """Keeps a file equal to `stored`. A host that has lost it vouches for fewer VMs."""

    def __init__(self, state_dir: Path, log: Callable[[str], None]) -> None:
        """Load the file. A damaged one is logged and replaced."""
        self._path = state_dir / FILE_NAME
        self._log = log
        self._is_failing = False
        self._task: asyncio.Task[None] | None = None
        self.stored = StoredRuns()
        try:
            self.stored = json.decode(self._path.read_bytes(), type=StoredRuns)
        except FileNotFoundError:
            pass
        except (OSError, ValueError, DecodeError) as reason:
            log(f"cannot read {self._path}, so earlier runs of the VMs are unknown: {reason}")
        self._written = json.encode(self.stored)

    def save(self) -> None:
        """Write any changes in the background. After a failure, the next call retries."""
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._save())

    async def flush(self) -> None:
        """Write any changes, and wait for that."""
        self.save()
        assert self._task is not None
        await self._task

    async def _save(self) -> None:
        while (data := json.encode(self.stored)) != self._written:
            try:
                await asyncio.to_thread(self._write, data)
            except (OSError, RuntimeError) as reason:  # RuntimeError: no thread can start
                if not self._is_failing:
                    self._log(f"cannot write {self._path}: {reason}")
                self._written, self._is_failing = b"", True
                return
            self._written, self._is_failing = data, False

    def _write(self, data: bytes) -> None:
        try:
            write_atomically(self._path, data, mode=0o600, single_writer=True)
        except OSError:
            with suppress(OSError):
                self._path.unlink()  # an outdated record could vouch for a VM that has moved
            raise
