"""The keys with which the host daemons authenticate each other."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from unisono._base.errors import ConfigError

READ_SECONDS_MAX: Final = 0.25
"""How long authentication waits for the disk, which leaves it most of its timeout."""


class HostKeys:
    """The contents of `cluster.key_file`, which may be rotated while the daemon runs."""

    def __init__(
        self, secrets: Sequence[bytes], read: Callable[[], Sequence[bytes]] | None = None
    ) -> None:
        """Start with `secrets`. `read` returns the current ones, or raises ConfigError."""
        self.secrets = secrets
        self._read = read
        self._reading: asyncio.Task[None] | None = None
        self._error = ""

    async def refresh(self, log: Callable[[str], None]) -> None:
        """Read the keys again. Keep the previous ones if the disk is slow or a file is invalid."""
        if self._read is not None:
            if self._reading is None or self._reading.done():
                self._reading = asyncio.create_task(self._replace(self._read, log))
            await asyncio.wait([self._reading], timeout=READ_SECONDS_MAX)

    async def _replace(
        self, read: Callable[[], Sequence[bytes]], log: Callable[[str], None]
    ) -> None:
        try:
            self.secrets, self._error = await asyncio.to_thread(read), ""
        except (ConfigError, OSError, RuntimeError) as error:  # RuntimeError: no thread can start
            if str(error) != self._error:
                self._error = str(error)
                log(f"still using the previous cluster.key_file: {error}")
