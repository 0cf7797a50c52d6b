"""The administration of a running replica, for `Cluster.admin` and `unisono admin`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from heapq import merge
from itertools import groupby, islice, takewhile
from operator import methodcaller
from typing import Any

from unisono._base.errors import CommitUnknown, UsageError
from unisono._base.levels import clean_release
from unisono.replication.admin import (
    RETRY_SECONDS,
    TIMEOUT_SECONDS,
    LogAdmin,
    catch_up,
    observe,
    propose,
    time_limit,
    wait_until,
)
from unisono.replication.driver import ReplicaDriver
from unisono.replication.protocol.configuration import Reconfiguration
from unisono.replication.status import StoreStatus, describe_cluster
from unisono.store import limits
from unisono.store.server.admin.json_values import to_json
from unisono.store.server.admin.key_rotation import KeyCensus, rotate, take_census
from unisono.store.server.admin.overview import MemoryQuota
from unisono.store.server.keyring import Keyring
from unisono.store.state.catalog import Catalog, ObjectPage
from unisono.store.state.lease_records import LeaseRecord
from unisono.store.state.operations import Delete, EndDelay, SetQuota, encode_operation


async def raise_level(driver: ReplicaDriver, catalog: Catalog) -> None:
    """Raise the log to the highest level that this member supports, and wait for the commit.

    Raises:
        UsageError: If a voter is absent, or a member or a connected client lacks that level.
    """
    level = driver.core.settings.levels.high
    while True:
        await catch_up(driver)
        status = await observe(driver)
        if status.level >= level:
            return
        if status.is_available and driver.core.reconfiguration is None:
            if obstacles := _list_obstacles(level, status, catalog.leases.sessions.values()):
                raise UsageError(
                    f"cannot raise the format level from {status.level} to {level}: "
                    f"{'; '.join(obstacles)}"
                )
            await propose(driver, Reconfiguration(level=level))
        if describe_cluster(driver).level < level:
            await asyncio.sleep(RETRY_SECONDS)  # for example, another primary has won


def _list_obstacles(level: int, status: StoreStatus, clients: Iterable[LeaseRecord]) -> list[str]:
    obstacles = [*status.mismatches]
    for member in status.members:
        if member.levels is None:
            obstacles.append(f"{member.name} is not running, so start or remove it")
        elif member.levels[1] < level:
            obstacles.append(f"{member.name} runs release {member.release}, so upgrade it")
    if old := [each for each in clients if each.level_max < level]:
        obstacles.append(
            f"upgrade the connected clients that lack it ({len(old)}), such as process "
            f"{old[0].process[1]} with release {clean_release(old[0].release)}"
        )
    return obstacles


class StoreAdmin(LogAdmin):
    """The member's side of `Cluster.admin`, whose methods document these."""

    def __init__(
        self,
        driver: ReplicaDriver,
        log_name: bytes,
        catalog: Catalog,
        keyring: Keyring,
        *,
        complete_status: Callable[[StoreStatus], StoreStatus],
        read_blackbox: Callable[[bool], bytes] | None,
    ) -> None:
        """Prepare to administer a member, whose `complete_status` adds what its log cannot know."""
        super().__init__(driver, log_name)
        self._catalog = catalog
        self._keyring = keyring
        self._complete_status = complete_status
        self._read_blackbox = read_blackbox

    async def status(self) -> StoreStatus:
        """Return the status of the log, with this member's clients and any lock delay."""
        return self._complete_status(await super().status())

    async def end_lock_delay(self, *, timeout: float | None = TIMEOUT_SECONDS) -> bool:
        """Grant locks again, and return True if they were being delayed."""
        async with time_limit(self._driver, timeout, "end the lock delay"):
            catalog = await self._read_catalog(None)
            was_delayed = bool(catalog.locks.counters.delayed_at)
            while (counters := catalog.locks.counters).delayed_at:
                end = EndDelay(counters.delayed_at, counters.seconds_max)
                with suppress(CommitUnknown):
                    await self._driver.commit(encode_operation(end))
        return was_delayed

    async def raise_level(self, *, timeout: float | None = TIMEOUT_SECONDS) -> StoreStatus:
        """Complete an upgrade: use the highest format level of this release."""
        async with time_limit(self._driver, timeout, "raise the format level"):
            await raise_level(self._driver, self._catalog)
        return await self.status()

    async def objects(
        self,
        start: bytes = b"",
        prefixes: tuple[bytes, ...] = (b"",),
        *,
        timeout: float | None = TIMEOUT_SECONDS,
    ) -> ObjectPage:
        """Return a page of the objects whose names have one of `prefixes`, sorted by name."""
        catalog = await self._read_catalog(timeout)
        return _read_page(catalog, start, prefixes)

    async def delete_object(self, name: str, *, timeout: float | None) -> bool:
        """Delete an object without a session, and return True if it existed."""
        async with time_limit(self._driver, timeout, "confirm the deletion"):
            catalog = await self._read_catalog(None)
            if exists := name.encode() in catalog.objects:
                await self._driver.commit(encode_operation(Delete(name.encode())))
            return exists

    async def quota(self, *, timeout: float | None = TIMEOUT_SECONDS) -> MemoryQuota:
        """Return the memory that the objects occupy, and the cluster's limit for it."""
        catalog = await self._read_catalog(timeout)
        return MemoryQuota(catalog.used_bytes, catalog.quota_bytes)

    async def set_quota(
        self, bytes_max: int, *, timeout: float | None = TIMEOUT_SECONDS
    ) -> MemoryQuota:
        """Change the cluster's memory quota, which is stored with the objects."""
        async with time_limit(self._driver, timeout, "change the quota"):
            await _change_quota(self._driver, bytes_max)
        return await self.quota(timeout=timeout)

    async def keys(self, *, timeout: float | None) -> KeyCensus:
        """Return the key fingerprints of all members, and of their clients."""
        async with time_limit(self._driver, timeout, "list the keys"):
            return await take_census(self._driver, self._keyring)

    async def rotate_key(self, *request: Any, timeout: float | None) -> dict[str, Any]:
        """Run one step of a key rotation."""
        step, argument, force = request
        return await rotate(
            self._driver, self._keyring, step, argument, force=force, seconds=timeout
        )

    async def show(self, name: str, *, timeout: float | None) -> bytes:
        """Return a ticket for the contents of an object, as JSON."""
        catalog = await self._read_catalog(timeout)
        return self._downloads.open([to_json(catalog.export(name)).encode()])

    async def blackbox(self, is_current: bool) -> bytes:
        """Return a dump of the last run that has failed, or else of the current one."""
        if self._read_blackbox is None:
            raise UsageError("this member has no blackbox, because it is part of another program")
        return await asyncio.to_thread(self._read_blackbox, is_current)

    async def _read_catalog(self, timeout: float | None) -> Catalog:
        """Return the catalog, once it has every write that was committed before the call."""
        async with time_limit(self._driver, timeout, "read the objects"):
            # An abandoned read stays queued, so start none while there is no majority.
            await wait_until(self._driver, lambda: self._driver.is_synced)
            await self._driver.commit()
        return self._catalog


def _read_page(catalog: Catalog, start: bytes, prefixes: tuple[bytes, ...]) -> ObjectPage:
    """Return the next objects, of those whose names have one of `prefixes`."""
    starting_at = catalog.objects.names.starting_at
    ranges = (
        takewhile(methodcaller("startswith", each), starting_at(max(start, each)))
        for each in prefixes
    )
    names = (name for name, _ in groupby(merge(*ranges)))
    rows = [*map(catalog.summarize, islice(names, limits.OBJECT_PAGE_ROWS))]
    return ObjectPage(rows, next(names, None))


async def _change_quota(driver: ReplicaDriver, bytes_max: int) -> None:
    """Commit a new quota. Raises UsageError if it is out of range, or CommitUnknown."""
    low, high = limits.QUOTA_BYTES_MIN, limits.QUOTA_BYTES_MAX
    if type(bytes_max) is not int or not low <= bytes_max <= high:
        expected = f"from {low} to {high} bytes"
        raise UsageError(f"the quota must be {expected}, got {bytes_max!r}")
    await wait_until(driver, lambda: driver.is_synced and not driver.core.client.is_full)
    outcome: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
    operation = encode_operation(SetQuota(bytes_max))
    driver.submit((operation,), lambda error: None if outcome.done() else outcome.set_result(error))
    if error := await outcome:
        raise error
