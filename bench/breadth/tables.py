"""The tables that the manual shows, from the saved figures of the rows."""

import statistics
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from bench.applications.report import format_table
from bench.breadth.report import Results, collect, format_figure
from bench.breadth.titles import TITLES
from bench.pairs import Ratio, compare

Saved = Mapping[str, Sequence[Results]]
"""The rounds at each size, as they come back from JSON."""
Record = Mapping[str, Any]
"""A line of results.jsonl, with one row."""

WORST_ROWS: Final = 6
PEERS: Final = {
    "redis": "Redis, durable",
    "etcd": "etcd",
    "postgres": "PostgreSQL",
    "corosync": "Corosync",
    "fence_virt": "fence_virt",
    "libqb": "libqb",
    "libsam": "libsam",
    "libvirt": "libvirt alone",
    "dramatiq": "Dramatiq",
    "pysyncobj": "PySyncObj",
    "store": "the store",
}
"""The peers that the manual shows."""
LARGE_ROWS: Final = (
    *("crowd", "watchers", "long-backlog", "objects-with-timers"),
    *("large-objects", "large-dict", "refill", "fencing-cluster"),
)
"""The rows that are also published for their size alone."""


class Pair(NamedTuple):
    """One step of a row at one size, beside one peer."""

    row: str
    size: int
    step: str
    peer: str
    rounds: Sequence[Results]

    def read(self, kind: str) -> tuple[list[float], list[float]] | None:
        """Return Unisono's and the peer's figure in each round, if both have that kind."""
        ours, theirs = (collect(self.rounds, self.step, x, kind) for x in ("unisono", self.peer))
        return (ours, theirs) if min(ours + theirs) > 0 else None

    @property
    def cost(self) -> float:
        """Unisono's CPU time divided by the peer's, or else the elapsed times, or else 0."""
        figures = self.read("cpu") or self.read("wall")
        return Ratio.of(*figures).median if figures else 0

    def describe(self, kind: str) -> str:
        """Return Unisono's figure, and how it compares."""
        figures = self.read(kind)
        if figures is None or (kind == "wall" and self.step.startswith(("idle,", "idle with"))):
            return ""
        ours, theirs = figures
        words = ("less", "more") if kind == "cpu" else ("faster", "slower")
        return f"{format_figure(statistics.median(ours), kind)}, {compare(theirs, ours, words)}"

    @property
    def size_text(self) -> str:
        return TITLES[self.row].format_size(self.size)


def list_pairs(row: str, runs: Saved) -> Iterator[Pair]:
    for size, rounds in runs.items():
        for step, systems in rounds[0].items():
            pairs = (Pair(row, int(size), step, x, rounds) for x in PEERS if x in systems)
            yield from (each for each in pairs if each.cost)


def find_worst(row: str, runs: Saved) -> Pair:
    """Return the step that costs the most, relative to a peer, at a row's largest size."""
    return max(list_pairs(row, runs), key=lambda each: (each.size, each.cost))


def rank(rows: Mapping[str, Saved]) -> list[Pair]:
    worst = (find_worst(name, runs) for name, runs in rows.items())
    return sorted(worst, key=lambda each: each.cost, reverse=True)


def worst_rows(rows: Mapping[str, Saved]) -> str:
    """Return a table of the rows that are furthest behind a peer."""
    lines = (
        [
            TITLES[x.row].text,
            x.size_text,
            x.step,
            PEERS[x.peer],
            x.describe("cpu") or x.describe("wall"),
            str(len(x.rounds)),
        ]
        for x in rank(rows)[:WORST_ROWS]
    )
    header = ["Feature", "Size", "Its worst step", "Peer", "Unisono's cost", "Rounds"]
    return format_table(header, lines)


def all_rows(rows: Mapping[str, Saved], records: Mapping[str, Record]) -> str:
    """Return a table of each row's worst step, and of how many steps cost less than the peer's."""
    lines = []
    for worst in rank(rows):
        pairs = [x for x in list_pairs(worst.row, rows[worst.row]) if x.size == worst.size]
        steps = {each.step for each in pairs}
        behind = {each.step for each in pairs if each.cost >= 1}
        cells = [f"{TITLES[worst.row].text} (`{worst.row}`)", worst.size_text]
        cells += [f"{len(steps - behind)} of {len(steps)}", worst.step, PEERS[worst.peer]]
        cells += [worst.describe("cpu"), worst.describe("wall")]
        lines.append([*cells, describe_rounds(records[worst.row])])
    header = ["Feature (row)", "Size", "Cheaper steps", "Its worst step", "Peer"]
    table = format_table([*header, "CPU time", "Elapsed time", "Rounds"], lines)
    missing = ", ".join(f"`{name}`" for name in TITLES if name not in rows)
    return f"{table}\nThese rows have no figure beside a peer: {missing}.\n"


def describe_rounds(record: Record) -> str:
    maker_and_family = record["processor"].replace("(R)", "").split()[:2]
    return f"{record['rounds']} at {record['commit']}, {' '.join(maker_and_family)}"


def all_steps(row: str, runs: Saved) -> str:
    """Return a table of every step of a row that has a peer."""
    lines = (
        [x.size_text, x.step, PEERS[x.peer], x.describe("cpu"), x.describe("wall")]
        for x in list_pairs(row, runs)
    )
    return format_table(["Size", "Step", "Peer", "CPU time", "Elapsed time"], lines)


def large_sizes(rows: Mapping[str, Saved], records: Mapping[str, Record]) -> str:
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
        longest = f"{format_figure(pause, 'pause')} ({pausing})" if pause else "under 20 ms"
        cells = [f"{TITLES[name].text} (`{name}`)", TITLES[name].format_size(int(sizes[-1]))]
        lines.append([*cells, f"{growth:.2f} ({growing})", longest, describe_rounds(records[name])])
    return format_table(["Feature (row)", "Size", "Worst growth", "Longest pause", "Rounds"], lines)


def by_size(runs: Saved) -> str:
    """Return a table of the elapsed times of a row that has one step, beside durable Redis."""
    lines = []
    for size, rounds in runs.items():
        (step,) = rounds[0]
        ours, theirs = (collect(rounds, step, each, "wall") for each in ("unisono", "redis"))
        times = (format_figure(statistics.median(each), "wall") for each in (ours, theirs))
        lines.append([f"{int(size):,}", *times, compare(theirs, ours)])
    return format_table(["Size", "Unisono", PEERS["redis"], "Unisono is"], lines)
