"""Rates: how many requests one agent may send, by a token bucket for each source address.

Invariants:  memory is bounded: whoever was heard longest ago is forgotten, and begins anew.
"""

from typing import Final

from unisono._base.ids import SECOND
from unisono._fencing.limits import FENCING_SOURCES_MAX

BURST_SECONDS: Final = 4
"""An agent may send the requests of so many seconds at once."""


class SourceRates:
    """The buckets of all sources."""

    __slots__ = ("_full_ns", "_source_max", "_until", "_wait_ns")

    def __init__(self, per_second: int, source_max: int = FENCING_SOURCES_MAX) -> None:
        self._wait_ns = SECOND // per_second
        """What one request adds to the time when the bucket is full again."""
        self._full_ns = BURST_SECONDS * SECOND
        self._source_max = source_max
        self._until: dict[str, int] = {}
        """When the bucket of each source will be full again, those heard last at the end."""

    def admit(self, source: str, now: int, cost: int = 1) -> bool:
        """Whether one more request may pass, or one that counts as many."""
        until = max(self._until.pop(source, now), now)
        is_admitted = until + self._wait_ns * cost <= now + self._full_ns
        self._remember(source, until + self._wait_ns * cost * is_admitted)
        return is_admitted

    def punish(self, source: str, now: int) -> None:
        """It has failed to prove its key: take what it may send in a second."""
        self._remember(source, max(self._until.pop(source, now), now) + SECOND)

    def _remember(self, source: str, until: int) -> None:
        self._until[source] = until
        if len(self._until) > self._source_max:
            del self._until[next(iter(self._until))]
