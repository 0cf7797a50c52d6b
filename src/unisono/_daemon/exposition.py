"""Encoding of metrics as text, using `prometheus_client`.

The format is negotiated with the Accept header. A malformed header gets the classic Prometheus text
format.
"""

import re
from collections.abc import Iterable, Sequence
from typing import Final

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from unisono._daemon.metrics import SUM, Kind, Measured

_VERSIONS: Final = re.compile(r"version=([^;,]*)")
_NUMBER: Final = re.compile(r"[0-9]{1,4}(\.[0-9]{1,4}){0,2}")


class _StaticCollector(Collector):
    """A `prometheus_client` collector for metrics that have already been measured."""

    def __init__(self, measured: Sequence[Measured]) -> None:
        self._measured = measured

    def collect(self) -> Iterable[Metric]:
        for family, samples in self._measured:
            if family.kind is Kind.HISTOGRAM:
                counts = {bound: value for (bound,), value in samples}
                total = counts.pop(SUM)
                yield HistogramMetricFamily(family.name, family.help, [*counts.items()], total)
                continue
            metric: CounterMetricFamily | GaugeMetricFamily
            if family.kind is Kind.COUNTER:
                metric = CounterMetricFamily(family.name, family.help, labels=family.labels)
            else:
                metric = GaugeMetricFamily(family.name, family.help, labels=family.labels)
            for labels, value in samples:
                metric.add_metric(labels, value)
            yield metric


def expose(measured: Sequence[Measured], accept: str = "") -> tuple[bytes, str]:
    """Encode metrics in the format that `accept` requests; return the body and its content type."""
    # prometheus_client compares version parameters without checking that they are numeric.
    is_well_formed = all(_NUMBER.fullmatch(number.strip()) for number in _VERSIONS.findall(accept))
    encode, content_type = choose_encoder(accept if is_well_formed else "")
    return encode(_StaticCollector(measured)), content_type


class PageCache:
    """The page that was encoded last, for the scrapes that share a measurement.

    If each of a burst of scrapes encoded its own, the last could miss its deadline on a busy host.
    """

    def __init__(self) -> None:
        self._request: tuple[Sequence[Measured], str] | None = None
        self._page = b"", ""

    def expose(self, measured: Sequence[Measured], accept: str) -> tuple[bytes, str]:
        """Return what the function `expose` would. The caller must not change `measured` later."""
        if (measured, accept) != self._request:
            self._page = expose(measured, accept)
            self._request = measured, accept
        return self._page
