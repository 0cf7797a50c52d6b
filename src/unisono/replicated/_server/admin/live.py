"""`StoreAdmin`, the administration interface of a running member."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from dataclasses import replace
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol

from unisono._base.inline_calls import run_inline
from unisono.replicated._log.protocol.configuration import Reconfiguration
from unisono.replicated._log.status import StoreMember, StoreStatus
from unisono.replicated._server.admin.format_level import raise_level
from unisono.replicated._server.admin.quota import MemoryQuota, change_quota
from unisono.replicated._server.admin.voters import change_voters
from unisono.replicated._server.admin.waiting import catch_up, observe, time_limit

if TYPE_CHECKING:
    from unisono.replicated._log.driver import ReplicaDriver
    from unisono.replicated._state.catalog import Catalog, ObjectInfo

TIMEOUT_SECONDS: Final = 30.0


class Member(Protocol):
    """The part of `unisono.replicated._server.member.Member` that administration needs."""

    data_dir: Path | None

    @property
    def driver(self) -> ReplicaDriver:
        """The driver of the shared log."""
        ...

    @property
    def drivers(self) -> dict[bytes, ReplicaDriver]:
        """The drivers of all running logs, by log name."""
        ...

    @property
    def count_clients(self) -> Callable[[], dict[str, int]]:
        """A function that returns the counters of the member's remote clients."""
        ...

    @property
    def catalogs(self) -> list[Catalog]:
        """The catalogs of all running logs."""
        ...


class StoreAdmin:
    """Inspects and backs up a node's replicated data, and changes which members vote on it.

    Get it from `Node.store`. Any call makes the node a member, if it is not one yet, and raises
    `UsageError` if the node is not open. This class is not thread-safe.

    Example:
        >>> carts = await node.replicated("carts", replicated.Dict)
        >>> await carts.set("42", ["apple"])
        >>> await node.store.backup("shop.backup")
        >>> replicated.read_object("shop.backup", "carts")
        {'42': ['apple']}
    """

    def __init__(self, get_member: Callable[[], Awaitable[Member]]) -> None:
        self._get_member = get_member

    async def status(self) -> StoreStatus:
        """Return the state of the cluster as this member sees it, even without a majority.

        This waits up to two seconds for the outcome of a view change, or for a member's slow disk.
        """
        member = await self._get_member()
        return replace(await observe(member.driver), clients=member.count_clients())

    async def members(self) -> tuple[StoreMember, ...]:
        """Return the voters, followed by the other running members, even without a majority."""
        return (await self.status()).members

    async def add_member(
        self, name: str, *, timeout: float | None = TIMEOUT_SECONDS
    ) -> StoreStatus:
        """Make a running member a voter, as soon as it has caught up. This is idempotent.

        If the call is cancelled or times out, the change may still take effect.

        Args:
            name: The member's name, as in `StoreMember.name`.
            timeout: Maximum time to wait, in seconds. None waits indefinitely.

        Returns:
            The status after the change was committed.

        Raises:
            ClusterTimeout: If there is no majority, or the member does not catch up in time.
            UsageError: If no such member is running, or it lacks a data directory although the
                cluster is durable.
        """
        driver = (await self._get_member()).driver
        return await change_voters(driver, Reconfiguration(add=(name,)), timeout)

    async def remove_member(
        self, name: str, *, timeout: float | None = TIMEOUT_SECONDS
    ) -> StoreStatus:
        """Take away a member's vote, so that it can be switched off. This is idempotent.

        The cluster continues with one voter fewer. The member can still read and write while it
        runs, but becomes a voter again only through `add_member` or `replace_member`. If it is a
        spare, it is no longer promoted automatically.

        If the call is cancelled or times out, the change may still take effect.

        Args:
            name: The member's name, as in `StoreMember.name`. It may be absent, or be this member.
            timeout: Maximum time to wait, in seconds. None waits indefinitely.

        Returns:
            The status after the change was committed.

        Raises:
            ClusterTimeout: If there is no majority for that long.
            UsageError: If there is no such member, or too few of the remaining voters are present.
        """
        driver = (await self._get_member()).driver
        return await change_voters(driver, Reconfiguration(remove=(name,)), timeout)

    async def replace_member(
        self, old: str, new: str, *, timeout: float | None = TIMEOUT_SECONDS
    ) -> StoreStatus:
        """Atomically remove one voter and add another. This is idempotent.

        The call also succeeds if `new` has already replaced `old` automatically. If it is cancelled
        or times out, the change may still take effect.

        Args:
            old: The name of the voter to remove, which may be absent.
            new: The name of the running member that takes its place.
            timeout: Maximum time to wait, in seconds. None waits indefinitely.

        Returns:
            The status after the change was committed.

        Raises:
            ClusterTimeout: If there is no majority, or `new` does not catch up in time.
            UsageError: For the same reasons as `add_member` and `remove_member`, or if both members
                are voters.
        """
        driver = (await self._get_member()).driver
        return await change_voters(driver, Reconfiguration(add=(new,), remove=(old,)), timeout)

    async def raise_level(self, *, timeout: float | None = TIMEOUT_SECONDS) -> StoreStatus:
        """Complete an upgrade: use the highest format level of this release. This is idempotent.

        Until then, the cluster keeps its level, so members can be rolled back one at a time. The
        level cannot be lowered again, and releases that lack it are refused from then on.

        Objects with `writes="always"` are included only while they are open on this node. If the
        call is cancelled or times out, the change may still take effect.

        Args:
            timeout: Maximum time to wait, in seconds. None waits indefinitely.

        Returns:
            The status after the change was committed.

        Raises:
            ClusterTimeout: If there is no majority for that long, or a member is unresponsive.
            UsageError: If a voter is not running, or if a running member or a connected client does
                not support the level.
        """
        member = await self._get_member()
        async with time_limit(member.driver, timeout, "raise the format level"):
            shared, *_ = member.catalogs
            for driver in member.drivers.values():
                await raise_level(driver, shared)
        return await self.status()

    async def objects(self, *, timeout: float | None = TIMEOUT_SECONDS) -> tuple[ObjectInfo, ...]:
        """Return a summary of each object in the cluster, sorted by name.

        Objects with `writes="always"` are included only while they are open on this node.

        Args:
            timeout: Maximum time to wait for a majority, in seconds. None waits indefinitely.

        Raises:
            ClusterTimeout: If there is no majority for that long.
        """
        catalogs = await read_catalogs(await self._get_member(), timeout)
        objects = [each for catalog in catalogs for each in catalog.describe()]
        return tuple(sorted(objects, key=lambda each: each.name))

    async def quota(self, *, timeout: float | None = TIMEOUT_SECONDS) -> MemoryQuota:
        """Return the memory that the objects occupy, and the cluster's limit for it.

        Objects with `writes="always"` are neither counted nor limited.

        Args:
            timeout: Maximum time to wait for a majority, in seconds. None waits indefinitely.

        Raises:
            ClusterTimeout: If there is no majority for that long.
        """
        catalog, *_ = await read_catalogs(await self._get_member(), timeout)
        assert catalog.quota_bytes is not None
        return MemoryQuota(catalog.used_bytes, catalog.quota_bytes)

    async def set_quota(
        self, bytes_max: int, *, timeout: float | None = TIMEOUT_SECONDS
    ) -> MemoryQuota:
        """Change the cluster's memory quota, which is stored with the objects.

        A quota below the memory in use deletes nothing. If the call is cancelled or times out, the
        change may still take effect.

        Args:
            bytes_max: The new limit, at least 1 MiB.
            timeout: Maximum time to wait for a majority, in seconds. None waits indefinitely.

        Returns:
            The state after the change was committed.

        Raises:
            ClusterTimeout: If there is no majority for that long.
            CommitUnknown: If the outcome cannot be determined.
            UsageError: If `bytes_max` is out of range.
        """
        driver = (await self._get_member()).driver
        async with time_limit(driver, timeout, "change the quota"):
            await change_quota(driver, bytes_max)
        return await self.quota(timeout=timeout)

    async def backup(
        self,
        path: str | os.PathLike[str],
        *,
        stale: bool = False,
        timeout: float | None = TIMEOUT_SECONDS,
        progress: Callable[[int, int], None] | None = None,
    ) -> None:
        """Write all objects and the lock table to a file, while the cluster goes on serving.

        The backup includes every write that was committed before the call. It can be restored into
        a data directory even if the cluster is in memory. If the call is cancelled, `path` is
        either unchanged or a complete backup.

        Args:
            path: The backup file. It appears only when it is complete, and replaces an earlier
                backup.
            stale: Whether to save what this member has, without waiting for a majority. The backup
                may then lack committed writes.
            timeout: Maximum time to wait for a majority, in seconds. None waits indefinitely. It
                does not limit the time for writing the file.
            progress: Called on the event loop with the work done and the total, which is 0 while
                it is unknown. The count starts again for each phase of the work.

        Raises:
            ClusterTimeout: If there is no majority for that long.
            StorageError: If this member's data is damaged, or `path` cannot be written or is an
                existing file that is not a backup.
        """
        if not run_inline.get():  # an embedded member's ring must not wait for the import
            await asyncio.to_thread(import_module, "unisono.replicated._server.admin.backup")
        from unisono.replicated._server.admin import backup  # lazy: avoids loading SQLite

        member = await self._get_member()
        if not stale:
            async with time_limit(member.driver, timeout, "start a backup"):
                await backup.flush(member.drivers.values())
        if member.data_dir is not None:
            await backup.back_up_files(member.data_dir, Path(path), progress)
        else:
            await backup.back_up_memory(member.drivers, Path(path), progress)


async def read_catalogs(member: Member, timeout: float | None) -> list[Catalog]:
    """Return a member's catalogs, once the shared one has every write committed before the call."""
    async with time_limit(member.driver, timeout, "read the objects"):
        await catch_up(member.driver)
    return member.catalogs
