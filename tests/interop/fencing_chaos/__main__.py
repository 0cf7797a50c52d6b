"""Randomised test of fencing with real libvirtd and QEMU on three hosts. Needs root.

Exits with status 1 if an answer contradicts the QEMU processes.
"""

import argparse
import json
import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from tests.interop.fencing_chaos.runner import Settings, Summary, read_log, run
from tests.interop.fencing_chaos.steps import Mode


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser("python -m tests.interop.fencing_chaos", description=__doc__)
    add = parser.add_argument
    add("--requests", type=int, default=2000, help="total for all modes (default: %(default)s)")
    add("--seed", type=int, default=1, help="seed of the random choices (default: %(default)s)")
    add(
        "--modes", nargs="+", type=Mode, choices=list(Mode), default=list(Mode), help="default: all"
    )
    add("--jobs", type=int, default=len(Mode), help="modes to run at a time (default: all)")
    add("--programs", type=Path, default=Path(sys.executable).parent, metavar="DIR",
        help="directory of the programs under test (default: %(default)s)")  # fmt: skip
    add("--directory", type=Path, metavar="DIR", help="new directory for the logs")
    add("--replay", type=Path, metavar="DIR", help="repeat the steps logged in this directory")
    add("--keep-going", action="store_true", help="count violations instead of stopping at one")
    add("--json", action="store_true", help="print the summary as JSON")
    return parser.parse_args(arguments)


def main(arguments: Sequence[str] | None = None) -> int:
    options = parse(arguments)
    directory = (options.directory or Path(tempfile.mkdtemp(prefix="fencing-chaos-"))).absolute()
    settings = Settings(options.programs.absolute(), directory, options.seed, options.keep_going)
    modes = [
        mode for mode in options.modes if not options.replay or (options.replay / mode).exists()
    ]
    if not modes:
        sys.exit(f"no log of the selected modes in {options.replay}")
    share = sys.maxsize if options.replay else -(-options.requests // len(modes))
    print(f"logs: {directory}", file=sys.stderr)

    def run_mode(mode: Mode) -> Summary:
        steps = read_log(options.replay / mode) if options.replay else None
        return run(mode, share, settings, partial(report, mode), steps)

    with ThreadPoolExecutor(options.jobs) as threads:
        summaries = dict(zip(modes, threads.map(run_mode, modes), strict=True))
    requests = sum(summary.requests for summary in summaries.values())
    violations = sum(summary.violations.total() for summary in summaries.values())
    if options.json:
        totals = {"seed": options.seed, "requests": requests, "violations": violations}
        by_mode = {mode: vars(summary) for mode, summary in summaries.items()}
        print(json.dumps({**totals, "modes": by_mode}, indent=2, sort_keys=True))
    else:
        for mode, summary in summaries.items():
            print_summary(mode, summary)
        print(f"{requests} requests, {violations} violations")
    return 1 if violations else 0


def report(mode: Mode, text: str) -> None:
    sys.stderr.write(f"{mode}: {text}\n")


def print_summary(mode: Mode, summary: Summary) -> None:
    print(
        f"{mode}: {summary.requests} requests ({summary.required} had to succeed, {summary.races} "
        f"raced with a migration) and {summary.actions.total()} actions in {summary.seconds} s"
    )
    for kind, first in summary.first_found.items():
        print(f"  {kind}: {summary.violations[kind]} times, first at request {first}")


if __name__ == "__main__":
    sys.exit(main())
