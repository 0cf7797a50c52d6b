"""Statistics: what the daemon has done so far, for `unisono metrics`."""

from collections import Counter

from unisono._base.ids import SECOND
from unisono._fencing.core.admission import Why
from unisono._fencing.core.backend import Outcome


class Statistics:
    """Counts that only grow."""

    def __init__(self) -> None:
        self.requests: dict[str, Counter[str]] = {}
        """Outcomes by action."""
        self.seconds: Counter[str] = Counter()
        """Time that actions took, in all."""
        self.dropped = Counter({why.value: 0 for why in Why})

    def answered(self, action: str, outcome: Outcome, nanoseconds: int) -> None:
        """One request was answered."""
        self.requests.setdefault(action, Counter())[outcome.value] += 1
        self.seconds[action] += nanoseconds / SECOND  # type: ignore[assignment]  # a float, as wanted

    def count(self) -> int:
        """All requests."""
        return sum(each.total() for each in self.requests.values()) + self.dropped.total()

    def drop(self, why: Why) -> None:
        """One request was not."""
        self.dropped[why.value] += 1
