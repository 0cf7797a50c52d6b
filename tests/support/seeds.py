"""A decorator for acceptance tests that run thousands of seeds in resumable batches."""

from collections.abc import Callable
from typing import Any

import pytest

FIRST, COUNT, PER_PART = 1_000, 5_000, 25
SECONDS_MAX = 3_600


def five_thousand_seeds(test: Callable[..., Any]) -> Callable[..., Any]:
    """Mark `test` as slow and parametrize it with `seeds`, one range per batch."""
    parts = [range(first, first + PER_PART) for first in range(FIRST, FIRST + COUNT, PER_PART)]
    by_part = pytest.mark.parametrize("seeds", parts, ids=lambda seeds: str(seeds.start))
    marked: Callable[..., Any] = pytest.mark.slow(pytest.mark.timeout(SECONDS_MAX)(by_part(test)))
    return marked
