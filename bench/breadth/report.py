"""The figures of rows, for the terminal."""

import statistics
from collections.abc import Mapping, Sequence
from typing import Final

from bench.pairs import Ratio

Results = dict[str, dict[str, dict[str, float]]]
"""The figures of each step and system."""

COLUMNS: Final = ("small", "large", "growth", "client", "elapsed", "pause", "stall")
STEP_WIDTH: Final = 52


def format_figure(value: float, kind: str) -> str:
    if kind in ("bytes", "count"):
        return f"{value:,.0f}" + " B" * (kind == "bytes")
    unit, factor = (
        ("s", 1) if value >= 0.9995 else ("ms", 1e3) if value >= 9.995e-4 else ("µs", 1e6)
    )
    return f"{value * factor:.3g} {unit}" if value else ""


def collect(rounds: Sequence[Results], step: str, system: str, kind: str) -> list[float]:
    """Return one figure from each round, with 0 where it is missing."""
    return [each.get(step, {}).get(system, {}).get(kind, 0) for each in rounds]


def format_ratio(ours: Sequence[float], theirs: Sequence[float]) -> str:
    if not all(theirs):
        return ""
    ratio = Ratio.of(ours, theirs)
    return f"{ratio.median:.3g}" + f" ({ratio.low:.3g}–{ratio.high:.3g})" * (len(ours) > 1)


def describe_step(step: str, small: Sequence[Results], large: Sequence[Results]) -> str:
    systems = large[0][step]
    main = next(
        each
        for each in ("bytes", "count", "cpu", "wall")
        if systems["unisono"].get(each) is not None
    )

    def ours(kind: str, rounds: Sequence[Results] = large) -> list[float]:
        return collect(rounds, step, "unisono", kind)

    def median(kind: str, rounds: Sequence[Results] = large) -> str:
        return format_figure(statistics.median(ours(kind, rounds)), kind)

    cells = ["", median(main), "", median("client"), median("wall")]
    if small is not large and all(ours(main, small)):
        cells[0] = median(main, small)
        cells[2] = f"{Ratio.of(ours(main), ours(main, small)).median:.2f}"
    cells += [format_figure(max(ours(kind)), kind) for kind in ("pause", "stall")]
    ratios = []
    for peer in systems.keys() - {"unisono"}:
        kinds = dict.fromkeys((main, "wall"))
        each = [format_ratio(ours(kind), collect(large, step, peer, kind)) for kind in kinds]
        ratios.append(f"{peer} {'/'.join(filter(None, each))}")
    columns = "".join(f"{each:>10}" for each in cells)
    return f"  {step:<{STEP_WIDTH}}{columns}  {', '.join(sorted(ratios))}".rstrip()


def describe(name: str, runs: Mapping[int, Sequence[Results]]) -> str:
    """Return a table of the rounds at the smallest and the largest size."""
    small, large = runs[min(runs)], runs[max(runs)]
    title = f"{name} at {' and '.join(f'{size:,}' for size in runs)}"
    columns = "".join(f"{each:>10}" for each in COLUMNS)
    steps = [step for step, systems in large[0].items() if "unisono" in systems]
    lines = [describe_step(step, small, large) for step in steps]
    return "\n".join([f"{title:<{STEP_WIDTH + 2}}{columns}  to a peer: CPU/elapsed", *lines])
