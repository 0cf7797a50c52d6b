"""Paired measurements of rings that run side by side.

The rings are measured alternately so that background load affects them equally. The order is
reversed after each pair, and the reported ratio is the median of the per-pair ratios.
"""

import statistics
from collections.abc import Mapping

from bench.engine.ring import Client, Row, measure
from bench.results import Metrics


def measure_alternately(
    clients: Mapping[str, Client], row: Row, pairs: int
) -> dict[str, list[Metrics]]:
    """Measure a row `pairs` times with each client and return the results in order."""
    runs: dict[str, list[Metrics]] = {name: [] for name in clients}
    for number in range(pairs):
        for name in list(clients) if number % 2 == 0 else reversed(list(clients)):
            runs[name].append(measure(clients[name], row))
    return runs


def ratio(numerators: list[Metrics], denominators: list[Metrics], metric: str) -> dict[str, float]:
    """Return the median and quartiles of the per-pair ratios of one metric."""
    ratios = [a[metric] / b[metric] for a, b in zip(numerators, denominators, strict=True)]
    first, second, third = statistics.quantiles(ratios, n=4) if len(ratios) > 1 else ratios * 3
    return {"median": round(second, 3), "from": round(first, 3), "to": round(third, 3)}
