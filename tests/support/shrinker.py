"""The search that reduces a failing plan of any generator to a small one that still fails.

A generator supplies its plan, a test, and reductions that propose smaller candidates. Lists are
reduced by delta debugging; see Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing
Input", IEEE Transactions on Software Engineering 28(2), 2002.
"""

import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, Generic, TypeVar

Plan = TypeVar("Plan")

DEFAULT_SECONDS: Final = 60.0
RUNS_MAX: Final = 3_000
"""The maximum number of runs in a search, regardless of time."""
ROUNDS_MAX: Final = 8
"""The maximum number of passes over all reductions. Passes after the first rarely help much."""


@dataclass(frozen=True)
class Removal(Generic[Plan]):
    """A reduction that removes items from one of a plan's lists."""

    items: Callable[[Plan], Sequence[Any]]
    keep: Callable[[Plan, Sequence[Any]], Iterable[Plan]]
    """Returns candidates that have only the given items: usually one, or none if it is invalid."""


def shrink(
    plan: Plan,
    fails: Callable[[Plan], bool],
    reductions: Sequence[Removal[Plan] | Callable[[Plan], Iterable[Plan]]],
    seconds: float = DEFAULT_SECONDS,
    clock: Callable[[], float] = time.monotonic,
) -> Plan:
    """Return the last candidate that failed, or `plan` if none did.

    Args:
        plan: A plan that fails. Plans with the same `repr` must behave the same.
        fails: Runs a candidate, and returns True if it fails in the same way as `plan`.
        reductions: Each is a `Removal`, or a function that returns simpler versions of a plan.
            They are applied in order, and repeated until none helps.
        seconds: The time after which no further candidate is run.
        clock: Returns the time in seconds.
    """
    deadline = clock() + seconds
    search = _Search(plan, fails, lambda: clock() < deadline)
    try:
        for _ in range(ROUNDS_MAX):
            before = search.best
            for reduction in reductions:
                if isinstance(reduction, Removal):
                    search.remove(reduction)
                else:
                    search.simplify(reduction)
            if search.best is before:
                break
    except _Exhausted:
        pass
    return search.best


class _Exhausted(Exception):
    """The search has used up its runs or its time."""


class _Search(Generic[Plan]):
    def __init__(
        self, plan: Plan, fails: Callable[[Plan], bool], has_time: Callable[[], bool]
    ) -> None:
        self.best = plan
        self._fails, self._has_time = fails, has_time
        self._tried = {hash(repr(plan))}

    def remove(self, removal: Removal[Plan]) -> None:
        """Try to remove all items, then each half, each quarter, and so on."""
        size = len(removal.items(self.best))
        while size:
            start = 0
            while start < len(items := removal.items(self.best)):
                rest = [*items[:start], *items[start + size :]]
                if not any(map(self._adopt, removal.keep(self.best, rest))):
                    start += size
            size //= 2

    def simplify(self, candidates: Callable[[Plan], Iterable[Plan]]) -> None:
        """Try each candidate. After a success, continue at the same position for the new plan."""
        position = 0
        while True:
            for candidate in islice(candidates(self.best), position, None):
                if self._adopt(candidate):
                    break
                position += 1
            else:
                return

    def _adopt(self, candidate: Plan) -> bool:
        if (key := hash(repr(candidate))) in self._tried:
            return False
        if len(self._tried) > RUNS_MAX or not self._has_time():
            raise _Exhausted
        self._tried.add(key)
        if not self._fails(candidate):
            return False
        self.best = candidate
        return True
