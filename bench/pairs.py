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
CLEAR_FACTOR: Final = 2
"""How far apart two systems must be if fewer rounds are to tell which is ahead."""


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
    rounds: int

    @classmethod
    def of(cls, numerators: Sequence[float], denominators: Sequence[float]) -> Self:
        """Divide the figures of one system by those of another in the same rounds."""
        ratios = [a / b for a, b in zip(numerators, denominators, strict=True)]
        return cls(statistics.median(ratios), min(ratios), max(ratios), len(ratios))

    @property
    def is_inconclusive(self) -> bool:
        is_close = 1 / CLEAR_FACTOR < self.median < CLEAR_FACTOR
        return self.low <= 1 <= self.high or (is_close and self.rounds < ROUNDS)

    def describe(self, word: str = "") -> str:
        """Format the ratio with a word such as "faster", and say if it is inconclusive."""
        text = f"{_round(self.median)}\N{MULTIPLICATION SIGN} {word}".rstrip()
        if self.rounds > 1:
            text += f" ({_round(self.low)}\N{EN DASH}{_round(self.high)})"
        return f"inconclusive: {text}" if self.is_inconclusive else text


def _round(ratio: float) -> str:
    return f"{ratio:.2f}" if ratio < 10 else f"{ratio:.1f}"


def compare(
    ours: Sequence[float], theirs: Sequence[float], words: tuple[str, str] = ("faster", "slower")
) -> str:
    """Say by which factor our rates are better or worse, in Markdown with a loss in bold."""
    speed = Ratio.of(ours, theirs)
    if speed.median >= 1:
        return speed.describe(words[0])
    text = Ratio.of(theirs, ours).describe(words[1])
    return text if speed.is_inconclusive else f"**{text}**"
