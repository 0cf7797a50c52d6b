"""The keys of a sealed group, and the reloading of their files while the daemon runs."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, Generic, TypeVar

from unisono._base.crypto import AUTHKEY_BYTES_MAX, AUTHKEY_BYTES_MIN
from unisono._base.errors import ConfigError
from unisono._base.text import format_command
from unisono._os.linux.key_file import MissingKeyFile, read_cluster_keys, read_key_file

READ_SECONDS_MAX: Final = 0.25
"""How long authentication waits for the disk, which leaves it most of its timeout."""
_Contents = TypeVar("_Contents")


class GroupKeys:
    """The current keys of a host. The first is used for sending, and all are accepted."""

    def __init__(
        self, secrets: Sequence[bytes] = (), read: Callable[[], Sequence[bytes]] | None = None
    ) -> None:
        """Start with `secrets`. If there is a `read`, it is called whenever a process joins."""
        self.secrets = secrets
        self.on_change: list[Callable[[], object]] = []
        """What the owner calls after it has replaced `secrets`, so that groups rotate now."""
        self.on_error: Callable[[Exception], object] = lambda error: None
        """Called with each new error of `read`."""
        self._reloader = read and Reloader(read, self._replace)
        self._reading: asyncio.Task[None] | None = None

    async def refresh(self) -> None:
        """Read the keys again. Keep the previous ones if the disk is slow or a file is invalid."""
        if self._reloader is not None:
            if self._reading is None or self._reading.done():
                self._reading = asyncio.create_task(self._reloader.reload(self.on_error))
            await asyncio.wait([self._reading], timeout=READ_SECONDS_MAX)

    def _replace(self, secrets: Sequence[bytes]) -> None:
        self.secrets = secrets


class Reloader(Generic[_Contents]):
    """Reads files in a thread. A failure leaves their previous contents in force."""

    def __init__(self, read: Callable[[], _Contents], apply: Callable[[_Contents], object]) -> None:
        self._read = read
        self._apply = apply
        self._problem = ""

    async def reload(self, on_error: Callable[[Exception], object]) -> None:
        """Apply the current contents, or report the error unless it is the same as last time."""
        try:
            contents = await asyncio.to_thread(self._read)
        except (ConfigError, OSError, RuntimeError) as error:  # RuntimeError: no thread can start
            if str(error) != self._problem:
                self._problem = str(error)
                on_error(error)
        else:
            self._problem = ""
            self._apply(contents)


def read_group_keys(path: Path) -> tuple[bytes, ...]:
    """Return the current key, followed by the next or previous one during a rotation.

    Raises:
        ConfigError: If the key is missing, or a file is invalid or accessible to other users.
    """
    try:
        return tuple(read_cluster_keys(path, _read_key).values())
    except MissingKeyFile as error:
        command = format_command("unisono auth keygen -k", path)
        hint = f"copy it from another node, or generate it with `{command}`"
        raise ConfigError(f"{error}: {hint}") from error


def _read_key(path: Path) -> bytes:
    secret = read_key_file(path, AUTHKEY_BYTES_MAX)
    if not AUTHKEY_BYTES_MIN <= len(secret) <= AUTHKEY_BYTES_MAX:
        allowed = f"expected {AUTHKEY_BYTES_MIN} to {AUTHKEY_BYTES_MAX}"
        raise ConfigError(f"key file {path} has {len(secret)} bytes: {allowed}")
    return secret
