"""The holder's side of the lock delay: giving up locks before other nodes can grant them.

The other nodes release an excluded node's locks `AIS_LOCK_DELAY_NS` after the exclusion. A ring
daemon that is running reports lost quorum long before that, but a hung one reports nothing. While
local clients hold locks, this daemon therefore sends markers round the ring with safe delivery.
Each one that returns proves that all members were still listening to this node when it was sent,
so that no exclusion can come earlier than the ring's exclusion time after that.

A grant is no such proof: the log bypasses the ring, and can commit just before an exclusion. The
markers therefore start before a client's first lock request is sent, and last until it disconnects.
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

    def __init__(self) -> None:
        self.has_locks: Callable[[], bool] = lambda: False
        """Returns True while a local client holds a lock."""
        self.expects_locks: Callable[[], bool] = lambda: False
        """Returns True while a local client may be granted one."""
        self.send_marker: Callable[[], None] = lambda: None
        self.on_acquired: Callable[[], None] = lambda: None
        self.on_expiry: Callable[[], None] = lambda: None
        self._is_acquired = False
        """Whether a marker has returned, and markers have been sent ever since."""
        self._exclusion_seconds = 0.0
        self._waited_seconds: float | None = None
        """How long the oldest marker in flight has taken so far, or None without one."""
        self._is_reading_due = asyncio.Event()

    def acquire(self) -> bool:
        """Return True if locks may be requested. Otherwise, `on_acquired` is called later."""
        if not self._is_acquired and self._waited_seconds is None:
            self._check()
        return self._is_acquired

    def renew(self) -> None:
        """Record that a marker has reached every member of the ring."""
        was_awaited, self._waited_seconds = self._waited_seconds is not None, None
        if was_awaited and not self._is_acquired:
            self._is_acquired = True
            self.on_acquired()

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
            if not (self.expects_locks() or self.has_locks()):
                self._waited_seconds, self._is_acquired, checks = None, False, 0
                continue
            if not checks % CHECKS_PER_READING:
                self._is_reading_due.set()
            checks += 1
            self._check()

    def _check(self) -> None:
        self.send_marker()  # even if one is in flight, since a ring change can discard it
        if self._waited_seconds is None:
            self._waited_seconds = 0.0
            return
        self._waited_seconds += CHECK_SECONDS
        is_late = self._waited_seconds + CHECK_SECONDS > self._exclusion_seconds + MARGIN_SECONDS
        if is_late and self.has_locks():
            self.on_expiry()
