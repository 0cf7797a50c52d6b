"""The local tasks and clocks of an open `Dict`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any, Final, TypeVar

from unisono._base.errors import ClusterError, CommitUnknown, UnisonoError
from unisono._base.ids import SECOND
from unisono._os.wall_clock import wall_time
from unisono.replicated._client.key_watch import KeyWatch, Watches
from unisono.replicated._client.session import LOG
from unisono.replicated._limits import CLOCK_CHECKPOINT_SECONDS
from unisono.replicated._state.catalog_object import CatalogObject
from unisono.replicated._state.keys.dictionary import Dict
from unisono.replicated._state.keys.history import RawEvent

T = TypeVar("T")

RENEWALS_PER_TTL: Final = 3
REVOKE_SECONDS_MAX: Final = 2.0
"""How long leaving `keep_alive` waits for the revocation. The lease expires anyway."""


class KeyServices:
    """Implements `keys.reads.KeyServices` for a `Handle`."""

    def __init__(
        self, items: Dict[Any, Any], target: CatalogObject, raise_if_failed: Callable[[], None]
    ) -> None:
        self.watches = Watches(items, raise_if_failed)
        self._items = items
        self._target = target
        self._now = asyncio.get_running_loop().time
        self._tick_id = -1
        self._replacements = -1
        self._ticked_at = 0.0
        self.poll()

    def poll(self) -> None:
        """Handle a change of the object."""
        items, replacements = self._items, self._target.replacements
        if replacements != self._replacements:  # only wall clocks tell the age of a snapshot's tick
            age = (wall_time() - items._ticked_at_ns) / SECOND
            self._ticked_at = self._now() - min(max(age, 0), CLOCK_CHECKPOINT_SECONDS)
        elif items._tick_id != self._tick_id:
            self._ticked_at = self._now()
        self._tick_id, self._replacements = items._tick_id, replacements
        self.watches.poll()

    def estimate_clock_ms(self) -> float:
        """Return the value that a tick would give the logical clock now."""
        return self._items._clock_ms + (self._now() - self._ticked_at) * 1000

    def watch(self, prefix: str, after: int, convert: Callable[[RawEvent], T]) -> KeyWatch[T]:
        """Return an iterator over the events that follow a revision."""
        self.watches.raise_if_failed()
        return KeyWatch(self.watches, prefix, after, convert)

    @asynccontextmanager
    async def keep_alive(self, ttl_ms: int) -> AsyncGenerator[int, None]:
        """Grant a lease, renew it for the duration of the block, and then revoke it."""
        lease = await self._items._grant_lease(ttl_ms)
        task = asyncio.create_task(self._renew(lease, ttl_ms / 1000 / RENEWALS_PER_TTL))
        try:
            yield lease
        finally:
            task.cancel()
            await asyncio.wait([task])
            with suppress(TimeoutError, UnisonoError):
                async with asyncio.timeout(REVOKE_SECONDS_MAX):
                    await self._items.revoke_lease(lease)

    async def _renew(self, lease: int, interval: float) -> None:
        due, reason = self._now() + interval, ""
        while not reason:
            await asyncio.sleep(due - self._now())
            due = self._now() + interval
            try:
                reason = "" if await self._items.renew_lease(lease) else "it has ended"
            except (CommitUnknown, ClusterError):
                continue
            except UnisonoError as error:
                reason = str(error)
        LOG.warning("Stopped renewing lease %d: %s", lease, reason)
