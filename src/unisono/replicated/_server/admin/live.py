"""The administration of a running replica, for `Cluster.admin` and `unisono admin`."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from heapq import merge
from itertools import groupby, islice, takewhile
from operator import methodcaller
from pathlib import Path
from typing import Any, Final, NamedTuple

from msgspec import ValidationError, convert

from unisono._base.errors import CommitUnknown, UsageError
from unisono.replicated import _limits as limits
from unisono.replicated._log.driver import ReplicaDriver
from unisono.replicated._log.protocol.configuration import Reconfiguration
from unisono.replicated._log.status import StoreStatus, list_waits
from unisono.replicated._server.admin import backup
from unisono.replicated._server.admin.backup import Downloads
from unisono.replicated._server.admin.json_values import to_json
from unisono.replicated._server.admin.key_rotation import KeyCensus, rotate, take_census
from unisono.replicated._server.admin.overview import MemoryQuota
from unisono.replicated._server.admin.reconfiguration import (
    change_voters,
    move_primary,
    raise_level,
)
from unisono.replicated._server.admin.waiting import observe, time_limit, wait_until
from unisono.replicated._server.keyring import Keyring
from unisono.replicated._state.catalog import Catalog, ObjectPage
from unisono.replicated._state.operations import Delete, EndDelay, SetQuota, encode_operation

TIMEOUT_SECONDS: Final = 30.0


class AdminRequest(NamedTuple):
    """The types of a request's arguments, and whether it is only for administrators."""

    arguments: object = tuple[()]
    is_restricted: bool = True


REQUESTS: Final = {
    "status": AdminRequest(is_restricted=False),
    "objects": AdminRequest(tuple[bytes], is_restricted=False),
    "delete_object": AdminRequest(tuple[str]),
    "quota": AdminRequest(is_restricted=False),
    "download": AdminRequest(tuple[bytes, int], is_restricted=False),  # it needs a ticket instead
    "show": AdminRequest(tuple[str]),
    "flush": AdminRequest(),
    "begin_backup": AdminRequest(tuple[bool]),
    "blackbox": AdminRequest(tuple[bool]),
    "add_member": AdminRequest(tuple[str]),
    "remove_member": AdminRequest(tuple[str]),
    "replace_member": AdminRequest(tuple[str, str]),
    "move_primary": AdminRequest(tuple[str]),
    "raise_level": AdminRequest(),
    "end_lock_delay": AdminRequest(),
    "keys": AdminRequest(),
    "rotate_key": AdminRequest(tuple[str, bytes, bool]),
    "set_quota": AdminRequest(tuple[int]),
}
"""The methods of `StoreAdmin` that clients and the control socket may call."""


def parse_request(request: object) -> tuple[str, tuple[Any, ...], float | None]:
    """Return the method, the arguments and the timeout of a request. Raises UsageError."""
    try:
        method, arguments, timeout = convert(request, tuple[str, object, float | None])
        return method, convert(arguments, REQUESTS[method].arguments), timeout
    except (KeyError, ValidationError) as error:
        raise UsageError(f"invalid administrative request: {error}") from None


class LogAdmin:
    """The requests that every durable log answers: its status, its voters and its backups."""

    def __init__(self, driver: ReplicaDriver, log_name: bytes, refusal: str = "") -> None:
        """Prepare to administer a replica. `refusal` is the error for all other requests."""
        self._driver = driver
        self._log_name = log_name
        self._refusal = refusal
        self._downloads = Downloads()

    async def call(self, method: str, arguments: Any, timeout: float | None) -> Any:
        """Call a method by its name."""
        if not hasattr(self, method):
            raise UsageError(self._refusal)
        if method in ("status", "download", "blackbox"):  # these never wait for a majority
            return await getattr(self, method)(*arguments)
        return await getattr(self, method)(*arguments, timeout=timeout)

    async def status(self) -> StoreStatus:
        """Return the state of the cluster as this member sees it, even without a majority."""
        return replace(await observe(self._driver), waits=list_waits(self._driver))

    async def add_member(
        self, name: str, *, timeout: float | None = TIMEOUT_SECONDS
    ) -> StoreStatus:
        """Make a running member a voter, as soon as it has caught up."""
        return await change_voters(self._driver, Reconfiguration(add=(name,)), timeout)

    async def remove_member(
        self, name: str, *, timeout: float | None = TIMEOUT_SECONDS
    ) -> StoreStatus:
        """Take away a member's vote, so that it can be switched off."""
        return await change_voters(self._driver, Reconfiguration(remove=(name,)), timeout)

    async def replace_member(
        self, old: str, new: str, *, timeout: float | None = TIMEOUT_SECONDS
    ) -> StoreStatus:
        """Atomically remove one voter and add another."""
        return await change_voters(
            self._driver, Reconfiguration(add=(new,), remove=(old,)), timeout
        )

    async def move_primary(
        self, name: str, *, timeout: float | None = TIMEOUT_SECONDS
    ) -> StoreStatus:
        """Make a voter the primary, as soon as it has caught up."""
        async with time_limit(self._driver, timeout, "move the primary"):
            await move_primary(self._driver, name)
        return await self.status()

    async def flush(self, *, timeout: float | None) -> int:
        """Wait until the member has stored all committed writes, and return the last index."""
        async with time_limit(self._driver, timeout, "start a backup"):
            return await backup.flush(self._driver)

    async def begin_backup(self, is_stale: bool, *, timeout: float | None) -> bytes:
        """Return a ticket for a backup."""
        if not is_stale:
            await self.flush(timeout=timeout)
        return self._downloads.open(backup.stream_backup(self._driver, self._log_name))

    async def backup(
        self,
        path: str | os.PathLike[str],
        *,
        stale: bool = False,
        timeout: float | None = TIMEOUT_SECONDS,
        progress: Callable[[int, int], None] | None = None,
    ) -> None:
        """Write all objects and the lock table to a file, while the cluster goes on serving."""
        if not stale:
            await self.flush(timeout=timeout)
        await backup.write_backup(self._driver, self._log_name, Path(path), progress)

    async def download(self, ticket: bytes, number: int) -> bytes:
        """Return a part of the result for which another request has returned a ticket."""
        return self._downloads.read(ticket, number)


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
