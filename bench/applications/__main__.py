"""Measure the tables of docs/explanation/performance.md, or compare with an earlier commit.

Each table is saved as soon as it is complete. The exit status is 1 if a target is missed or a store
returns a wrong value. See bench/README.md.
"""

import argparse
import json
import os
import re
import sys
import time
from pathlib import Path
from typing import Final

from bench.applications import clients, corosync, fleet, pages, report
from bench.applications.systems import DATA, Plan, find_versions
from bench.applications.workloads import ROWS
from bench.results import RESULTS, run_metadata
from tests.rigs.processes.downloads import DOWNLOADS

TABLES: Final = {
    "fleet": (fleet.measure, 4.0),
    "zones": (fleet.measure_zones, 1.5),
    "corosync": (corosync.measure, 1.0),
    "clients": (clients.measure, 0.5),
    "sweep": (fleet.sweep, 1.5),
}
"""Each table's function, and the default seconds of one run."""
NEED_ROOT: Final = ("zones", "corosync")


def parse_arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="python -m bench.applications", description=__doc__)
    add, add_mode = parser.add_argument, parser.add_mutually_exclusive_group().add_argument
    add("--table", nargs="+", choices=[*TABLES], default=[*TABLES], help="measure only these")
    add_mode("--write-docs", action="store_true", help="update the manual and the README")
    add_mode("--no-save", action="store_true", help="do not append to results.jsonl")
    add_mode("--beside", metavar="COMMIT", help="only compare one client with that of a commit")
    add("--client", choices=["tls", "unix", "embedded"], default="tls", help="for --beside")
    add("--only", default="", help="for --beside: a regular expression that selects rows")
    add("--seconds", type=float, help="duration of each run")
    add("--sessions", type=int, default=20_000, help="number of the web workers' sessions")
    add("--repeats", type=int, default=3)
    add("--data", type=Path, default=DATA, help="parent of the data directories")
    add("--programs", type=Path, default=DOWNLOADS, help="download directory")
    add("--note", default="", help="note to save with the results")
    options = parser.parse_args()
    if options.sessions < max(fleet.SWEEP_WORKERS):
        parser.error(f"--sessions must be at least {max(fleet.SWEEP_WORKERS)}, one for each worker")
    options.rows = [row for row in ROWS if re.search(options.only, row.name)]
    if options.only and not (options.beside and options.rows):
        parser.error("--only needs --beside, and must match a row")
    return options


def main() -> int:
    """Run the benchmark, print the results and append them to results.jsonl."""
    options, metadata = parse_arguments(), run_metadata()
    if options.write_docs and metadata["changed"]:
        raise SystemExit("bench: the manual names the measured commit: commit the changes in src")
    programs, data = options.programs.resolve(), options.data.resolve()
    plan = Plan(programs, data, options.sessions, options.seconds or 0.5, options.repeats)
    if options.beside:
        results = clients.measure_beside(plan, options.beside, options.client, options.rows)
        targets = report.list_commit_targets(results, options.beside)
        print(report.targets_table(targets))
        return int(not all(each.is_met for each in targets))
    metadata |= {"note": options.note, "sessions": plan.sessions, "repeats": plan.repeats}
    metadata |= {"versions": find_versions(programs), "published": options.write_docs}
    targets = []
    for table in options.table:
        if table in NEED_ROOT and os.geteuid():
            print(f"bench: skipping the table {table}, which needs root", file=sys.stderr)
            continue
        (measure, seconds), start = TABLES[table], time.monotonic()
        results = measure(plan._replace(seconds=options.seconds or seconds))
        print(f"bench: the table {table} took {time.monotonic() - start:.0f} s", file=sys.stderr)
        if not options.no_save:
            with RESULTS.open("a") as file:
                print(json.dumps(metadata | {"applications": {table: results}}), file=file)
        print(*pages.render_table(table, results).values(), sep="\n", flush=True)
        if options.write_docs:
            pages.write()
        if table == "fleet":
            targets = report.list_fleet_targets(results)
    return int(not all(each.is_met for each in targets))


if __name__ == "__main__":
    sys.exit(main())
