"""Exponential back-off for a node that keeps dropping out of the ring.

The idea is that of route flap damping (RFC 2439). The first failure is free. After the next one the
node must be healthy without interruption for a period that doubles each time. A node that fails
right after a running ring has admitted it must also show that it can last longer than it just did.
"""

from typing import Final

from unisono._base.ids import SECOND, Nanos

PERIOD_NS_MAX: Final = 120 * SECOND
MEMORY_PERIODS: Final = 30
"""How many of the shortest periods a node must stay in the ring to clear its record."""
PROBATION_PERIODS: Final = 2
"""How many of the shortest periods a node is on probation after it has joined a running ring."""


class Quarantine:
    """One peer's record of exclusions."""

    __slots__ = (
        "_healthy_since", "_is_latecomer", "_joined_at", "_next_period_ns", "exclusions",
        "period_ns",
    )  # fmt: skip

    def __init__(self) -> None:
        self.exclusions = 0
        """The total number of times that the peer was removed from the ring."""
        self.period_ns = 0
        """How long the peer must be healthy before it returns, or 0 if it is not in quarantine."""
        self._next_period_ns = 0
        self._joined_at = Nanos(0)
        self._is_latecomer = False
        self._healthy_since: Nanos | None = None

    @property
    def is_active(self) -> bool:
        """Whether the peer is in quarantine."""
        return self.period_ns > 0

    def begin(self, period_ns: int) -> None:
        """Keep the peer out until it has been healthy for `period_ns`."""
        self.period_ns = period_ns
        self._healthy_since = None

    def on_joined(self, now: Nanos, *, is_latecomer: bool = False) -> None:
        """Record that the peer is a member again, possibly early because its vote was needed."""
        self._joined_at, self._is_latecomer = now, is_latecomer
        self.period_ns = 0

    def on_excluded(self, base_ns: int, now: Nanos, *, is_degraded: bool) -> None:
        """Record an exclusion. Degradation tends to last, so it gets no free attempt."""
        stay_ns = now - self._joined_at
        if stay_ns > MEMORY_PERIODS * base_ns:
            self._next_period_ns = 0
        period_ns = self._next_period_ns or base_ns * is_degraded
        if self._is_latecomer and stay_ns < PROBATION_PERIODS * base_ns:
            period_ns = max(period_ns, base_ns, 2 * stay_ns)
        self.exclusions += 1
        self.begin(min(period_ns, PERIOD_NS_MAX))
        self._next_period_ns = 2 * self.period_ns or base_ns

    def observe(self, now: Nanos, *, is_healthy: bool) -> None:
        """Start the period if the peer is healthy, and discard it if not."""
        if not is_healthy:
            self._healthy_since = None
        elif self._healthy_since is None:
            self._healthy_since = now

    def restart(self, now: Nanos) -> None:
        """Discard the part of the period that the peer has served."""
        if self._healthy_since is not None:
            self._healthy_since = now

    def try_end(self, now: Nanos) -> bool:
        """End the quarantine if the peer, which has just answered, has served its period."""
        if self._healthy_since is None or not 0 < self.period_ns <= now - self._healthy_since:
            return False
        self.period_ns = 0
        return True
