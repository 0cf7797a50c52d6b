"""Paired measurements of rings."""

from collections.abc import Mapping

from bench.engine.ring import Client, Row, measure
from bench.pairs import Ratio, alternate
from bench.results import Metrics


def measure_alternately(
    clients: Mapping[str, Client], row: Row, pairs: int
) -> dict[str, list[Metrics]]:
    """Measure a row `pairs` times with each client and return the results in order."""
    return alternate(clients, lambda client: measure(client, row), pairs)


def ratio(numerators: list[Metrics], denominators: list[Metrics], metric: str) -> dict[str, float]:
    """Return the median and the range of the per-pair ratios of one metric."""
    found = Ratio.of([x[metric] for x in numerators], [x[metric] for x in denominators])
    return {key: round(x, 3) for key, x in zip(("median", "from", "to"), found, strict=True)}
