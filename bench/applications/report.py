"""The names of systems and rows, the targets, and the Markdown tables."""

import statistics
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from bench.applications.workloads import JOB, ROWS, TRANSFER
from bench.pairs import Ratio

CURRENT: Final = "Unisono"
TLS: Final = "Unisono, TLS"
LEASED: Final = "Unisono, leased"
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
UPDATES: Final = "12 workers, one read and a write"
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
    "fleet": {(RATE, POSTGRES): 1.0},
    "reads": {(PAGES, POSTGRES): 1.05, (UPDATES, POSTGRES): 1.05},
    "corosync": {(STREAM, COROSYNC): 1.4, (LOSSY, COROSYNC): 2.0},
    "celery": {(ONE_TASK, REDIS): 0.85},
}
"""For each table, the bound on Unisono's figure in a row divided by that of another system."""
COMMIT_TARGETS: Final = {
    (RATE, "a4034880"): 1.4,
    (WORKER_CPU, "a4034880"): 0.6,
    (JOB.name, "dd8eaf24"): 1.0,
    (TRANSFER.name, "dd8eaf24"): 1.0,
}
"""The bounds that replace `NOISE` beside certain commits."""
STORES: Final = {
    POSTGRES: "PostgreSQL with a synchronous standby",
    ETCD: "etcd",
    REDIS: "Redis that syncs every write",
    DEFAULT_REDIS: "Redis with its defaults, which can lose acknowledged writes",
}
"""The README's names of the other stores."""
TEN_READS: Final = {
    CURRENT: "PostgreSQL, with ten reads for each write",
    LEASED: 'The same, if Unisono has `reads="leased"`',
}
"""The README's names of the rows that come from the table `reads`."""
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


def _target(results: Results, row: str, other: str, bound: float) -> Target:
    unit, rounds = results[row]["unit"], results[row]["rounds"]
    title, ours = (f"{row}, leased", LEASED) if LEASED in rounds else (row, CURRENT)
    return Target(title, unit, rounds[ours], other, rounds[other], bound)


def list_targets(tables: Mapping[str, Results]) -> list[Target]:
    """Return the targets of the tables that have been measured."""
    return [
        _target(results, row, other, bound)
        for table, results in tables.items()
        for (row, other), bound in TARGETS.get(table, {}).items()
    ]


def list_commit_targets(results: Results, commit: str) -> list[Target]:
    """Return the targets of the comparison with an earlier commit."""
    targets, uncrowded = [], {row.name: row.relative_to for row in ROWS}
    for row, result in results.items():
        bound = COMMIT_TARGETS.get((row, commit), 1 / NOISE if result["unit"] == "/s" else NOISE)
        targets.append(target := _target(results, row, commit, bound))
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
    speed, slowness = _compare(result, subject, other)
    return f"**{slowness.describe(words[1])}**" if speed.high < 1 else speed.describe(words[0])


def summarise_speed(result: dict[str, Any], other: str, subject: str = CURRENT) -> str:
    """Say how `subject` compares with another system in one ratio, with a loss in bold."""
    speed, slowness = _compare(result, subject, other)
    ratio, word = (speed, "faster") if speed.median >= 1 else (slowness, "slower")
    text = f"{ratio.median:.2f}\N{MULTIPLICATION SIGN} {word}"
    if speed.includes_one:
        return f"inconclusive ({text})"
    return f"**{text}**" if speed.high < 1 else text


def _compare(result: dict[str, Any], subject: str, other: str) -> tuple[Ratio, Ratio]:
    """Return how many times faster `subject` is than `other`, and how many times slower."""
    ours, theirs = result["rounds"][subject], result["rounds"][other]
    if result["unit"] != "/s":
        ours, theirs = theirs, ours
    return Ratio.of(ours, theirs), Ratio.of(theirs, ours)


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
    return _table(["Workload", CURRENT, "Compared with", "Ratio", "Target"], lines)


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
        if LEASED in systems:
            speeds = ("" if x == LEASED else describe_speed(result, x, LEASED) for x in systems)
            lines.append(["*with the lease, it is*", *speeds])
    return _table(["", *systems], lines)


def summary(tables: Mapping[str, Results]) -> str:
    """Return the README's tables."""

    def describe(table: str, row: str, other: str, subject: str = CURRENT) -> str:
        return summarise_speed(tables[table][row], other, subject) if table in tables else MISSING

    stores = [
        [title, describe("fleet", RATE, name), describe("fleet", ALONE, name)]
        for name, title in STORES.items()
    ]
    stores += [
        [title, *(describe("reads", row, POSTGRES, subject) for row in (PAGES, PAGE_ALONE))]
        for subject, title in TEN_READS.items()
    ]
    rings = [
        [row[0].upper() + row[1:], describe("corosync", row, COROSYNC)]
        for row in (OFFLOADED, STREAM, LOSSY, WAITING)
    ]
    return (
        _table(["Unisono, compared with", "12 web workers", "One web worker"], stores)
        + "\n"
        + _table(["A libcpg program", "Unisono, compared with Corosync"], rings)
    )


def _table(header: Sequence[str], lines: Iterable[Sequence[str]]) -> str:
    rows = [f"| {' | '.join(cells)} |" for cells in (header, *lines)]
    rows.insert(1, "|---" * len(header) + "|")
    return "\n".join(rows) + "\n"
