"""Generate the figure and table of failover against cluster size from the benchmark's results.

Usage: python -m tools.generate_failover_plot [--check]

Run `python -m bench.engine.failover_scaling` first to measure again.
"""

import json
import sys
from collections.abc import Iterator
from math import ceil, floor, log10
from typing import Any, Final, NamedTuple

from tools.pages import ROOT, fill_parts, finish
from unisono._base.ids import SECOND
from unisono.engine.config.timers import recommended_timeout_ns

RESULTS: Final = ROOT / "bench" / "engine" / "failover_scaling.json"
FIGURE: Final = ROOT / "docs" / "_static" / "failover.svg"
PAGE: Final = ROOT / "docs" / "explanation" / "failover.md"
PANEL_WIDTH, HEIGHT = 290, 320
LEFT, RIGHT, TOP, BOTTOM = 58, 18, 40, 84
"""The margins around each panel's plot area."""
MODES: Final = {
    "fast": ("#0072b2", "fast failover"),
    "corosync": ("#d55e00", "Corosync's timers"),
}
"""The colour and label of each mode. The colours are from Okabe and Ito's colour-blind palette."""
DASHED: Final = ' stroke-dasharray="5 4"'

Row = dict[str, Any]


class Panel(NamedTuple):
    """A log-log plot of one field of the results, and optionally of a second one, dashed."""

    title: str
    fields: tuple[str, ...]
    scale: float = 1.0


PANELS: Final = (
    Panel("Failover time (s)", ("failover_ms",), 0.001),
    Panel("Packets per node during failover", ("failover_packets",)),
    Panel("Heartbeats per node and second", ("busy_heartbeats", "idle_heartbeats")),
)


def _text(x: float, y: float, text: str, anchor: str = "middle", extra: str = "") -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}"{extra}>{text}</text>'


def _panel(panel: Panel, rows: list[Row]) -> Iterator[str]:
    sizes = sorted({row["nodes"] for row in rows})
    values = [log10(row[field] * panel.scale) for row in rows for field in panel.fields]
    low, high = floor(min(values)), ceil(max(values))
    right, bottom = PANEL_WIDTH - RIGHT, HEIGHT - BOTTOM

    def x_of(nodes: int) -> float:
        return LEFT + (right - LEFT) * log10(nodes / sizes[0]) / log10(sizes[-1] / sizes[0])

    def y_of(value: float) -> float:
        return bottom - (bottom - TOP) * (log10(value) - low) / (high - low)

    yield _text((LEFT + right) / 2, TOP - 16, panel.title, extra=' font-weight="bold"')
    for tick in (10.0**exponent for exponent in range(low, high + 1)):
        yield f'<path d="M{LEFT} {y_of(tick):.1f}H{right}" stroke="#ddd"/>'
        yield _text(LEFT - 8, y_of(tick) + 4, f"{tick:,.10g}".replace(",000,000", "M"), "end")
    for nodes in sizes:
        yield _text(x_of(nodes), bottom + 18, str(nodes))
    yield _text((LEFT + right) / 2, bottom + 36, "nodes")
    for mode, (colour, _) in MODES.items():
        for field, dashes in zip(panel.fields, ("", DASHED), strict=False):
            points = [
                (x_of(row["nodes"]), y_of(row[field] * panel.scale))
                for row in rows
                if row["mode"] == mode
            ]
            path = " ".join(f"{x:.1f},{y:.1f}" for x, y in points)
            style = f'fill="none" stroke="{colour}" stroke-width="2"{dashes}'
            yield f'<polyline points="{path}" {style}/>'
            for x, y in points:
                yield f'<circle cx="{x:.1f}" cy="{y:.1f}" r="3" fill="{colour}"/>'


def _legend() -> Iterator[str]:
    entries = [(colour, "", label) for colour, label in MODES.values()]
    entries += [("#555", "", "busy"), ("#555", DASHED, "idle")]
    columns = (LEFT, LEFT + 140, 2 * PANEL_WIDTH + LEFT + 20, 2 * PANEL_WIDTH + LEFT + 115)
    for x, (colour, dashes, label) in zip(columns, entries, strict=True):
        yield f'<path d="M{x} {HEIGHT - 20}h24" stroke="{colour}" stroke-width="2"{dashes}/>'
        yield _text(x + 30, HEIGHT - 16, label, "start")


def figure(rows: list[Row]) -> str:
    """Return the SVG document. It has its own background, so it also suits a dark theme."""
    width = PANEL_WIDTH * len(PANELS)
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {HEIGHT}" role="img"',
        '  font-family="system-ui,sans-serif" font-size="13" fill="#222">',
        "<title>Failover time and message cost by cluster size</title>",
        f'<rect width="{width}" height="{HEIGHT}" rx="6" fill="#fff"/>',
    ]
    for number, panel in enumerate(PANELS):
        lines += [
            f'<g transform="translate({number * PANEL_WIDTH})">',
            *_panel(panel, rows),
            "</g>",
        ]
    return "\n".join([*lines, *_legend(), "</svg>\n"])


def table(rows: list[Row]) -> str:
    """Return the figures as a Markdown table, with both modes side by side in each cell."""
    lines = [
        (
            "| Nodes | Fast timeout (s) | Failover time (s) | Packets during failover "
            "| Heartbeats/s idle | Heartbeats/s busy |"
        ),
        "|--:|--:|--:|--:|--:|--:|",
    ]
    by_key = {(row["nodes"], row["mode"]): row for row in rows}
    for nodes in sorted({row["nodes"] for row in rows}):
        pair = [by_key[nodes, mode] for mode in MODES if (nodes, mode) in by_key]
        cells = [f"{recommended_timeout_ns(nodes) / SECOND:.2f}"]
        cells.append(" / ".join(f"{row['failover_ms'] / 1000:.2f}" for row in pair))
        for field in ("failover_packets", "idle_heartbeats", "busy_heartbeats"):
            cells.append(" / ".join(f"{row[field]:,}" for row in pair))
        lines.append(f"| {nodes} | {' | '.join(cells)} |")
    return "\n".join(lines) + "\n"


if __name__ == "__main__":
    results = json.loads(RESULTS.read_text())
    page = fill_parts(PAGE, "figures", lambda _: table(results))
    sys.exit(finish({FIGURE: figure(results), PAGE: page}))
