"""A member's part in the space budget: it reserves room, and reports what it can hold."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from math import inf
from typing import Final

from unisono._base.errors import StorageError
from unisono._base.limits import MIB
from unisono._os.linux.memory import read_memory_limit, read_resident_bytes
from unisono.replication.driver import LOG, ReplicaDriver
from unisono.replication.interfaces import Store
from unisono.replication.protocol.settings import Space
from unisono.replication.protocol.storage import Volume
from unisono.replication.status import StoreStatus
from unisono.store.state.capacities import describe_shortage
from unisono.store.state.catalog import Catalog
from unisono.store.state.operations import Capacity, encode_operation

VOLUME_POLL_SECONDS: Final = 1.0
REFRESH_SECONDS_MAX: Final = 0.2
MEMORY_POLL_SECONDS: Final = 10.0
DISK_FACTOR: Final = 5
"""Two snapshots, as much log, and the watch histories, results and locks in each of the four."""
MEMORY_FACTOR: Final = 3
"""Two copies during a checkpoint or a state transfer, and the log kept for lagging peers."""
PROCESS_BYTES: Final = 64 * MIB
"""The memory of a member without data."""
_SMALLEST_SHARE: Final = 32
"""The fraction of a tiny volume or memory limit that objects may use despite the fixed costs."""
_WINDOWS: Final = 8
"""How many members' windows fit into a transaction. More in flight would suspend all replicas."""
_TOLERANCE: Final = 1 / 16
"""The relative change that is not reported, since the free space of a volume is never constant."""


class CapacityMonitor:
    """Follows the volume and the memory limit. It reports nothing while both hold the quota."""

    def __init__(self, driver: ReplicaDriver, catalog: Catalog, store: Store) -> None:
        self._driver, self._catalog, self._store = driver, catalog, store
        self._state, self._tuning = driver.core.state, driver.core.settings.tuning
        self._state.writes.measure_state = catalog.measure_snapshot
        self.credit_bytes = 0
        """The size of the entries that may be executed before `wake` is due."""
        self._is_due, self._is_fresh = asyncio.Event(), asyncio.Event()
        self._volume: Volume | None = None
        self._memory_limit_bytes, self._memory_read_at = 0, -inf
        self._is_reporting = self._is_short = False

    @contextmanager
    def running(self) -> Iterator[None]:
        """Monitor in the background during the block. The store must be open."""
        task = asyncio.create_task(self._run())
        try:
            yield
        finally:
            task.cancel()

    def wake(self) -> None:
        """Measure now, rather than at the next interval."""
        self.credit_bytes = max(self._tuning.window_bytes, self._catalog.used_bytes // 16)
        self._is_due.set()

    async def refresh(self) -> None:
        """Wait for a new measurement, unless the disk is too busy or hangs."""
        if self._volume is not None:
            self._is_fresh.clear()
            self.wake()
            with suppress(TimeoutError):
                async with asyncio.timeout(REFRESH_SECONDS_MAX):
                    await self._is_fresh.wait()

    def complete_status(self, status: StoreStatus) -> StoreStatus:
        """Add the budget and the latest measurements to a status."""
        volume = self._volume
        return replace(
            status,
            budget_bytes=self._catalog.budget_bytes,
            disk_free_bytes=volume.free_bytes if volume else 0,
            disk_total_bytes=volume.total_bytes if volume else 0,
            memory_bytes=read_resident_bytes() if volume else 0,
            memory_limit_bytes=self._memory_limit_bytes,
        )

    async def _run(self) -> None:
        try:
            while await self._measure():
                self._is_fresh.set()
                with suppress(TimeoutError):
                    async with asyncio.timeout(VOLUME_POLL_SECONDS):
                        await self._is_due.wait()
        except Exception as error:  # noqa: BLE001  # the driver raises it again
            self._driver.abort(error)

    async def _measure(self) -> bool:
        """Adjust the reserve and the limits. Return False if the store has no volume."""
        writes = self._state.writes
        self._is_due.clear()
        try:
            volume = self._volume = await self._store.reserve(writes.find_needed_space())
        except StorageError:  # writes report the errors of the disk, which may recover
            return True
        if volume is None:
            return False
        writes.space = Space.within(volume.room_bytes, self._tuning)
        window_bytes = min(writes.space.transaction_bytes // _WINDOWS, self._tuning.window_bytes)
        self._driver.core.client.window.bytes_max = window_bytes
        if writes.needs_checkpoint:  # no write may follow a deletion
            writes.is_dirty = True
            self._driver.poll()
        on_disk = max(writes.space.data_bytes // DISK_FACTOR, volume.room_bytes // _SMALLEST_SHARE)
        in_memory = self._measure_memory()
        self._state.retained_bytes_limit = max(in_memory // 3, self._tuning.retained_bytes)
        name = self._driver.names.show(self._driver.core.settings.name)
        bytes_max = max(min(on_disk, in_memory), 0)
        self._report(Capacity(self._state.member, name, bytes_max, in_memory < on_disk))
        return True

    def _measure_memory(self) -> int:
        now = asyncio.get_running_loop().time()
        if now >= self._memory_read_at + MEMORY_POLL_SECONDS:
            self._memory_limit_bytes, self._memory_read_at = read_memory_limit(), now
        limit = self._memory_limit_bytes
        return max((limit - PROCESS_BYTES) // MEMORY_FACTOR, limit // _SMALLEST_SHARE)

    def _report(self, report: Capacity) -> None:
        catalog, quota = self._catalog, self._catalog.quota_bytes
        known = catalog.capacities.reports.get(report.member)
        old, new = min(known.bytes_max if known else quota, quota), min(report.bytes_max, quota)
        was_short, self._is_short = self._is_short, old < quota and old <= catalog.used_bytes
        if self._is_short and not was_short:
            LOG.warning("Short of space: %s", describe_shortage(report))
        has_changed = abs(new - old) > _TOLERANCE * old or old < new == quota
        if has_changed and self._driver.is_synced and not self._is_reporting:
            self._is_reporting = True
            self._driver.submit((encode_operation(report),), self._on_reported)

    def _on_reported(self, _unknown: Exception | None) -> None:
        self._is_reporting = False
