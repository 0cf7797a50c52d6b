"""The names of systems and rows, the targets, and the Markdown tables."""

import statistics
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from bench.applications.workloads import ROWS
from bench.pairs import Ratio, compare

CURRENT: Final = "Unisono"
TLS: Final = "Unisono, TLS"
LEASED: Final = "Unisono, leased"
BLOCKING: Final = "Unisono, one job at a time"
PREFETCHING: Final = "Unisono, with prefetch"
KNET: Final = "Unisono on knet"
POSTGRES: Final = "PostgreSQL"
ETCD: Final = "etcd"
REDIS: Final = "Redis, durable"
DEFAULT_REDIS: Final = "Redis, defaults"
COROSYNC: Final = "Corosync"

RATE: Final = "12 workers: requests"
P99: Final = "99th percentile of the latency"
SERVER_CPU: Final = "servers' CPU time"
WORKER_CPU: Final = "worker's CPU time"
ALONE: Final = "one worker: median latency"
DETAILS: Final = (P99, SERVER_CPU, WORKER_CPU)
"""The rows that are shown without a ratio."""
PAGES: Final = "12 workers, ten reads and a write"
PAGES_TLS: Final = f"{PAGES}, over TLS"
PAGE_ALONE: Final = "one worker, ten reads and a write"
IDLE: Final = "CPU time of a member in each second"
LOSS: Final = 0.01
OFFLOADED: Final = "1 kB messages, with receive offload"
STREAM: Final = "1 kB messages, without receive offload"
LOSSY: Final = f"1 kB messages, {LOSS:.0%} packet loss"
WAITING: Final = "every node waits for each message it sends"
ONE_TASK: Final = "one task at a time"

NOISE: Final = 1.25
"""The factor by which a row may be worse than at an earlier commit."""
CROWDING: Final = 1.5
"""The factor by which many waiters or held locks may slow a hand-over down."""

TARGETS: Final = {
    "fleet": {(RATE, CURRENT, POSTGRES): 1.0, (RATE, LEASED, POSTGRES): 1.05},
    "reads": {(PAGES, LEASED, POSTGRES): 1.05},
    "corosync": {(STREAM, CURRENT, COROSYNC): 1.4, (LOSSY, CURRENT, COROSYNC): 2.0},
    "celery": {(ONE_TASK, CURRENT, REDIS): 0.85},
}
"""For each table, the bound on one system's figure in a row divided by that of another."""
HEADLINES: Final = {
    "libcpg, a stream of 1 kB messages, beside Corosync": ("corosync", STREAM, COROSYNC),
    "libcpg, waiting for each message, beside Corosync": ("corosync", WAITING, COROSYNC),
    "12 web workers, beside PostgreSQL with a synchronous standby": ("fleet", RATE, POSTGRES),
    "The same, beside etcd": ("fleet", RATE, ETCD),
    "The same, beside Redis with its defaults, which can lose writes": (
        "fleet",
        RATE,
        DEFAULT_REDIS,
    ),
}
"""The README's rows, each with its table, its row there and the other system."""
MISSING: Final = "not measured yet"

Results: TypeAlias = dict[str, dict[str, Any]]
"""For each row: `unit`, and `rounds`, which holds each system's figure in every round."""


def collect(unit: str, rounds: Mapping[str, Iterable[float]]) -> dict[str, Any]:
    """Return a row of `Results`."""
    return {"unit": unit, "rounds": {name: [round(x, 2) for x in rounds[name]] for name in rounds}}


class Target(NamedTuple):
    """A bound on the median ratio of Unisono's figures to others."""

    title: str
    unit: str
    figures: Sequence[float]
    other: str
    other_figures: Sequence[float]
    bound: float

    @property
    def ratio(self) -> Ratio:
        return Ratio.of(self.figures, self.other_figures)

    @property
    def is_met(self) -> bool:
        median = self.ratio.median
        return median >= self.bound if self.unit == "/s" else median <= self.bound


def _target(results: Results, row: str, ours: str, other: str, bound: float) -> Target:
    unit, rounds = results[row]["unit"], results[row]["rounds"]
    title = f"{row}, leased" if ours == LEASED else row
    return Target(title, unit, rounds[ours], other, rounds[other], bound)


def list_targets(tables: Mapping[str, Results]) -> list[Target]:
    """Return the targets of the tables that have been measured."""
    return [
        _target(results, *cell, bound)
        for table, results in tables.items()
        for cell, bound in TARGETS.get(table, {}).items()
    ]


def list_commit_targets(results: Results, commit: str) -> list[Target]:
    """Return the targets of the comparison with an earlier commit."""
    targets, uncrowded = [], {row.name: row.relative_to for row in ROWS}
    for row, result in results.items():
        bound = 1 / NOISE if result["unit"] == "/s" else NOISE
        targets.append(target := _target(results, row, CURRENT, commit, bound))
        if (other := uncrowded.get(row)) in results:
            usual = [statistics.median(results[other]["rounds"][CURRENT])] * len(target.figures)
            targets.append(target._replace(other=other, other_figures=usual, bound=CROWDING))
    return targets


def format_figure(figures: Sequence[float], unit: str) -> str:
    """Return the median with three significant digits and its unit."""
    if not figures:
        return "not run"
    return f"{float(f'{statistics.median(figures):.3g}'):,.0f}{'' if unit == '/s' else ' '}{unit}"


def describe_speed(
    result: dict[str, Any],
    other: str,
    subject: str = CURRENT,
    words: tuple[str, str] = ("faster", "slower"),
) -> str:
    """Say how `subject` compares with another system, with a loss in bold."""
    ours, theirs = result["rounds"][subject], result["rounds"][other]
    return compare(ours, theirs, words) if result["unit"] == "/s" else compare(theirs, ours, words)


def targets_table(targets: Iterable[Target]) -> str:
    """Return the ratios and verdicts."""
    lines = [
        [
            each.title,
            format_figure(each.figures, each.unit),
            f"{each.other}: {format_figure(each.other_figures, each.unit)}",
            each.ratio.describe() if len(each.figures) > 1 else f"{each.ratio.median:.2f}, one run",
            f"{'at least' if each.unit == '/s' else 'at most'} {each.bound:g}: "
            + ("met" if each.is_met else "missed"),
        ]
        for each in targets
    ]
    return format_table(["Workload", CURRENT, "Compared with", "Ratio", "Target"], lines)


def comparison(results: Results) -> str:
    """Return a table with a column for each system, and the ratios below the figures."""
    systems, lines = [*next(iter(results.values()))["rounds"]], []
    for row, result in results.items():
        figures = [result["rounds"].get(name, ()) for name in systems]
        lines.append([row, *(format_figure(each, result["unit"]) for each in figures)])
        if row == IDLE:
            lines.append(
                [f"*{CURRENT} uses*", "", describe_speed(result, ETCD, words=("less", "more"))]
            )
        elif row not in DETAILS:
            speeds = ("" if x.startswith(CURRENT) else describe_speed(result, x) for x in systems)
            lines.append([f"*{CURRENT} is*", *speeds])
        for own in [each for each in (BLOCKING, PREFETCHING) if each in systems]:
            speeds = (
                "" if x.startswith(CURRENT) else describe_speed(result, x, own) for x in systems
            )
            lines.append([f"*{own.removeprefix(f'{CURRENT}, ')}, it is*", *speeds])
        if LEASED in systems and row not in DETAILS:
            speeds = ("" if x == LEASED else describe_speed(result, x, LEASED) for x in systems)
            lines.append(["*with the lease, it is*", *speeds])
    return format_table(["", *systems], lines)


def summary(tables: Mapping[str, Results]) -> str:
    """Return the README's table."""
    lines = [
        [title, describe_speed(tables[table][row], other) if table in tables else MISSING]
        for title, (table, row, other) in HEADLINES.items()
    ]
    return format_table(["Workload", f"{CURRENT} is"], lines)


def format_table(header: Sequence[str], lines: Iterable[Sequence[str]]) -> str:
    rows = [f"| {' | '.join(cells)} |" for cells in (header, *lines)]
    rows.insert(1, "|---" * len(header) + "|")
    return "\n".join(rows) + "\n"
