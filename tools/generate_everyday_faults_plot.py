"""Generate the figure and table that compare unisonod with Corosync under everyday faults.

Usage: python -m tools.generate_everyday_faults_plot [--check]

To measure again, replace `RESULTS` with the output of
`tests.interop.engine.everyday_faults.totals`.
"""

import json
import sys
from collections.abc import Iterator
from math import ceil
from typing import Any, Final

from tests.interop.engine.everyday_faults.scoring import TARGETS
from tools.pages import ROOT, fill_parts, finish

RESULTS: Final = ROOT / "tests" / "interop" / "engine" / "everyday_faults" / "results.json"
FIGURE: Final = ROOT / "docs" / "_static" / "everyday-faults.svg"
PAGE: Final = ROOT / "docs" / "explanation" / "everyday-faults.md"
PANEL_WIDTH, HEIGHT = 290, 356
LEFT, TOP, SIDE = 56, 56, 216
"""The position and size of each panel's square plot area."""
PANELS: Final = {
    "stalled_seconds": "Seconds without deliveries",
    "inquorate_seconds": "Node-seconds without quorum",
    "two_sides_seconds": "Seconds with two quorate sides",
}
COLOURS: Final = {"knet": "#0072b2", "udpu": "#d55e00", "ust": "#009e73"}
"""The colour of each transport, from Okabe and Ito's colour-blind palette."""

Results = dict[str, Any]


def _text(x: float, y: float, text: str, anchor: str = "middle", extra: str = "") -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}"{extra}>{text}</text>'


def _dot(x: float, y: float, colour: str) -> str:
    return f'<circle cx="{x:.1f}" cy="{y:.1f}" r="4" fill="{colour}" fill-opacity="0.7"/>'


def _panel(name: str, results: Results) -> Iterator[str]:
    """Yield a scatter plot of one figure, with a dot for each schedule."""
    rows = results["schedules"]
    highest = max(row[daemon][name] for row in rows for daemon in ("unisono", "corosync"))
    step = next(step for step in (1, 2, 5, 10, 20, 50, 100) if highest <= 5 * step)
    limit = step * max(1, ceil(highest / step))
    right, bottom, middle = LEFT + SIDE, TOP + SIDE, LEFT + SIDE / 2

    def position(corosync: float, unisono: float) -> tuple[float, float]:
        return LEFT + SIDE * corosync / limit, bottom - SIDE * unisono / limit

    totals = f"in total {results['unisono'][name]:,.0f}, Corosync {results['corosync'][name]:,.0f}"
    yield _text(middle, TOP - 32, PANELS[name], extra=' font-weight="bold"')
    yield _text(middle, TOP - 14, totals)
    yield f'<path d="M{LEFT} {bottom}L{right} {TOP}V{bottom}Z" fill="#f1f6f1"/>'
    for tick in range(0, limit + 1, step):
        x, y = position(tick, tick)
        yield f'<path d="M{LEFT} {y:.1f}H{right}M{x:.1f} {TOP}V{bottom}" stroke="#ddd"/>'
        yield _text(LEFT - 8, y + 4, str(tick), "end")
        yield _text(x, bottom + 19, str(tick))
    yield f'<path d="M{LEFT} {bottom}L{right} {TOP}" stroke="#888"/>'
    yield _text(middle, bottom + 38, "Corosync")
    yield _text(-TOP - SIDE / 2, LEFT - 36, "Unisono", extra=' transform="rotate(-90)"')
    for row in rows:
        yield _dot(
            *position(row["corosync"][name], row["unisono"][name]), COLOURS[row["transport"]]
        )


def figure(results: Results) -> str:
    """Return the SVG document. It has its own background, so it also suits a dark theme."""
    width = PANEL_WIDTH * len(PANELS)
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {HEIGHT}" role="img"',
        '  font-family="system-ui,sans-serif" font-size="13" fill="#222">',
        "<title>Unisono and Corosync under the same schedules of faults</title>",
        f'<rect width="{width}" height="{HEIGHT}" rx="6" fill="#fff"/>',
    ]
    for number, name in enumerate(PANELS):
        shift = f'<g transform="translate({number * PANEL_WIDTH})">'
        lines += [shift, *_panel(name, results), "</g>"]
    for number, (transport, colour) in enumerate(COLOURS.items()):
        x = LEFT + 70 * number
        lines += [_dot(x, HEIGHT - 22, colour), _text(x + 10, HEIGHT - 18, transport, "start")]
    note = "Each dot is one schedule. Below the diagonal, Unisono did better."
    return "\n".join([*lines, _text(width - 18, HEIGHT - 18, note, "end"), "</svg>\n"])


def summary(results: Results) -> str:
    """Return the totals as a Markdown table, and the conditions of the run."""
    lines = ["| Total | Unisono | Corosync |", "|---|--:|--:|"]
    for name in results["unisono"]:
        title, _ = TARGETS[name]
        ours, theirs = (round(results[daemon][name], 1) for daemon in ("unisono", "corosync"))
        lines.append(f"| {title} | {ours:,g} | {theirs:,g} |")
    rows = results["schedules"]
    lines += [
        "",
        (
            f"These are {len(rows)} schedules from seed {rows[0]['seed']}, against Corosync "
            f"{results['corosync_version']}. They ran {results['jobs']} at a time on "
            f"{results['cores']} cores ({results['processor']}), with a load average of up to "
            f"{max(row['load'] for row in rows)}."
        ),
        (
            "The first row leaves out the losses of quorum that followed a stall. "
            f"Unisono alone had {sum(row['losses_after_stall'] for row in rows)} of those."
        ),
    ]
    return "\n".join(lines) + "\n"


if __name__ == "__main__":
    measured = json.loads(RESULTS.read_text())
    if measured["errors"]:
        sys.exit(f"{RESULTS} is incomplete, because some seeds failed: {measured['errors']}")
    page = fill_parts(PAGE, "totals", lambda _: summary(measured))
    sys.exit(finish({FIGURE: figure(measured), PAGE: page}))
