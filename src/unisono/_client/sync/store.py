"""The blocking `StoreAdmin`."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import TYPE_CHECKING

from unisono.replicated._server.admin import live
from unisono.replicated._server.admin.live import TIMEOUT_SECONDS

if TYPE_CHECKING:
    from unisono._client.sync.loop_thread import LoopThread
    from unisono.replicated._log.status import StoreMember, StoreStatus
    from unisono.replicated._server.admin.quota import MemoryQuota
    from unisono.replicated._state.catalog import ObjectInfo


class StoreAdmin:
    """Inspects and backs up a node's replicated data, and changes which members vote on it.

    Get it from `Node.store`. The methods take the same arguments and raise the same exceptions as
    those of `unisono.replicated.StoreAdmin`, but block. This class is thread-safe.

    Example:
        >>> node.store.backup("shop.backup")
        >>> node.store.status().voters
        ('node1',)
    """

    def __init__(self, loop: LoopThread, admin: live.StoreAdmin) -> None:
        self._loop = loop
        self._admin = admin

    def status(self) -> StoreStatus:
        """Return the state of the cluster as this member sees it, even without a majority."""
        return self._loop.run(self._admin.status)

    def members(self) -> tuple[StoreMember, ...]:
        """Return the voters, followed by the other running members, even without a majority."""
        return self._loop.run(self._admin.members)

    def add_member(self, name: str, *, timeout: float | None = TIMEOUT_SECONDS) -> StoreStatus:
        """Make the running member `name` a voter, waiting up to `timeout` seconds."""
        return self._loop.run(lambda: self._admin.add_member(name, timeout=timeout))

    def remove_member(self, name: str, *, timeout: float | None = TIMEOUT_SECONDS) -> StoreStatus:
        """Take away the vote of the member `name`, waiting up to `timeout` seconds."""
        return self._loop.run(lambda: self._admin.remove_member(name, timeout=timeout))

    def replace_member(
        self, old: str, new: str, *, timeout: float | None = TIMEOUT_SECONDS
    ) -> StoreStatus:
        """Replace the voter `old` with the member `new`, waiting up to `timeout` seconds."""
        return self._loop.run(lambda: self._admin.replace_member(old, new, timeout=timeout))

    def objects(self, *, timeout: float | None = TIMEOUT_SECONDS) -> tuple[ObjectInfo, ...]:
        """Return a summary of each object, waiting up to `timeout` seconds for a majority."""
        return self._loop.run(lambda: self._admin.objects(timeout=timeout))

    def raise_level(self, *, timeout: float | None = TIMEOUT_SECONDS) -> StoreStatus:
        """Complete an upgrade, which rules out a rollback, waiting up to `timeout` seconds."""
        return self._loop.run(lambda: self._admin.raise_level(timeout=timeout))

    def quota(self, *, timeout: float | None = TIMEOUT_SECONDS) -> MemoryQuota:
        """Return the objects' memory and its limit, waiting up to `timeout` seconds."""
        return self._loop.run(lambda: self._admin.quota(timeout=timeout))

    def set_quota(self, bytes_max: int, *, timeout: float | None = TIMEOUT_SECONDS) -> MemoryQuota:
        """Limit the objects' memory to `bytes_max`, waiting up to `timeout` seconds."""
        return self._loop.run(lambda: self._admin.set_quota(bytes_max, timeout=timeout))

    def backup(
        self,
        path: str | os.PathLike[str],
        *,
        stale: bool = False,
        timeout: float | None = TIMEOUT_SECONDS,
        progress: Callable[[int, int], None] | None = None,
    ) -> None:
        """Write a backup that includes every write committed before the call.

        Args:
            path: The backup file. It appears only when it is complete.
            stale: Whether to save what this member has, without waiting for a majority.
            timeout: Maximum time to wait for a majority, in seconds. None waits indefinitely.
            progress: Called with the work done and the total, which is 0 while it is unknown. It
                runs in the node's background thread and must return quickly.
        """
        self._loop.run(
            lambda: self._admin.backup(path, stale=stale, timeout=timeout, progress=progress)
        )
