"""Randomised test of fencing with real libvirtd and QEMU on two or three hosts. Needs root.

Exits with status 1 if an answer contradicts the QEMU processes, or a refusal the liveness rule.
"""

import argparse
import json
import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from tests.interop.fencing.chaos.layouts import LAYOUTS
from tests.interop.fencing.chaos.runner import Settings, Summary, read_log, run
from tests.rigs.namespaces.ring import BIN


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser("python -m tests.interop.fencing.chaos", description=__doc__)
    add = parser.add_argument
    add("--requests", type=int, default=2000, help="total for all layouts (default: %(default)s)")
    add("--seed", type=int, default=1, help="seed of the random choices (default: %(default)s)")
    add("--layouts", nargs="+", choices=LAYOUTS, default=list(LAYOUTS), help="default: all")
    add("--jobs", type=int, default=len(LAYOUTS), help="layouts to run at a time (default: all)")
    add("--programs", type=Path, default=BIN, metavar="DIR",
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
    layouts = [
        layout
        for layout in options.layouts
        if not options.replay or (options.replay / layout).exists()
    ]
    if not layouts:
        sys.exit(f"no log of the selected layouts in {options.replay}")
    share = sys.maxsize if options.replay else -(-options.requests // len(layouts))
    print(f"logs: {directory}", file=sys.stderr)

    def run_layout(layout: str) -> Summary:
        steps = read_log(options.replay / layout) if options.replay else None
        return run(LAYOUTS[layout], share, settings, partial(report, layout), steps)

    with ThreadPoolExecutor(options.jobs) as threads:
        summaries = dict(zip(layouts, threads.map(run_layout, layouts), strict=True))
    requests = sum(summary.requests for summary in summaries.values())
    violations = sum(summary.violations.total() for summary in summaries.values())
    if options.json:
        totals = {"seed": options.seed, "requests": requests, "violations": violations}
        by_layout = {layout: vars(summary) for layout, summary in summaries.items()}
        print(json.dumps({**totals, "layouts": by_layout}, indent=2, sort_keys=True))
    else:
        for layout, summary in summaries.items():
            print_summary(layout, summary)
        required = sum(summary.required_during_faults for summary in summaries.values())
        print(f"{requests} requests ({required} required during faults), {violations} violations")
    return 1 if violations else 0


def report(layout: str, text: str) -> None:
    sys.stderr.write(f"{layout}: {text}\n")


def print_summary(layout: str, summary: Summary) -> None:
    print(
        f"{layout}: {summary.requests} requests ({summary.required} had to succeed, "
        f"{summary.races} raced with a migration) and {summary.actions.total()} actions in "
        f"{summary.seconds} s\n"
        f"  during faults: {summary.during_faults} requests ({summary.required_during_faults} had "
        f"to succeed, {summary.repeated} repeated, {summary.unreported} for unreported starts)"
    )
    for case, times in summary.cases.items():
        print(f"  {times:5} {case}")
    for kind, first in summary.first_found.items():
        print(f"  {kind}: {summary.violations[kind]} times, first at request {first}")


if __name__ == "__main__":
    sys.exit(main())
