"""Advancing the logical clocks of the `Dict` and `Queue` objects, which every member does.

`unisono.store.state.timers` explains why nothing expires early. A member measures time
from the moment at which it executed the last tick, which is after that tick was created. If the
tick was its own, it measures from the creation, so that the clock does not lose a commit's latency
each time. The members wait in the order of the view, and so the same one usually sends all ticks.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import ceil, inf
from typing import Any, Final

from unisono._os.lease_host import lease_host
from unisono._os.wall_clock import wall_time
from unisono.replication.driver import ReplicaDriver
from unisono.replication.pacing import call_in_slices
from unisono.store.limits import CLOCK_CHECKPOINT_SECONDS, FIRST_CHECKPOINT_SECONDS
from unisono.store.state.catalog import Catalog
from unisono.store.state.operations import Tick, encode_operation
from unisono.store.state.tables import UNSET
from unisono.store.state.timers import Timers

TICK_SECONDS_MIN: Final = 0.05
"""The minimum time between two ticks, unless the first has left work undone."""
TICKS_PER_COMMIT_MAX: Final = 8
"""How often a tick is then repeated, so that short steps can keep up with the writers."""
RANK_SECONDS: Final = 0.1
RANKS_MAX: Final = 5
HANDOVER_SECONDS: Final = 1.0
"""How long a member that has just loaded an object waits for a member that knows the time."""
RECENT_SECONDS: Final = 0.2
"""A member that has just executed a tick may have been catching up, and not know the time."""


class KeyExpiry:
    """Keeps a `_Clock` for each object that has timers."""

    def __init__(self, driver: ReplicaDriver, catalog: Catalog) -> None:
        self._driver, self._catalog = driver, catalog
        self._clocks: dict[bytes, _Clock] = {}
        self._is_closed = False
        self._boot_id = lease_host.get().identify().scope.partition("/")[0]

    def close(self) -> None:
        """Leave the timers to the other members."""
        self._is_closed = True
        for clock in self._clocks.values():
            clock.stop()

    def estimate_ms(self, name: bytes) -> float:
        """Return the current logical time of an object that has timers."""
        clock = self._clocks.get(name)
        return 0 if clock is None else clock.estimate_ms()

    async def advance(self, seconds: float) -> None:
        """Skip time, and wait for the timers that become due. This is for tests with one member."""
        for clock in [*self._clocks.values()]:
            await clock.advance(seconds)

    def on_changed(self, name: bytes) -> None:
        """Start, follow or stop the clock of an object. One that has timers is never packed."""
        target, clock = self._catalog.objects.running.get(name), self._clocks.get(name)
        timers = None if target is None else target.state.timers
        if clock is not None and clock.timers is not timers:
            self._stop_clock(name)
            clock = None
        if clock is None and timers is not None and timers.count:
            clock = self._clocks[name] = _Clock(
                self._driver, self._catalog, name, timers, self._stop_clock, self._boot_id
            )
        if clock is not None and not self._is_closed:
            clock.poll()

    def _stop_clock(self, name: bytes) -> None:
        if (clock := self._clocks.pop(name, None)) is not None:
            clock.stop()

    def on_restored(self) -> None:
        """Replace the clocks, since the time at which the last ticks were executed is not known."""
        for name in [*self._clocks]:
            self.on_changed(name)

    def on_synced(self) -> None:
        """Handle the start of a view."""
        call_in_slices(self._on_view, self._catalog.objects.running)

    def _on_view(self, name: bytes) -> None:
        if clock := self._clocks.get(name):
            clock.on_view()
        self.on_changed(name)


class _Clock:
    """One member's continuation of one object's logical clock."""

    def __init__(
        self,
        driver: ReplicaDriver,
        catalog: Catalog,
        name: bytes,
        timers: Timers[Any],
        on_idle: Callable[[bytes], object],
        boot_id: str,
    ) -> None:
        self._boot_id = boot_id
        self._examined_tick_id = 0
        self._name, self.timers = name, timers
        self._driver, self._catalog = driver, catalog
        self._on_idle, self._is_stopped = on_idle, False
        self._now = lease_host.get().now
        self._tick_id = self.timers.tick_id
        self._ticked_at = self._now()
        self._origin: float = self._ticked_at - self.timers.clock_ms / 1000
        """The local time that corresponds to logical time 0."""
        self._sent: Tick | None = None
        self._is_new = not driver.is_synced
        """Whether the object has been loaded, and this member has not been in a view since."""
        self._not_before = 0.0
        self._checkpoint_seconds = CLOCK_CHECKPOINT_SECONDS
        self._checkpoint_at = self._ticked_at + self._checkpoint_seconds
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = inf

    def estimate_ms(self) -> float:
        """Return the value that a tick would give the logical clock now."""
        return (self._now() - self._origin) * 1000

    async def advance(self, seconds: float) -> None:
        """Start the timers that have been set, skip time, and wait until none is overdue."""
        timers, serial = self.timers, self.timers.serial
        while not self._is_stopped and timers.first_unstarted <= serial:
            await asyncio.sleep(TICK_SECONDS_MIN / 10)
        self._origin -= seconds
        self.poll()
        now_ms = self.estimate_ms()
        while not self._is_stopped and timers.first_due_ms <= now_ms:
            await asyncio.sleep(TICK_SECONDS_MIN / 10)

    def on_view(self) -> None:
        """Arrange a checkpoint, so that the members that have joined learn the time."""
        self._follow_ticks()
        if not self._is_new and self._now() - self._ticked_at >= RECENT_SECONDS:
            self._checkpoint_at = self._now()

    def poll(self) -> None:
        """Follow the object, and schedule the next tick."""
        self._follow_ticks()
        if self._sent is not None or self._is_stopped:
            return
        if self._timer is None and not self.timers.count:
            self._on_idle(self._name)  # it would keep a packed object's state alive
            return
        if not self._driver.is_synced:
            return
        now = self._now()
        if self._is_new:
            self._is_new, self._not_before = False, now + HANDOVER_SECONDS
            self._checkpoint_seconds = FIRST_CHECKPOINT_SECONDS
            self._checkpoint_at = now + FIRST_CHECKPOINT_SECONDS
        if self._examined_tick_id != self._tick_id:
            self._examined_tick_id = self._tick_id
            self._count_downtime(now)
        if self._timer_due <= max(now, self._ticked_at + TICK_SECONDS_MIN) + self._delay:
            return  # no write can make the next tick due sooner
        if (due := max(self._find_due(), now) + self._delay) < self._timer_due:
            self.cancel()
            self._timer_due = due
            self._timer = asyncio.get_running_loop().call_later(max(due - now, 0), self._on_timer)

    def stop(self) -> None:
        """Send no more ticks."""
        self._is_stopped = True
        self.cancel()

    def cancel(self) -> None:
        """Cancel the next tick."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_due = None, inf

    def _follow_ticks(self) -> None:
        timers, sent = self.timers, self._sent
        if timers.tick_id == self._tick_id:
            return
        self.cancel()
        self._ticked_at = now = self._now()
        is_own = sent is not None and timers.ticked_by == self._driver.core.client.id.hex()
        if not is_own:
            self._origin = now - timers.clock_ms / 1000
        self._tick_id = timers.tick_id
        self._checkpoint_seconds = min(2 * self._checkpoint_seconds, CLOCK_CHECKPOINT_SECONDS)
        self._checkpoint_at = now + self._checkpoint_seconds

    @property
    def _boot(self) -> str:
        """Includes the node, because VMs cloned from a running one share its boot ID."""
        return self._boot_id and f"{self._boot_id}/{self._driver.me[0]}"

    def _count_downtime(self, now: float) -> None:
        """Measure from the creation of the last tick, if this member sent it before a restart.

        The wall clock alone could expire all keys at once, by being wrong. It only caps the result,
        since a new time namespace can shift the monotonic clock.
        """
        timers, client = self.timers, self._driver.core.client.id.hex()
        if timers.boot and timers.boot == self._boot and timers.ticked_by != client:
            age = min(now - timers.uptime_ms / 1000, (wall_time() - timers.ticked_at_ns) / 1e9)
            self._ticked_at = min(self._ticked_at, now - age)
            self._origin = self._ticked_at - self.timers.clock_ms / 1000
            self._not_before = self._checkpoint_at = now

    def _find_due(self) -> float:
        timers = self.timers
        due, serial, due_ms = inf, timers.first_unstarted, timers.first_due_ms
        if serial != UNSET:
            due = 0.0
        elif due_ms != UNSET:
            due = min(self._origin + (due_ms + 2) / 1000, self._checkpoint_at)
        pause = 0.0 if timers.is_behind else TICK_SECONDS_MIN
        return max(due, self._ticked_at + pause, self._not_before)

    @property
    def _delay(self) -> float:
        first = self._catalog.participants[:RANKS_MAX]
        client = self._driver.core.client.id
        return RANK_SECONDS * (first.index(client) if client in first else RANKS_MAX)

    def _on_timer(self) -> None:
        is_due = self._find_due() <= self._now() + 0.001
        self._timer, self._timer_due = None, inf
        if not (is_due and self._driver.is_synced):
            self.poll()
            return
        timers = self.timers
        clock_ms = max(int(self.estimate_ms()), timers.clock_ms)
        clocks = wall_time(), self._boot, ceil(self._now() * 1000)
        self._sent = Tick(self._name, self._tick_id, clock_ms, timers.serial, *clocks)
        copies = TICKS_PER_COMMIT_MAX if timers.is_behind else 1
        self._driver.submit((encode_operation(self._sent),) * copies, self._on_done)

    def _on_done(self, _unknown: object) -> None:
        self._follow_ticks()
        self._sent = None
        if not self._driver.stopped.is_set():
            self.poll()
