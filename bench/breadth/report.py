"""The figures of rows, for the terminal and for the manual."""

import statistics
from collections.abc import Mapping, Sequence
from typing import Final

from bench.applications.report import format_table
from bench.pairs import Ratio, compare

Results = dict[str, dict[str, dict[str, float]]]
"""The figures of each step and system."""
Saved = Mapping[str, Sequence[Results]]
"""The rounds at each size, as they come back from JSON."""

TITLES: Final = ("small", "large", "growth", "client", "elapsed", "pause", "stall")
STEP_WIDTH: Final = 52
WORST_ROWS: Final = 10
PEERS: Final = {
    "redis": "Redis, durable",
    "etcd": "etcd",
    "corosync": "Corosync",
    "fence_virt": "fence_virt",
    "libqb": "libqb",
    "store": "the store",
}
"""The peers that the manual shows."""
LARGE_ROWS: Final = {
    "crowd": "clients",
    "watchers": "watchers",
    "long-backlog": "jobs",
    "objects-with-timers": "objects with a TTL",
    "large-objects": "objects of 17 kB",
    "large-dict": "keys",
    "refill": "MB",
    "fencing-cluster": "VMs on three hosts",
}
"""The rows that are published for their size, with its unit."""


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
    columns = "".join(f"{each:>10}" for each in TITLES)
    steps = [step for step, systems in large[0].items() if "unisono" in systems]
    lines = [describe_step(step, small, large) for step in steps]
    return "\n".join([f"{title:<{STEP_WIDTH + 2}}{columns}  to a peer: CPU/elapsed", *lines])


def worst_rows(rows: Mapping[str, Saved]) -> str:
    """Return a table of the rows whose worst step costs the most CPU time, relative to a peer."""
    found = []
    for name, runs in rows.items():
        size = max(runs, key=int)
        rounds, steps = runs[size], []
        for step, systems in rounds[0].items():
            for peer in systems.keys() & PEERS.keys():
                ours, theirs = (collect(rounds, step, each, "cpu") for each in ("unisono", peer))
                if all(ours) and all(theirs):
                    cells = [
                        f"`{name}`, {int(size):,}",
                        step,
                        format_figure(statistics.median(ours), "cpu"),
                    ]
                    cells += [
                        PEERS[peer],
                        compare(theirs, ours, ("less", "more")),
                        str(len(rounds)),
                    ]
                    steps.append((Ratio.of(ours, theirs).median, cells))
        found += sorted(steps)[-1:]
    header = ["Row, size", "Its worst step", "CPU time", "Peer", "Unisono uses", "Rounds"]
    return format_table(header, (cells for _, cells in sorted(found, reverse=True)[:WORST_ROWS]))


def has_peer(runs: Saved) -> bool:
    """Return True if a row was measured beside a peer that the manual shows."""
    return any(PEERS.keys() & systems for rounds in runs.values() for systems in rounds[0].values())


def large_sizes(rows: Mapping[str, Saved]) -> str:
    """Return a table of the worst growth and the longest pause in each row of `LARGE_ROWS`."""
    lines = []
    for name in filter(rows.__contains__, LARGE_ROWS):
        sizes = sorted(rows[name], key=int)
        small, large = rows[name][sizes[0]], rows[name][sizes[-1]]
        growths, pauses = [], []
        for step in large[0]:
            before, after = (collect(each, step, "unisono", "cpu") for each in (small, large))
            if min(before) > 0:
                growths.append((Ratio.of(after, before).median, step))
            pauses.append((max(collect(large, step, "unisono", "pause")), step))
        (growth, growing), (pause, pausing) = max(growths), max(pauses)
        size = f"{int(sizes[-1]):,} {LARGE_ROWS[name]}"
        longest = f"{format_figure(pause, 'pause')} ({pausing})" if pause else "under 20 ms"
        lines.append([f"`{name}`", size, f"{growth:.2f} ({growing})", longest, str(len(large))])
    header = ["Row", "Size", "Worst growth", "Longest pause", "Rounds"]
    return format_table(header, lines) if lines else ""


def by_size(runs: Saved) -> str:
    """Return a table of the elapsed times of a row that has one step, beside durable Redis."""
    lines = []
    for size, rounds in runs.items():
        (step,) = rounds[0]
        ours, theirs = (collect(rounds, step, each, "wall") for each in ("unisono", "redis"))
        times = (format_figure(statistics.median(each), "wall") for each in (ours, theirs))
        lines.append([f"{int(size):,}", *times, compare(theirs, ours)])
    return format_table(["Size", "Unisono", PEERS["redis"], "Unisono is"], lines)
