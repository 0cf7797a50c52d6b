"""The holder's side of the lock delay: giving up locks before other nodes can grant them.

The other nodes release an excluded node's locks `AIS_LOCK_DELAY_NS` after the exclusion. A ring
daemon that is running reports lost quorum long before that, but a hung one reports nothing. While
local clients hold locks, this daemon therefore sends markers round the ring with safe delivery.
Each one that returns proves that all members were still listening to this node when it was sent,
so that no exclusion can come earlier than the ring's exclusion time after that.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from unisono._base.errors import ClusterError

CHECK_SECONDS: Final = 0.5
MARGIN_SECONDS: Final = 3.0
"""How much longer than the exclusion time a marker may take, as it does when another node fails.

With up to one `CHECK_SECONDS` before the marker is sent, and a 10% difference between clock rates,
this leaves a holder one second of `AIS_LOCK_DELAY_NS` in which to stop.
"""
CHECKS_PER_READING: Final = 10
"""How often the exclusion time is read again, since it can change while the ring daemon runs."""


class RingLease:
    """Reports a ring that has stopped delivering this node's messages."""

    def __init__(
        self,
        has_locks: Callable[[], bool],
        send_marker: Callable[[], None],
        on_expiry: Callable[[], None],
    ) -> None:
        self._has_locks = has_locks
        self._send_marker = send_marker
        self._on_expiry = on_expiry
        self._exclusion_seconds = 0.0
        self._waited_seconds: float | None = None
        """How long the oldest marker in flight has taken so far, or None without one."""
        self._is_reading_due = asyncio.Event()

    def renew(self) -> None:
        """Record that a marker has reached every member of the ring."""
        self._waited_seconds = None

    async def run(self, read_exclusion_seconds: Callable[[], Awaitable[float]]) -> None:
        """Check until cancelled. Readings have their own task, since a hung daemon blocks them."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._check_periodically())
            while True:
                await self._is_reading_due.wait()
                self._is_reading_due.clear()
                with suppress(ClusterError):
                    self._exclusion_seconds = await read_exclusion_seconds()

    async def _check_periodically(self) -> None:
        """Count checks instead of seconds, so that a pause of this process is not a stall."""
        checks = 0
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            if not self._has_locks():
                self._waited_seconds, checks = None, 0
                continue
            if not checks % CHECKS_PER_READING:
                self._is_reading_due.set()
            checks += 1
            self._check()

    def _check(self) -> None:
        self._send_marker()  # even if one is in flight, since a ring change can discard it
        if self._waited_seconds is None:
            self._waited_seconds = 0.0
            return
        self._waited_seconds += CHECK_SECONDS
        if self._waited_seconds + CHECK_SECONDS > self._exclusion_seconds + MARGIN_SECONDS:
            self._on_expiry()
