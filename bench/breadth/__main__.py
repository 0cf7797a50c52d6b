"""Time features at a usual size and at ten times that, beside other products.

bench/README.md explains the columns.
"""

import argparse
import fnmatch
import json
import os
import pkgutil
import signal
import subprocess
import sys
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory, gettempdir
from typing import Final

from bench.applications import pages
from bench.applications.systems import find_versions
from bench.baseline import export_baseline
from bench.breadth import report, rows
from bench.breadth.lab import BIN, ROWS, part_command
from bench.breadth.probe import TRACE_VARIABLE
from bench.breadth.report import Results
from bench.breadth.titles import TITLES
from bench.pairs import alternate
from bench.results import ROOT, run_metadata, save
from tests.rigs.processes.downloads import DOWNLOADS

PEERS: Final = ("redis", "etcd", "postgres", "corosync", "fence_virt", "pysyncobj", "store")
"""The peers that run by default."""


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench.breadth", description=__doc__)
    add = parser.add_argument
    add("rows", nargs="*", metavar="ROW", help="names or patterns; without any, list the rows")
    add("--sizes", type=int, nargs="+", help="replace the rows' own sizes")
    add("--rounds", type=int, default=1, help="each one starts new servers")
    add("--peers", nargs="+", choices=[*PEERS, "redis0", "none"], default=PEERS)
    add("--beside", metavar="COMMIT", help="add the Unisono of a commit as a peer")
    add("--trace", action="store_true", help="show what a member did in its longest pause")
    add("--json", type=Path, metavar="FILE", help="append the figures of every round")
    add("--write-docs", action="store_true", help="save the figures, and update the manual")
    add("--programs", type=Path, default=DOWNLOADS, help="download directory")
    options = parser.parse_args()
    if unknown := [each for each in options.rows if not fnmatch.filter(ROWS, each)]:
        parser.error(f"no row matches {unknown[0]}; run without arguments to list the rows")
    if min(options.rounds, *options.sizes or [1]) < 1:
        parser.error("--rounds and --sizes must be at least 1")
    return options


def run_row(name: str, size: int, source: Path, options: argparse.Namespace) -> Results:
    """Run a row in a new process, with the package `unisono` from `source`."""
    variables = {"PYTHONPATH": f"{source}:{ROOT}", "PATH": f"{BIN}:{os.environ['PATH']}"}
    variables |= {"PYTHONDONTWRITEBYTECODE": "", TRACE_VARIABLE: "1" * options.trace}
    peers = options.peers if source == ROOT / "src" else ()
    command = part_command(ROWS[name][0], [size], peers, options.programs.resolve(), {})
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=os.environ | variables) as process:
        try:
            output = process.communicate()[0]
        except KeyboardInterrupt:
            process.terminate()
            output = process.communicate()[0]
    results = json.loads(output.splitlines()[-1]) if output else {}
    if process.returncode:
        sys.exit(f"{report.describe(name, {size: [results]})}\nbench: the row did not finish")
    return results


def measure(
    name: str, sources: dict[str, Path], options: argparse.Namespace
) -> dict[int, list[Results]]:
    """Return the results of each size and round, in which each other source is a peer."""
    sizes = options.sizes or ROWS[name][1]
    turns = {(size, label): (size, path) for size in sizes for label, path in sources.items()}
    runs = alternate(
        turns, lambda turn: run_row(name, *turn, options), options.rounds, warm_up=False
    )
    for size, label in turns:
        for ours, theirs in zip(runs[size, "unisono"], runs[size, label], strict=True):
            for step in ours.keys() & theirs.keys():
                ours[step][label] = theirs[step].get("unisono", {})
    return {size: runs[size, "unisono"] for size in sizes}


def main() -> None:
    for module in pkgutil.iter_modules(rows.__path__):
        import_module(f"{rows.__name__}.{module.name}")
    options = parse_arguments()
    if not options.rows:
        for name, (_, sizes) in ROWS.items():
            print(f"{name:<24}{TITLES[name].text}: {TITLES[name].format_size(*sizes)}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with TemporaryDirectory() as directory:
        sources = {"unisono": ROOT / "src"}
        if options.beside:
            export_baseline(Path(directory), options.beside)
            sources[options.beside] = Path(directory, "src")
        for name in (name for each in options.rows for name in fnmatch.filter(ROWS, each)):
            record = run_metadata(Path(gettempdir()), is_published=options.write_docs)
            runs = measure(name, sources, options)
            print(report.describe(name, runs), flush=True)
            record |= {"rounds": options.rounds, "breadth": {name: runs}}
            if options.json:
                save(record, options.json)
            if options.write_docs:
                save(record | {"versions": find_versions(options.programs)})
                pages.write()


if __name__ == "__main__":
    main()
