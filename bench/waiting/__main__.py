"""Measure how long programs wait for the ring, beside Corosync. Needs root.

Each table is saved as soon as it is complete. The exit status is 1 if a target is missed.
See bench/README.md.
"""

import argparse
import os
import re
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.applications import pages
from bench.applications.report import COROSYNC, CURRENT, targets_table
from bench.baseline import export_baseline
from bench.engine.idle import cached_bytecode
from bench.pairs import ROUNDS
from bench.results import first_output_line, run_metadata, save
from bench.waiting import report
from bench.waiting.rings import Engine
from bench.waiting.tables import TABLES, Plan


def parse_arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="python -m bench.waiting", description=__doc__)
    parser.add_argument("--table", nargs="+", choices=[*TABLES], help="measure only these")
    parser.add_argument("--rounds", type=int, default=ROUNDS, help="rounds after the warm-up")
    parser.add_argument("--beside", metavar="COMMIT", help="also measure the daemon of a commit")
    parser.add_argument("--write-docs", action="store_true", help="save, and update the manual")
    options = parser.parse_args()
    if options.rounds < (least := ROUNDS if options.write_docs else 1):
        parser.error(f"--rounds must be at least {least}, got {options.rounds}")
    if os.geteuid():
        parser.error("network namespaces need root")
    return options


def list_versions() -> list[str]:
    """Return the versions of the outside programs."""
    corosync = re.findall(r"'(.*)'", first_output_line("corosync", "-v"))
    return [f"{COROSYNC} {corosync[0]}", first_output_line("pacemakerd", "--version")]


def measure_tables(options: argparse.Namespace, plan: Plan) -> bool:
    """Measure, print and save the tables. Return True if they meet their targets."""
    metadata = run_metadata(is_published=options.write_docs)
    metadata |= {"rounds": plan.rounds, "versions": list_versions()}
    del metadata["disk"]  # The hosts keep their files in memory.
    others = [name for name in plan.engines if name != CURRENT]
    tables = {}
    for table in options.table or [x for x in TABLES if x != "pmxcfs" or plan.pmxcfs]:
        start = time.monotonic()
        tables[table] = dict(TABLES[table](plan))
        print(f"bench: the table {table} took {time.monotonic() - start:.0f} s", file=sys.stderr)
        print(report.comparison({table: tables[table]}, others), flush=True)
        if options.write_docs:
            save(metadata | {"waiting": {table: tables[table]}})
            pages.write()
    targets = [*report.list_targets(tables)]
    if targets:
        print(targets_table(targets))
    return all(each.is_met for each in targets)


def main() -> int:
    """Run the benchmark, and print the verdicts."""
    options = parse_arguments()
    engines = {CURRENT: Engine("u"), COROSYNC: Engine("c")}
    program = os.environ.get("UNISONO_PMXCFS")
    pmxcfs = Path(program).resolve(strict=True) if program else None
    with TemporaryDirectory() as baseline, cached_bytecode():
        if options.beside:
            export_baseline(Path(baseline), options.beside)
            engines[options.beside] = Engine("u", {"PYTHONPATH": f"{baseline}/src"})
        return int(not measure_tables(options, Plan(engines, options.rounds, pmxcfs)))


if __name__ == "__main__":
    sys.exit(main())
