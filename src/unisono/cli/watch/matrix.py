"""Extraction of the link matrix from a status response, and rating of its measurements."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from unisono.cli.events import is_stale
from unisono.cli.watch.snapshot import Link, Measurement, Report

if TYPE_CHECKING:
    from unisono.engine.status import MatrixCell, MatrixRow, Status

# The values from which a measurement is rated `warn` and `bad`. From the second one on, the daemon
# records an incident.
LATENCY_MS: Final = (25, 100)
LOSS_PERCENT: Final = (2, 5)
PAUSED_MS: Final = (100, 1_000)


def read_reports(status: Status) -> dict[int, Report]:
    """Return the row of each node that has reported, by node ID."""
    rows = status["diagnosis"]["matrix"] if "diagnosis" in status else []
    widest = _widest_paths([cell for row in rows for cell in row["links"]])
    return {row["node"]: _report(row, widest, is_stale(row, status)) for row in rows}


def _widest_paths(cells: list[MatrixCell]) -> dict[int, int]:
    """Return the largest path MTU for each link number. Different networks may well differ."""
    widest: dict[int, int] = {}
    for cell in cells:
        if cell["state"] == "up":
            widest[cell["link"]] = max(cell["mtu"], widest.get(cell["link"], 0))
    return widest


def _report(row: MatrixRow, widest: dict[int, int], stale: bool) -> Report:
    return Report(
        links=tuple(_link(cell, widest) for cell in row["links"]),
        paused_ms=_rate(row["paused_ms"], PAUSED_MS),
        stale_seconds=row["age_ms"] // 1_000 if stale else None,
    )


def _link(cell: MatrixCell, widest: dict[int, int]) -> Link:
    node, number, mtu = cell["node"], cell["link"], cell["mtu"]
    if cell["state"] != "up":
        return Link(node, number, cell["state"].replace("_", " "), is_active=False)
    latency_us, loss = cell["latency_us"], cell["loss_percent"]
    return Link(
        node,
        number,
        "up",
        cell["active"],
        latency_ms=_rate(latency_us / 1_000, LATENCY_MS) if latency_us else None,
        loss_percent=_rate(loss, LOSS_PERCENT) if loss >= 0 else None,
        mtu=Measurement(mtu, "warn" if mtu < widest[number] else "good") if mtu else None,
    )


def _rate(value: float, thresholds: tuple[int, int]) -> Measurement:
    warn, bad = thresholds
    return Measurement(value, "bad" if value >= bad else "warn" if value >= warn else "good")
