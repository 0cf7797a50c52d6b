"""`StoreAdmin`, the administration interface of a running member."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from dataclasses import replace
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Protocol

from unisono._base.inline_calls import run_inline
from unisono.replicated._log.protocol.configuration import Reconfiguration
from unisono.replicated._log.status import StoreStatus
from unisono.replicated._server.admin.format_level import raise_level
from unisono.replicated._server.admin.quota import MemoryQuota, change_quota
from unisono.replicated._server.admin.voters import change_voters
from unisono.replicated._server.admin.waiting import observe, time_limit, wait_until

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
    """The member's side of `Cluster.admin`, whose methods document these."""

    def __init__(self, member: Member) -> None:
        self._member = member

    async def call(self, method: str, arguments: Any, timeout: float | None) -> Any:
        """Call a method by its name."""
        if method == "status":
            return await self.status()
        return await getattr(self, method)(*arguments, timeout=timeout)

    async def status(self) -> StoreStatus:
        """Return the state of the cluster as this member sees it, even without a majority."""
        member = self._member
        return replace(await observe(member.driver), clients=member.count_clients())

    async def add_member(
        self, name: str, *, timeout: float | None = TIMEOUT_SECONDS
    ) -> StoreStatus:
        """Make a running member a voter, as soon as it has caught up."""
        driver = self._member.driver
        return await change_voters(driver, Reconfiguration(add=(name,)), timeout)

    async def remove_member(
        self, name: str, *, timeout: float | None = TIMEOUT_SECONDS
    ) -> StoreStatus:
        """Take away a member's vote, so that it can be switched off."""
        driver = self._member.driver
        return await change_voters(driver, Reconfiguration(remove=(name,)), timeout)

    async def replace_member(
        self, old: str, new: str, *, timeout: float | None = TIMEOUT_SECONDS
    ) -> StoreStatus:
        """Atomically remove one voter and add another."""
        driver = self._member.driver
        return await change_voters(driver, Reconfiguration(add=(new,), remove=(old,)), timeout)

    async def raise_level(self, *, timeout: float | None = TIMEOUT_SECONDS) -> StoreStatus:
        """Complete an upgrade: use the highest format level of this release."""
        member = self._member
        async with time_limit(member.driver, timeout, "raise the format level"):
            shared, *_ = member.catalogs
            for driver in member.drivers.values():
                await raise_level(driver, shared)
        return await self.status()

    async def objects(self, *, timeout: float | None = TIMEOUT_SECONDS) -> tuple[ObjectInfo, ...]:
        """Return a summary of each object in the cluster, sorted by name."""
        catalogs = await read_catalogs(self._member, timeout)
        objects = [each for catalog in catalogs for each in catalog.describe()]
        return tuple(sorted(objects, key=lambda each: each.name))

    async def quota(self, *, timeout: float | None = TIMEOUT_SECONDS) -> MemoryQuota:
        """Return the memory that the objects occupy, and the cluster's limit for it."""
        catalog, *_ = await read_catalogs(self._member, timeout)
        assert catalog.quota_bytes is not None
        return MemoryQuota(catalog.used_bytes, catalog.quota_bytes)

    async def set_quota(
        self, bytes_max: int, *, timeout: float | None = TIMEOUT_SECONDS
    ) -> MemoryQuota:
        """Change the cluster's memory quota, which is stored with the objects."""
        driver = self._member.driver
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
        """Write all objects and the lock table to a file, while the cluster goes on serving."""
        if not run_inline.get():  # an embedded member's ring must not wait for the import
            await asyncio.to_thread(import_module, "unisono.replicated._server.admin.backup")
        from unisono.replicated._server.admin import backup  # lazy: avoids loading SQLite

        member = self._member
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
        # An abandoned read stays queued, so start none while there is no majority.
        await wait_until(member.driver, lambda: member.driver.is_synced)
        await member.driver.commit()
    return member.catalogs
