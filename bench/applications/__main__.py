"""Measure the tables of docs/explanation/performance.md, or compare with an earlier commit.

Each table is saved as soon as it is complete. The exit status is 1 if a target is missed or a store
returns a wrong value. See bench/README.md.
"""

import argparse
import os
import re
import sys
import time
from pathlib import Path
from typing import Final

from bench.applications import celery_broker, clients, corosync, fleet, idle, pages, reads, report
from bench.applications.systems import DATA, Plan, client_libraries, find_versions
from bench.applications.workloads import ROWS
from bench.pairs import ROUNDS
from bench.results import run_metadata, save
from tests.rigs.processes.downloads import DOWNLOADS

TABLES: Final = {
    "fleet": (fleet.measure, 2.0),
    "corosync": (corosync.measure, 1.0),
    "celery": (celery_broker.measure, celery_broker.RUN_SECONDS),
    "clients": (clients.measure, 0.4),
    "reads": (reads.measure, 1.5),
    "idle": (idle.measure, 4.0),
}
"""Each table's function, and the default seconds of one run."""
CLIENTS: Final = ("tls", "unix", "embedded", "workers")


def parse_arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="python -m bench.applications", description=__doc__)
    add, add_mode = parser.add_argument, parser.add_mutually_exclusive_group().add_argument
    add("--table", nargs="+", choices=[*TABLES], default=[*TABLES], help="measure only these")
    add_mode("--write-docs", action="store_true", help="update the manual and the README")
    add_mode("--no-save", action="store_true", help="do not append to results.jsonl")
    add_mode("--beside", metavar="COMMIT", help="only compare one client with that of a commit")
    add("--client", choices=CLIENTS, default="tls", help="for --beside")
    add("--only", default="", help="for --beside: a regular expression that selects rows")
    add("--seconds", type=float, help="duration of each run")
    add("--sessions", type=int, default=20_000, help="number of the web workers' sessions")
    add("--repeats", type=int, default=ROUNDS, help="number of rounds after the warm-up")
    add("--data", type=Path, default=DATA, help="parent of the data directories")
    add("--programs", type=Path, default=DOWNLOADS, help="download directory")
    add("--note", default="", help="note to save with the results")
    options = parser.parse_args()
    if options.sessions < fleet.WORKERS:
        parser.error(f"--sessions must be at least {fleet.WORKERS}, one for each worker")
    if options.repeats < (least := ROUNDS if options.write_docs else 1):
        parser.error(f"--repeats must be at least {least}, got {options.repeats}")
    options.rows = [row for row in ROWS if re.search(options.only, row.name)]
    if options.only and not (options.beside and options.rows and options.client != "workers"):
        parser.error("--only needs --beside with an asyncio client, and must match a row")
    return options


def compare_with_commit(options: argparse.Namespace, plan: Plan) -> list[report.Target]:
    """Measure one client beside that of an earlier commit, and return the targets."""
    if options.client == "workers":
        plan = plan._replace(seconds=options.seconds or TABLES["fleet"][1])
        results = fleet.measure_beside(plan, options.beside)
    else:
        results = clients.measure_beside(plan, options.beside, options.client, options.rows)
    return report.list_commit_targets(results, options.beside)


def measure_tables(options: argparse.Namespace, plan: Plan) -> list[report.Target]:
    """Measure, save and print the tables, and return their targets."""
    metadata = run_metadata(plan.data, is_published=options.write_docs)
    metadata |= {"note": options.note, "sessions": plan.sessions, "rounds": plan.rounds}
    metadata |= {"versions": find_versions(plan.programs)}
    client_libraries(plan.programs)  # downloads them before any server runs
    tables = {}
    for table in options.table:
        if table == "corosync" and os.geteuid():
            print(f"bench: skipping the table {table}, which needs root", file=sys.stderr)
            continue
        measure, default_seconds = TABLES[table]
        seconds, start = options.seconds or default_seconds, time.monotonic()
        results = tables[table] = measure(plan._replace(seconds=seconds))
        print(f"bench: the table {table} took {time.monotonic() - start:.0f} s", file=sys.stderr)
        if not options.no_save:
            save(metadata | {"seconds": seconds, "applications": {table: results}})
        print(report.comparison(results), flush=True)
        if options.write_docs:
            pages.write()
    return report.list_targets(tables)


def main() -> int:
    """Run the benchmark, and print the verdicts."""
    options = parse_arguments()
    programs, data = options.programs.resolve(), options.data.resolve()
    plan = Plan(programs, data, options.sessions, options.seconds or 0.5, options.repeats)
    if targets := (compare_with_commit if options.beside else measure_tables)(options, plan):
        print(report.targets_table(targets))
    return int(not all(each.is_met for each in targets))


if __name__ == "__main__":
    sys.exit(main())
