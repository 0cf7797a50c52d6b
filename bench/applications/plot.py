"""Draws the results of the sweep as two SVG charts with logarithmic axes."""

from collections.abc import Iterator
from math import log
from typing import Final

from bench.applications import report

PANEL_WIDTH: Final = 400
HEIGHT: Final = 340
LEFT, RIGHT, TOP, BOTTOM = 60, 380, 36, 256
TICKS: Final = [digit * 10.0**power for power in range(-3, 8) for digit in (1, 2, 5)]
STYLES: Final = {
    report.CURRENT: 'stroke="#0072b2" stroke-width="3"',
    report.ETCD: 'stroke="#d55e00" stroke-width="2" stroke-dasharray="7 4"',
    report.REDIS: 'stroke="#009e73" stroke-width="2" stroke-dasharray="2 3"',
}
PANELS: Final = {
    "figures": "Requests per second (higher is better)",
    "p99_ms": "99th percentile latency in ms (lower is better)",
}


def draw_sweep(results: report.Results) -> str:
    """Return an SVG document with the rate and the latency by number of workers."""
    width = len(PANELS) * PANEL_WIDTH
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {HEIGHT}" width="{width}"',
        ' font-family="sans-serif" font-size="13" text-anchor="middle">',
        '<rect width="100%" height="100%" fill="white"/>',
    ]
    for number, (key, title) in enumerate(PANELS.items()):
        points = {int(workers): result[key] for workers, result in results.items()}
        parts.append(f'<g transform="translate({number * PANEL_WIDTH})">')
        parts += [*_draw_panel(title, points), "</g>"]
    for number, (name, style) in enumerate(STYLES.items()):
        x, y = 250 + 125 * number, HEIGHT - 18
        parts.append(f'<path d="M{x} {y}h32" {style}/>')
        parts.append(f'<text x="{x + 38}" y="{y + 4}" text-anchor="start">{name}</text>')
    return "\n".join([*parts, "</svg>\n"])


def _draw_panel(title: str, points: dict[int, dict[str, float]]) -> Iterator[str]:
    values = [value for figures in points.values() for value in figures.values()]
    low = max(tick for tick in TICKS if tick <= min(values))
    high = min(tick for tick in TICKS if tick > max(values))

    def x(workers: int) -> int:
        return round(LEFT + (RIGHT - LEFT) * log(workers, max(points)))

    def y(value: float) -> int:
        return round(BOTTOM - (BOTTOM - TOP) * log(value / low, high / low))

    yield f'<text x="{(LEFT + RIGHT) // 2}" y="{TOP - 16}">{title}</text>'
    yield f'<text x="{(LEFT + RIGHT) // 2}" y="{BOTTOM + 38}">Workers</text>'
    for tick in TICKS[TICKS.index(low) : TICKS.index(high) + 1]:
        yield f'<path d="M{LEFT} {y(tick)}H{RIGHT}" stroke="#ddd"/>'
        yield f'<text x="{LEFT - 8}" y="{y(tick) + 4}" text-anchor="end">{tick:,g}</text>'
    for workers in points:
        yield f'<path d="M{x(workers)} {TOP}V{BOTTOM}" stroke="#ddd"/>'
        yield f'<text x="{x(workers)}" y="{BOTTOM + 18}">{workers}</text>'
    for name, style in STYLES.items():
        line = " ".join(f"{x(workers)},{y(figures[name])}" for workers, figures in points.items())
        yield f'<polyline points="{line}" fill="none" {style}/>'
