"""The names of systems and rows, the targets, and the Markdown tables."""

from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from bench.applications.workloads import ROWS

CURRENT: Final = "Unisono"
TIED: Final = "Unisono, tied"
UNIX: Final = "Unisono, Unix socket"
TLS: Final = "Unisono, TLS"
OLD_ETCD: Final = "etcd 3.4"
ETCD: Final = "etcd 3.5"
ETCDS: Final = (OLD_ETCD, ETCD)
REDIS: Final = "Redis"
COROSYNC: Final = "Corosync"

RATE: Final = "requests"
WORKER_CPU: Final = "worker's CPU time per request"
ALONE: Final = "median latency of one worker alone"
LOSS: Final = 0.01
STREAM: Final = "one node sends 1 kB messages"
LOSSY: Final = f"{STREAM}, {LOSS:.0%} packet loss"
WAITING: Final = "all nodes send and wait: time per round"

NOISE: Final = 1.25
"""The factor by which a row may be worse than at an earlier commit."""
CROWDING: Final = 1.5
"""The factor by which many waiters or held locks may slow a hand-over down."""
TIE: Final = 1.1
"""The factor within which the summary calls neither system faster."""

FLEET_TARGETS: Final = (
    ("12 workers that know all members: requests", RATE, CURRENT, REDIS, 1.0),
    ("12 workers, four tied to each member: requests", RATE, TIED, OLD_ETCD, 3.0),
    ("one worker: median latency", ALONE, CURRENT, OLD_ETCD, 0.6),
    ("a worker's CPU time per request", WORKER_CPU, CURRENT, REDIS, 0.35),
)
"""A title, a row of the table "fleet", two of its columns, and the bound on their ratio."""
SUMMARY: Final = (
    ("12 web workers read and write sessions", "fleet", RATE, (ETCD, REDIS)),
    ("One web worker", "fleet", ALONE, (ETCD, REDIS)),
    ("A libcpg program sends 1 kB messages", "corosync", STREAM, (COROSYNC,)),
    (f"The same with {LOSS:.0%} packet loss", "corosync", LOSSY, (COROSYNC,)),
    ("Every node waits for each message it sends", "corosync", WAITING, (COROSYNC,)),
)
"""The README's rows: a title, a table, one of its rows, and the systems to compare with."""

Results: TypeAlias = dict[str, dict[str, Any]]
"""For each row: `unit`, and `figures` and possibly `cpu_us` or `p99_ms` by system."""


class Target(NamedTuple):
    """A bound on the ratio of Unisono's figure to another."""

    title: str
    unit: str
    figure: float
    other: str
    other_figure: float
    bound: float

    @property
    def ratio(self) -> float:
        return self.figure / self.other_figure

    @property
    def is_met(self) -> bool:
        return self.ratio >= self.bound if self.unit == "/s" else self.ratio <= self.bound


def list_fleet_targets(results: Results) -> list[Target]:
    """Return the targets of the table "fleet"."""
    targets = []
    for title, row, ours, other, bound in FLEET_TARGETS:
        unit, figures = results[row]["unit"], results[row]["figures"]
        targets.append(Target(title, unit, figures[ours], other, figures[other], bound))
    return targets


def list_commit_targets(results: Results, commit: str) -> list[Target]:
    """Return the targets of the comparison with an earlier commit."""
    targets = []
    for row in (each for each in ROWS if each.name in results):
        figures = results[row.name]["figures"]
        ours = row.name, row.unit, figures[CURRENT]
        bound = 1 / NOISE if row.unit == "/s" else NOISE
        targets.append(Target(*ours, commit, figures[commit], bound))
        if row.relative_to in results:
            uncrowded = results[row.relative_to]["figures"][CURRENT]
            targets.append(Target(*ours, row.relative_to, uncrowded, CROWDING))
    return targets


def format_figure(figure: float | None, unit: str) -> str:
    """Return a figure with three significant digits and its unit."""
    if figure is None:
        return "not run"
    return f"{float(f'{figure:.3g}'):,.0f}{'' if unit in ('/s', '%') else ' '}{unit}"


def _figures(result: dict[str, Any], systems: Iterable[str]) -> list[str]:
    return [format_figure(result["figures"].get(name), result["unit"]) for name in systems]


def _list_systems(results: Results) -> list[str]:
    return [*next(iter(results.values()))["figures"]]


def targets_table(targets: Iterable[Target]) -> str:
    """Return the ratios and verdicts."""
    lines = [
        [
            each.title,
            format_figure(each.figure, each.unit),
            f"{each.other}: {format_figure(each.other_figure, each.unit)}",
            f"{each.ratio:.2f}",
            f"{'at least' if each.unit == '/s' else 'at most'} {each.bound:g}",
            "met" if each.is_met else "missed",
        ]
        for each in targets
    ]
    return _table(["Workload", CURRENT, "Compared with", "Ratio", "Target", "Verdict"], lines)


def sweep_table(results: Results) -> str:
    """Return the rates and the tail latencies by number of workers."""
    systems = _list_systems(results)
    lines = [
        [workers, *_figures(result, systems), *(f"{result['p99_ms'][s]:.1f} ms" for s in systems)]
        for workers, result in results.items()
    ]
    return _table(["Workers", *systems, *(f"{name}, p99" for name in systems)], lines)


def comparison(results: Results) -> str:
    """Return a table with a column for each system."""
    systems = _list_systems(results)
    lines = [[name, *_figures(result, systems)] for name, result in results.items()]
    return _table(["Measurement", *systems], lines)


def describe_speed(result: dict[str, Any], other: str) -> str:
    """Say how Unisono compares with another system, with a loss in bold."""
    ratio = result["figures"][CURRENT] / result["figures"][other]
    speed = ratio if result["unit"] == "/s" else 1 / ratio
    if speed > TIE:
        return f"{speed:.1f}\N{MULTIPLICATION SIGN} faster than {other}"
    if speed < 1 / TIE:
        return f"**{1 / speed:.1f}\N{MULTIPLICATION SIGN} slower** than {other}"
    return f"level with {other}"


def summary_table(tables: dict[str, Results]) -> str:
    """Return the README's table."""
    lines = []
    for title, table, row, others in SUMMARY:
        verdicts = [describe_speed(tables[table][row], each) for each in others if table in tables]
        lines.append([title, ", ".join(verdicts) or "not measured yet"])
    return _table(["Workload", "Unisono is"], lines)


def _table(header: Sequence[str], lines: Iterable[Sequence[str]]) -> str:
    rows = [f"| {' | '.join(cells)} |" for cells in (header, *lines)]
    rows.insert(1, "|---" * len(header) + "|")
    return "\n".join(rows) + "\n"
