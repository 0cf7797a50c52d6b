"""Ratios, verdicts and Markdown tables."""

from collections.abc import Iterable, Sequence
from typing import Any, Final, TypeAlias

from bench.applications.workloads import ROWS
from bench.baseline import BASELINE

CURRENT: Final = "Unisono"
UNIX: Final = "Unisono, Unix socket"
TLS: Final = "Unisono, TLS"
OTHERS: Final = ("etcd", "Redis")

Results: TypeAlias = dict[str, dict[str, Any]]
"""For each row: `unit`, and `figures` and possibly `cpu_us` by system. `judge` adds to it."""


def _is_at_least_as_good(unit: str, figure: float, reference: float) -> bool:
    return figure >= reference if unit == "/s" else figure <= reference


def judge_members(results: Results) -> None:
    """Add `ratio`, `target` and `verdict` to each row that has something to be compared with."""
    for row in ROWS:
        if row.name not in results or (row.relative_to and row.relative_to not in results):
            continue
        result = results[row.name]
        reference = results[row.relative_to or row.name]["figures"]
        ratio = result["figures"][CURRENT] / reference[CURRENT if row.relative_to else BASELINE]
        result["ratio"] = round(ratio, 3)
        if row.target is not None:
            is_met = _is_at_least_as_good(row.unit, ratio, row.target)
            result |= {"target": row.target, "verdict": "met" if is_met else "missed"}


def judge_targets(results: Results) -> None:
    """Add the `ratio` to etcd's figure, and a `verdict`, to each row that was run."""
    for result in results.values():
        if figures := result["figures"]:
            ratio = figures[CURRENT] / figures["etcd"]
            is_met = _is_at_least_as_good(result["unit"], ratio, result["target"])
            result |= {"ratio": round(ratio, 3), "verdict": "met" if is_met else "missed"}


def judge_clients(results: Results, ours: str = TLS) -> None:
    """Add `loses_to`: the products that beat the system `ours`."""
    for result in results.values():
        unit, figures = result["unit"], result["figures"]
        result["loses_to"] = [
            name
            for name in OTHERS
            if name in figures and not _is_at_least_as_good(unit, figures[ours], figures[name])
        ]


def format_figure(figure: float | None, unit: str) -> str:
    """Return a figure with three significant digits and its unit."""
    if figure is None:
        return "not run"
    return f"{float(f'{figure:.3g}'):,.0f}{'' if unit == '/s' else ' '}{unit}"


def _figures(result: dict[str, Any], systems: Iterable[str]) -> list[str]:
    return [format_figure(result["figures"].get(name), result["unit"]) for name in systems]


def members_table(results: Results) -> str:
    """Return the comparison with the baseline."""
    lines = []
    for row in ROWS:
        if result := results.get(row.name):
            ratio = f"{result['ratio']:.2f}" if "ratio" in result else ""
            bound = "at least" if row.unit == "/s" else "at most"
            target = f"{bound} {row.target:g}" if row.target else ""
            target += " of 10 waiters" if row.relative_to else ""
            figures = _figures(result, (BASELINE, CURRENT))
            lines.append([row.name, *figures, ratio, target, result.get("verdict", "")])
    return _table(["Workload", f"Commit {BASELINE}", "Now", "Ratio", "Target", "Verdict"], lines)


def targets_table(results: Results) -> str:
    """Return the comparison of durable members with etcd."""
    lines = []
    for name, result in results.items():
        ratio = f"{result['ratio']:.2f}" if "ratio" in result else ""
        target = f"{'at least' if result['unit'] == '/s' else 'at most'} {result['target']:g}"
        figures = _figures(result, (CURRENT, "etcd"))
        lines.append([name, *figures, ratio, target, result.get("verdict", "")])
    return _table(["Workload", CURRENT, "etcd", "Ratio", "Target", "Verdict"], lines)


def sweep_table(results: Results) -> str:
    """Return the rates and the tail latencies by number of workers."""
    systems = (CURRENT, *OTHERS)
    lines = [
        [workers, *_figures(result, systems), *(f"{result['p99_ms'][s]:.1f} ms" for s in systems)]
        for workers, result in results.items()
    ]
    return _table(["Workers", *systems, *(f"{name}, p99" for name in systems)], lines)


def fleet_table(results: Results) -> str:
    """Return the comparison of web workers with those of other products."""
    return _comparison(results, "Twelve web workers", (CURRENT, *OTHERS), "Loses to")


def clients_table(results: Results) -> str:
    """Return the comparison of one client with those of other products."""
    return _comparison(results, "Workload", (UNIX, TLS, *OTHERS), "With TLS, loses to")


def _comparison(results: Results, title: str, systems: Sequence[str], verdict: str) -> str:
    lines = [
        [name, *_figures(result, systems), ", ".join(result["loses_to"])]
        for name, result in results.items()
    ]
    return _table([title, *systems, verdict], lines)


def _table(header: Sequence[str], lines: Iterable[Sequence[str]]) -> str:
    rows = [f"| {' | '.join(cells)} |" for cells in (header, *lines)]
    rows.insert(1, "|---" * len(header) + "|")
    return "\n".join(rows) + "\n"
