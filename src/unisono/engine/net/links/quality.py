"""Detection of a link that is up but degraded: lossy, slow, shrinking or suddenly unresponsive.

Latency and silence are judged only against the other links to the same peer, so a busy or paused
peer degrades none of them. A degraded link recovers after a hold-down time that doubles if it
relapses, as in route flap damping (RFC 2439).
"""

from typing import Final

from unisono._base.ids import MS, SECOND, Nanos
from unisono.engine.net.links.heartbeats import RECOVERED_PERCENT, Heartbeats

MISSES_MAX: Final = 3
"""The number of heartbeats that only other links answer before a link is unresponsive."""
MISS_NS: Final = 25 * MS
"""How long a pong may lag behind that on another link, in addition to two round trips."""
SLOW_FACTOR: Final = 3
SLOW_MARGIN_NS: Final = 20 * MS
"""A link is slow if its latency exceeds `SLOW_FACTOR` times the best link's by this much."""
SLOW_FOR_NS: Final = SECOND
"""How long a link must be slow. After a pause, the links deliver their late pongs one by one."""
HOLD_NS_MIN: Final = 5 * SECOND
HOLD_NS_MAX: Final = 80 * SECOND
"""The longest hold-down time, and the healthy period after which it starts over."""


class Quality:
    """The verdict on one link, drawn from its heartbeats and MTU probes."""

    __slots__ = (
        "_bad_at", "_heartbeats", "_hold_ns", "_misses", "_slow_since", "miss_at", "problem",
    )  # fmt: skip

    def __init__(self, heartbeats: Heartbeats) -> None:
        self._heartbeats = heartbeats
        self.problem = ""
        """Why the link is degraded, or "" if it is not."""
        self.miss_at: Nanos | None = None
        """When to count a miss, because another link has answered and this one has not."""
        self._misses = 0
        self._slow_since: Nanos | None = None
        self._bad_at: Nanos | None = None
        """When the link was last seen in a bad state."""
        self._hold_ns = HOLD_NS_MIN

    @property
    def is_unresponsive(self) -> bool:
        """Whether the link has stopped answering although another one answers."""
        return self._misses >= MISSES_MAX

    @property
    def is_slow(self) -> bool:
        """Whether the link is degraded and much slower than another one."""
        return bool(self.problem) and self._slow_since is not None

    def on_answer(self) -> None:
        """Record a timely pong on this link."""
        self._misses = 0
        self.miss_at = None

    def on_other_answer(self, latency_ns: int, now: Nanos) -> None:
        """Expect a pong soon if one is outstanding, because another link has just answered."""
        since = self._heartbeats.unanswered_since
        if since is not None and self.miss_at is None and not self.is_unresponsive:
            self.miss_at = Nanos(max(now, since + 2 * latency_ns) + MISS_NS)

    def count_miss(self, now: Nanos) -> bool:
        """Count a miss if one is due, and return True if more heartbeats are needed to decide."""
        if self.miss_at is None or now < self.miss_at:
            return False
        self.miss_at = None
        self._misses += 1
        return not self.is_unresponsive

    def on_up(self, now: Nanos) -> None:
        """Start the hold-down time of a degraded link that has come up again."""
        self.on_answer()
        if self.problem:
            self._bad_at = now

    def update(self, best_ns: int | None, now: Nanos, *, has_shrunk: bool) -> None:
        """Update `problem`. `best_ns` is the lowest latency of any link that answers."""
        problem = self._diagnose(best_ns, now)
        if has_shrunk and not problem:
            problem = "it drops packets of a size that it used to carry"
        if problem and not self.problem:
            is_relapse = self._bad_at is not None and (
                now - self._bad_at < self._hold_ns + HOLD_NS_MAX
            )
            self._hold_ns = min(2 * self._hold_ns, HOLD_NS_MAX) if is_relapse else HOLD_NS_MIN
            self.problem = problem
        if problem or (self.problem and not self._is_clearly_good(best_ns)):
            self._bad_at = now
        elif self._bad_at is not None and now - self._bad_at >= self._hold_ns:
            self.problem = ""

    def _diagnose(self, best_ns: int | None, now: Nanos) -> str:
        latency = self._heartbeats.median_ns
        if best_ns is None or latency <= SLOW_FACTOR * best_ns + SLOW_MARGIN_NS:
            self._slow_since = None
        elif self._slow_since is None:
            self._slow_since = now
        elif now - self._slow_since >= SLOW_FOR_NS:
            return f"its latency is {latency // MS} ms, against {best_ns // MS} ms on another link"
        if self.is_unresponsive:
            return "it has stopped answering, unlike another link"
        heartbeats = self._heartbeats
        return f"it loses {heartbeats.loss.percent}% of the pings" if heartbeats.is_lossy else ""

    def _is_clearly_good(self, best_ns: int | None) -> bool:
        """Return True if the link meets the thresholds for recovery, which are stricter."""
        heartbeats = self._heartbeats
        is_fast = best_ns is None or heartbeats.median_ns <= 2 * best_ns + SLOW_MARGIN_NS // 2
        return is_fast and heartbeats.loss.percent <= RECOVERED_PERCENT
