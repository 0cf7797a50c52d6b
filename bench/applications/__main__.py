"""Measure replicated objects under the workloads of an application.

The table "fleet" compares twelve blocking web workers on durable servers with those of etcd and
Redis, "sweep" does so for 1 to 64 workers, and "clients" for the tasks of one process. The table
"targets" holds durable members to their goals beside etcd, and "members" compares embedded members
with those of an earlier commit. The exit status is 1 if a target is missed or a store returns a
wrong value.
"""

import argparse
import json
import re
import sys
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, Final

from bench.applications import fleet, plot, report, targets
from bench.applications.systems import ROOT, Lab, System, measure_row
from bench.applications.workloads import HAND_OVER, ROWS, TRANSFER, Row
from bench.baseline import BASELINE
from bench.objects import Programs
from bench.ring import RESULTS, run_metadata

TABLES: Final = {
    "fleet": (partial(report.judge_clients, ours=report.CURRENT), report.fleet_table),
    "targets": (report.judge_targets, report.targets_table),
    "sweep": (partial(report.judge_clients, ours=report.CURRENT), report.sweep_table),
    "members": (report.judge_members, report.members_table),
    "clients": (report.judge_clients, report.clients_table),
}
DURABLE_TABLES: Final = {
    "fleet": (fleet.measure, fleet.SESSIONS, 5.0),
    "targets": (targets.measure, fleet.SESSIONS, 3.0),
    "sweep": (fleet.sweep, 20_000, 2.0),
}
"""The tables with fixed rows: each one's function, and its default sessions and seconds."""
FIGURE: Final = ROOT / "docs/_static/workers.svg"
PAGE: Final = ROOT / "docs/explanation/performance.md"
"""The file in which `--write-docs` replaces the text between a table's markers."""


def start_systems(table: str, lab: Lab, programs_directory: Path) -> dict[str, System]:
    """Start the systems of a table."""
    if table == "members":
        return {BASELINE: lab.baseline(), report.CURRENT: lab.embedded()}
    programs = Programs(programs_directory.resolve())
    systems = {report.UNIX: lab.client(tls=False), report.TLS: lab.client(tls=True)}
    return systems | {"etcd": lab.etcd(programs), "Redis": lab.redis(programs)}


def measure_table(table: str, rows: list[Row], options: argparse.Namespace) -> report.Results:
    """Start the systems of a table and measure `rows`, unless its rows are fixed."""
    if table in DURABLE_TABLES:
        measure, sessions, seconds = DURABLE_TABLES[table]
        programs, data = Programs(options.programs.resolve()), options.data or fleet.DATA
        sessions, seconds = options.sessions or sessions, options.seconds or seconds
        return measure(fleet.Plan(programs, data.resolve(), sessions, seconds, options.repeats))
    rows = [row for row in rows if table != "members" or row is not TRANSFER]
    with tempfile.TemporaryDirectory(dir=options.data) as directory, ExitStack() as stack:
        lab = Lab(stack, Path(directory), is_durable=options.storage == "disk")
        systems = start_systems(table, lab, options.programs)
        if any("lock" in row.name for row in rows):
            for system in systems.values():
                system.measure(HAND_OVER, 0.1)  # fails unless the lock excludes
        seconds = options.seconds or (1.5 if table == "members" else 0.5)
        return {row.name: measure_row(row, systems, seconds, options.repeats) for row in rows}


def write_docs(table: str, text: str, metadata: dict[str, Any]) -> None:
    """Replace a table in the manual."""
    storage = "on its disk" if table in DURABLE_TABLES else "in memory or on tmpfs"
    caption = (
        f"Measured at commit {metadata['commit']} with Python {metadata['python']}. All processes "
        f"share {metadata['processors']} cores of one machine, and the data is {storage}."
    )
    start, end = f"<!-- bench.applications: {table} -->\n", "<!-- end -->"
    new = f"{start}\n{text}\n{caption}\n\n{end}"
    PAGE.write_text(re.sub(f"{start}.*?{end}", new, PAGE.read_text(), flags=re.DOTALL))


def parse_arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="python -m bench.applications", description=__doc__)
    add = parser.add_argument
    add("--table", choices=[*TABLES], help="measure only this table")
    add("--only", default="", help="run only rows that match this regular expression; do not save")
    add("--seconds", type=float, help="duration of each measurement")
    add("--sessions", type=int, help="number of sessions that the web workers share")
    add("--repeats", type=int, default=3)
    add("--storage", choices=["memory", "disk"], default="memory", help="for members and clients")
    add("--data", type=Path, help="parent of the data directories")
    add("--programs", type=Path, default=ROOT / ".venv/others", help="download directory")
    add("--json", action="store_true", help="print JSON instead of Markdown")
    add("--write-docs", action="store_true", help="update the tables in the manual")
    add("--note", default="", help="note to save with the results")
    add("--no-save", action="store_true", help="do not append to results.jsonl")
    options = parser.parse_args()
    if options.only and options.table in DURABLE_TABLES:
        parser.error(f"--only does not apply to the table {options.table}, whose rows are fixed")
    if options.sessions is not None and options.sessions < max(fleet.SWEEP_WORKERS):
        parser.error(f"--sessions must be at least {max(fleet.SWEEP_WORKERS)}, one for each worker")
    tables = [table for table in TABLES if not (options.only and table in DURABLE_TABLES)]
    options.tables = [options.table] if options.table else tables
    options.rows = [row for row in ROWS if re.search(options.only, row.name)]
    if not options.rows:
        parser.error(f"no row matches {options.only!r}")
    if options.write_docs and (options.only or options.storage != "memory"):
        parser.error("--write-docs needs all rows, with --storage memory")
    return options


def main() -> int:
    """Run the benchmark, print the results and append them to results.jsonl."""
    options, metadata = parse_arguments(), run_metadata()
    tables = {}
    for table in options.tables:
        judge, render = TABLES[table]
        results = tables[table] = measure_table(table, options.rows, options)
        judge(results)
        if not options.json:
            print(render(results), flush=True)
        if options.write_docs:
            write_docs(table, render(results), metadata)
        if options.write_docs and table == "sweep":
            FIGURE.write_text(plot.draw_sweep(results))
    storage = "disk" if options.table in DURABLE_TABLES else options.storage
    record = metadata | {"note": options.note, "storage": storage, "applications": tables}
    if options.json:
        print(json.dumps(record, indent=1))
    if not options.only and not options.no_save:
        with RESULTS.open("a") as file:
            file.write(json.dumps(record) + "\n")
    verdicts = [row.get("verdict") for results in tables.values() for row in results.values()]
    return int("missed" in verdicts)


if __name__ == "__main__":
    sys.exit(main())
