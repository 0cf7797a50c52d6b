"""Per-source rate limiting with token buckets.

Memory is bounded: the least recently seen source is evicted, which refills its bucket.
"""

from typing import Final

from unisono._base.ids import SECOND
from unisono.fencing.limits import FENCING_SOURCES_MAX

BURST_SECONDS: Final = 4
"""Bucket capacity, in seconds' worth of requests."""


class RateLimiter:
    """A token bucket for each source address."""

    __slots__ = ("_capacity_ns", "_source_max", "_full_at", "_refill_ns")

    def __init__(self, per_second: int, source_max: int = FENCING_SOURCES_MAX) -> None:
        self._refill_ns = SECOND // per_second
        """Time needed to refill the token for one request."""
        self._capacity_ns = BURST_SECONDS * SECOND
        self._source_max = source_max
        self._full_at: dict[str, int] = {}
        """The time at which each source's bucket will be full again, in LRU order."""

    def admit(self, source: str, now: int, cost: int = 1) -> bool:
        """Take `cost` tokens from the source's bucket; return False if it has too few."""
        full_at = max(self._full_at.pop(source, now), now)
        is_admitted = full_at + self._refill_ns * cost <= now + self._capacity_ns
        self._remember(source, full_at + self._refill_ns * cost * is_admitted)
        return is_admitted

    def penalize(self, source: str, now: int) -> None:
        """Take one second's worth of tokens from a source that failed to authenticate."""
        self._remember(source, max(self._full_at.pop(source, now), now) + SECOND)

    def _remember(self, source: str, full_at: int) -> None:
        self._full_at[source] = full_at
        if len(self._full_at) > self._source_max:
            del self._full_at[next(iter(self._full_at))]
