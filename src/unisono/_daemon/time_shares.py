"""Shares of a daemon's time, which keep one client from crowding out the others.

A `Budget` enforces a share of the event loop's time, and is work-conserving. The rule is that of
Floyd and Jacobson ("Link-sharing and Resource Management Models for Packet Networks", 1995): a
party may exceed its share unless another, which is within its own, is waiting. Each party has a
token bucket, and work beyond its share is free while there is no such competitor.
"""

import asyncio
from collections.abc import Callable, Hashable
from math import inf
from time import monotonic, perf_counter, thread_time
from typing import Final, NamedTuple

from unisono._base.inline_calls import run_inline

CALLBACKS_PER_TURN_MAX: Final = 16
SLICE_SECONDS: Final = 0.005
"""The free work after which a party waits for one iteration of the loop, in which the ring runs."""
ANTICIPATION_SECONDS: Final = 0.025
"""For how long after a request or a reply a party counts as waiting, since another usually follows
(Iyer and Druschel, "Anticipatory Scheduling", 2001)."""
RESERVE_PART: Final = 0.5
"""The part of its burst that a party keeps, so that an occasional competitor does not stop it."""
MODEST_PART: Final = 0.75
"""The part that it must have left in order to count as being within its share."""
SAMPLE_SECONDS: Final = 0.01
"""The minimum time between two readings of the thread's CPU clock, and so the maximum error."""


class Share(NamedTuple):
    """The parameters of a `Budget`."""

    rate: float
    """CPU seconds per second, while others are waiting."""
    burst_seconds: float


class Demand:
    """The last sign that one of several parties is waiting although it is within its share."""

    def __init__(self) -> None:
        self.party: object = None
        self.seen_at = -inf


class Budget:
    """Work is recorded after it is done, so the balance can be negative. Further work waits."""

    def __init__(self, share: Share, demand: Demand, *, is_lifo: bool = False) -> None:
        """Create a full budget, which competes with the others that have the same `demand`.

        With `is_lifo`, each party's newest callback runs first.
        """
        self.is_held = False
        """Whether work has to wait regardless of the balance."""
        self.is_contended = False
        """Whether new work has to `wait`, either for the balance or for its turn."""
        self._share, self._demand, self._is_lifo = share, demand, is_lifo
        self._loop = asyncio.get_running_loop()
        self._balance = share.burst_seconds
        self._updated_at = self._loop.time()
        self._slice_left = SLICE_SECONDS
        self._waiting: dict[Hashable, dict[Callable[[], object], None]] = {}
        """The callbacks of each party. The parties take turns."""
        self._timer: asyncio.Handle | None = None

    @property
    def is_exhausted(self) -> bool:
        """Whether more has been used than the share allows, or the budget is held."""
        return self.is_held or (self._balance < 0 and self._refill() < 0)

    @property
    def is_unused(self) -> bool:
        """Whether a new budget would be the same as this one."""
        return not self.is_contended and self._refill() >= self._share.burst_seconds

    def spend(self, seconds: float, now: float) -> None:
        """Record work that has ended at the loop's time `now`, and may be free."""
        (rate, burst), demand = self._share, self._demand
        before = min(burst, self._balance + (now - self._updated_at) * rate)
        self._balance, self._updated_at = before - seconds, now
        if self._balance > burst * MODEST_PART:
            demand.party, demand.seen_at = self, now
            return
        if demand.party is self or now - seconds - demand.seen_at > ANTICIPATION_SECONDS:
            self._balance = max(self._balance, min(before, burst * RESERVE_PART))
            self._slice_left -= seconds
        if self._balance < 0 or self._slice_left < 0:
            self._schedule()

    def charge(self, seconds: float) -> None:
        """Record work that is never free, because it delays parties that `Demand` does not show."""
        self._balance = self._refill() - seconds
        self._schedule()

    def set_held(self, *, is_held: bool) -> None:
        """Suspend or resume the turns."""
        self.is_held = is_held
        self._schedule()

    def wait(self, callback: Callable[[], object], party: Hashable = None) -> None:
        """Call `callback` when its turn has come, in a later iteration of the event loop."""
        self._waiting.setdefault(party, {})[callback] = None
        self._schedule()

    def cancel(self, callback: Callable[[], object], party: Hashable = None) -> None:
        """Undo `wait`, if the callback is still waiting."""
        callbacks = self._waiting.get(party, {})
        callbacks.pop(callback, None)
        if not callbacks:
            self._waiting.pop(party, None)
        if not self._waiting:
            self._stop_timer()
            self._schedule()

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _refill(self) -> float:
        now, (rate, burst) = self._loop.time(), self._share
        self._balance = min(burst, self._balance + (now - self._updated_at) * rate)
        self._updated_at = now
        return self._balance

    def _schedule(self) -> None:
        self.is_contended = bool(self._waiting) or self._slice_left < 0 or self.is_exhausted
        if self.is_contended and self._timer is None and not self.is_held:
            delay = max(0.0, -self._refill() / self._share.rate)
            self._timer = self._loop.call_later(delay and delay + 0.001, self._serve_next)

    def _serve_next(self) -> None:
        self._slice_left = SLICE_SECONDS
        try:
            for _ in range(CALLBACKS_PER_TURN_MAX):
                if self.is_exhausted or self._slice_left < 0 or not self._waiting:
                    break
                party = next(iter(self._waiting))
                callbacks = self._waiting[party] = self._waiting.pop(party)
                callback = next(reversed(callbacks) if self._is_lifo else iter(callbacks))
                self.cancel(callback, party)
                callback()
        finally:
            self._stop_timer()
            self._schedule()


class Stopwatch:
    """Uses elapsed time, capped by CPU time so that no client is blamed for a pause of the member.

    Steps must not be nested. In a simulation, which must be deterministic, they take no time.
    """

    def __init__(self) -> None:
        self.start: Callable[[], float] = float if run_inline.get() else perf_counter
        """Returns the argument for `stop`."""
        self.cpu_time: Callable[[], float] = float if run_inline.get() else thread_time
        self.now = asyncio.get_running_loop().time if run_inline.get() else monotonic
        """Returns the time for latencies, which also passes in a simulation."""
        self._sample = self.cpu_time()
        self._sample_due = 0.0

    def stop(self, started_at: float) -> float:
        """Return the seconds that a step has taken."""
        now = self.start()
        if now < self._sample_due:
            return now - started_at
        previous, self._sample = self._sample, self.cpu_time()
        self._sample_due = now + SAMPLE_SECONDS
        return min(now - started_at, self._sample - previous)
