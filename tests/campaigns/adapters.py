"""Single runs of the differential test of the adapters against Redis."""

from typing import Final

from tests.contrib.differential.broker import Broker
from tests.contrib.differential.cache import Cache, Extensions
from tests.contrib.differential.differences import DIFFERENCES
from tests.contrib.differential.play import start_comparison
from tests.contrib.differential.results import Results

SUBJECTS: Final = Broker, Results, Cache, Extensions
SEQUENCES: Final = 10
"""The number of sequences in a run, which share the cost of starting Redis."""


def redis(seed: int) -> None:
    disagreement = find_disagreement(seed, 0)
    assert not disagreement, disagreement


def find_disagreement(seed: int, shrink_seconds: float) -> str:
    """Return calls that one adapter answers differently from Redis, or "" if there are none."""
    kind, seeds = SUBJECTS[seed % len(SUBJECTS)], range(SEQUENCES * seed, SEQUENCES * (seed + 1))
    with start_comparison() as comparison:
        for _, found in comparison.search(kind, seeds, DIFFERENCES):
            return f"{kind.__name__}: {comparison.shrink(kind, found, DIFFERENCES, shrink_seconds)}"
    return ""
