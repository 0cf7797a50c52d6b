"""A share of the event loop's time, enforced with a token bucket."""

import asyncio
from collections.abc import Callable, Hashable
from math import inf
from typing import Final, NamedTuple

CALLBACKS_PER_TURN_MAX: Final = 16
LONE_RATE: Final = 0.75
"""The share for work that no other client competes with. The rest is left to the ring."""
LONE_BURST_PART: Final = 0.2
"""The last part of a burst. Only there is such work cheaper, so that bursts stay short."""
QUIET_SECONDS: Final = 1.0
"""For how long after its last request a client counts as competing."""


class Share(NamedTuple):
    """The parameters of a `Budget`."""

    rate: float
    """CPU seconds per second."""
    burst_seconds: float


class Activity:
    """Tells whether only one party has been making requests."""

    def __init__(self) -> None:
        self._now = asyncio.get_running_loop().time
        self._last: Budget | None = None
        self._last_at = self._other_at = -inf

    def record(self, party: "Budget") -> None:
        """Note a request."""
        if party is not self._last:
            self._last, self._other_at = party, self._last_at
        self._last_at = self._now()

    def is_alone(self, party: "Budget") -> bool:
        """Return True if all recent requests are from `party`."""
        return party is self._last and self._now() - self._other_at > QUIET_SECONDS


class Budget:
    """Work is charged after it is done, so the balance can be negative. Further work then waits."""

    def __init__(self, share: Share) -> None:
        self.is_held = False
        """Whether work has to wait regardless of the balance."""
        self._share = share
        self._loop = asyncio.get_running_loop()
        self._balance = share.burst_seconds
        self._updated_at = self._loop.time()
        self._waiting: dict[Hashable, dict[Callable[[], object], None]] = {}
        """The callbacks of each party. The parties take turns."""
        self._timer: asyncio.Handle | None = None

    @property
    def is_exhausted(self) -> bool:
        """Whether more has been used than the share allows, or the budget is held."""
        return self.is_held or (self._balance < 0 and self._refill() < 0)

    @property
    def is_contended(self) -> bool:
        """Whether new work has to `wait`, either for the balance or for its turn."""
        return bool(self._waiting) or self.is_exhausted

    @property
    def is_unused(self) -> bool:
        """Whether a new budget would be the same as this one."""
        return not self.is_contended and self._refill() >= self._share.burst_seconds

    def charge(self, seconds: float, activity: Activity | None = None) -> None:
        """Record work that has been done. It counts for less if `activity` shows no competitor."""
        balance, (rate, burst) = self._refill(), self._share
        if activity and balance - seconds < burst * LONE_BURST_PART and activity.is_alone(self):
            seconds *= rate / LONE_RATE
        self._balance = balance - seconds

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
        if self._waiting and self._timer is None and not self.is_held:
            delay = max(0.0, -self._refill() / self._share.rate)
            self._timer = self._loop.call_later(delay and delay + 0.001, self._serve_next)

    def _serve_next(self) -> None:
        try:
            for _ in range(CALLBACKS_PER_TURN_MAX):
                if self.is_exhausted or not self._waiting:
                    break
                party = next(iter(self._waiting))
                callbacks = self._waiting[party] = self._waiting.pop(party)
                callback = next(iter(callbacks))
                self.cancel(callback, party)
                callback()
        finally:
            self._stop_timer()
            self._schedule()
