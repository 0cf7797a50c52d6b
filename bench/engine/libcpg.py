"""Measure the speed targets for unmodified libcpg clients, beside Corosync in the same run.

Corosync on knet, Unisono on its secure transport and Unisono on knet run side by side and are
measured alternately. See bench/README.md for the meaning of the rows.
"""

import argparse
import json
import re
import sys
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Final

from bench.engine.idle import cached_bytecode
from bench.engine.pairs import measure_alternately, ratio
from bench.engine.ring import BENCH_DIR, Client, Row, form, median
from bench.results import RESULTS, Metrics, run_metadata
from tests.rigs.namespaces.cpg_client import build

CONTROL: Final = "corosync"
SECURE: Final = "unisono ust"
KNET: Final = "unisono knet"
RINGS: Final = {CONTROL: ("c", True), SECURE: ("u", False), KNET: ("u", True)}
"""The kind of daemon on each ring, and whether it uses knet."""


@dataclass(frozen=True)
class Target:
    """A bound on Unisono's `metric` divided by Corosync's, which applies to the `rings`."""

    nodes: int
    row: Row
    metric: str
    factor: float
    rings: tuple[str, ...] = (SECURE,)

    @property
    def name(self) -> str:
        return f"{self.row.name}: {self.metric}"

    def is_met(self, factor: float) -> bool:
        """Return True if a rate is at least, or a time at most, the target's factor."""
        return factor >= self.factor if self.row.gap_us is None else factor <= self.factor


TARGETS: Final = (
    Target(3, Row(64, 1, 1.0), "messages_s", 2.5),
    Target(3, Row(1000, 1, 1.0), "messages_s", 2.5),
    Target(3, Row(64, 1, count=200, gap_us=10_000), "p50_us", 1.0),
    Target(3, Row(64, 1, count=3000, gap_us=0), "p99_us", 1.0),
    Target(3, Row(64, 3, count=2000, gap_us=0), "round_us", 1.0, (SECURE, KNET)),
    Target(8, Row(64, 8, count=200, gap_us=0), "round_us", 1.0, (SECURE, KNET)),
)


def measure_target(target: Target, clients: dict[str, Client], repeats: int) -> dict[str, Metrics]:
    """Return each ring's median figures, with Unisono's ratios to Corosync and its verdicts."""
    runs = measure_alternately(clients, target.row, repeats)
    cells = {name: median(results) for name, results in runs.items()}
    for name in (SECURE, KNET):
        cells[name]["ratio"] = ratio(runs[name], runs[CONTROL], target.metric)
    for name in target.rings:
        cells[name]["met"] = target.is_met(cells[name]["ratio"]["median"])
    return cells


def format_cell(cell: Metrics, metric: str) -> str:
    """Format a figure with its ratio, verdict and CPU time per message."""
    text = f"{cell[metric]:,.0f}"
    if "ratio" in cell:
        text += f" ({cell['ratio']['median']:.2f}x)"
    if "met" in cell:
        text += " met" if cell["met"] else " MISSED"
    text += f" cpu {cell['cpu_us_per_message']:,.0f}"
    return text if cell["same"] else f"{text} ORDER DIFFERS"


def measure_rings(nodes: int, targets: list[Target], repeats: int) -> dict[str, dict[str, Metrics]]:
    """Start the rings with this many nodes, and measure and print the targets on them."""
    load = (str(build(BENCH_DIR / "cpg_load.c")),)
    measurements = {}
    with ExitStack() as stack:
        clients = {}
        for name, (kind, knet) in RINGS.items():
            lab = stack.enter_context(form(kind * nodes, clear=False, mtu=1500, knet=knet))
            clients[name] = Client(name, lab, load)
        for target in targets:
            cells = measurements[target.name] = measure_target(target, clients, repeats)
            texts = (f"{format_cell(cell, target.metric):>32}" for cell in cells.values())
            others = max(cell["other_cores"] for cell in cells.values())
            print(f"{target.name:34} {target.factor:5}x", *texts, f"{others:7.2f}", flush=True)
    return measurements


def main() -> int:
    """Run the benchmark. Return 1 if a target is missed or clients disagree on the order."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--only", default="", help="run rows that match this regex; do not save")
    parser.add_argument("--repeats", type=int, default=5)
    parser.add_argument("--note", default="", help="note to save with the results")
    parser.add_argument("--no-save", action="store_true", help="do not append to results.jsonl")
    options = parser.parse_args()
    selected = [target for target in TARGETS if re.search(options.only, target.name)]
    if not selected or options.repeats < 1:
        parser.error("nothing to measure: --only must match a row, and --repeats must be positive")
    record = run_metadata() | {"note": options.note, "repeats": options.repeats}
    print(f"{'':34} target", *(f"{name:>32}" for name in RINGS), " others")
    measurements: dict[str, dict[str, Metrics]] = {}
    with cached_bytecode():
        for nodes in sorted({target.nodes for target in selected}):
            targets = [target for target in selected if target.nodes == nodes]
            measurements |= measure_rings(nodes, targets, options.repeats)
    if not (options.no_save or options.only):
        with RESULTS.open("a") as file:
            file.write(json.dumps(record | {"libcpg": measurements}) + "\n")
    cells = [cell for row in measurements.values() for cell in row.values()]
    return int(not all(cell["same"] and cell.get("met", True) for cell in cells))


if __name__ == "__main__":
    sys.exit(main())
