"""Paired measurements of systems that run side by side.

A machine's speed drifts, so two figures are only comparable if they were measured back to back. A
round measures every system once, and a ratio is taken within each round.
"""

import statistics
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple, Self, TypeVar

K = TypeVar("K")
S = TypeVar("S")
T = TypeVar("T")

ROUNDS: Final = 7
"""The fewest rounds for a published ratio. Of two equal systems, one wins all of them 1 in 64."""


def alternate(
    systems: Mapping[K, S], measure: Callable[[S], T], rounds: int, *, warm_up: bool = True
) -> dict[K, list[T]]:
    """Return each system's result in each round. Every round reverses the order of the last."""
    runs: dict[K, list[T]] = {name: [] for name in systems}
    order = [*systems]
    for _ in range(warm_up + rounds):
        for name in order:
            runs[name].append(measure(systems[name]))
        order.reverse()
    return {name: results[warm_up:] for name, results in runs.items()}


class Ratio(NamedTuple):
    """The median and the range of the ratios of all rounds."""

    median: float
    low: float
    high: float

    @classmethod
    def of(cls, numerators: Sequence[float], denominators: Sequence[float]) -> Self:
        """Divide the figures of one system by those of another in the same rounds."""
        ratios = [a / b for a, b in zip(numerators, denominators, strict=True)]
        return cls(statistics.median(ratios), min(ratios), max(ratios))

    @property
    def includes_one(self) -> bool:
        return self.low <= 1 <= self.high

    def describe(self, word: str = "") -> str:
        """Format the ratio, followed by a word such as "faster" unless the range includes 1."""
        median = f"{self.median:.2f}\N{MULTIPLICATION SIGN}"
        spread = f"{self.low:.2f}\N{EN DASH}{self.high:.2f}"
        if self.includes_one:
            return f"inconclusive ({median}, {spread})"
        return f"{median} {word}".rstrip() + f" ({spread})"
