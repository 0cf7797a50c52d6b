"""Request counters for `unisono metrics`."""

from collections import Counter

from unisono._base.ids import SECOND
from unisono.fencing.core.admission import DropReason
from unisono.fencing.core.backend import Outcome


class Statistics:
    """Monotonic counters of answered and dropped requests."""

    def __init__(self) -> None:
        self.requests: dict[str, Counter[str]] = {}
        """Number of requests by action and outcome."""
        self.seconds: Counter[str] = Counter()
        """Total processing time by action, in seconds."""
        self.dropped = Counter({reason.value: 0 for reason in DropReason})

    def answered(self, action: str, outcome: Outcome, nanoseconds: int) -> None:
        """Count an executed request and its duration."""
        self.requests.setdefault(action, Counter())[outcome.value] += 1
        self.seconds[action] += nanoseconds / SECOND  # type: ignore[assignment]  # Counter also accepts floats

    def count(self) -> int:
        """Return the total number of answered and dropped requests."""
        return sum(counts.total() for counts in self.requests.values()) + self.dropped.total()

    def drop(self, reason: DropReason) -> None:
        """Count a dropped request."""
        self.dropped[reason.value] += 1
