"""Play generated schedules of everyday faults to Corosync and to unisonod. Needs root.

Exits with status 1 if the totals miss a target, and with 2 if a schedule could not be played.
"""

import argparse
import json
import os
import secrets
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path
from typing import Any, Final

from tests.interop.engine.everyday_faults.cluster import SetupError, build_probe
from tests.interop.engine.everyday_faults.runner import Result, run
from tests.interop.engine.everyday_faults.schedule import SEEDS, generate
from tests.interop.engine.everyday_faults.scoring import (
    TARGETS,
    Figures,
    is_notable,
    missed_targets,
    total,
)
from tests.rigs.namespaces.network import NetworkError
from tests.rigs.namespaces.ring import BIN

COMMAND: Final = "python -m tests.interop.engine.everyday_faults"
UNISONOD: Final = BIN / "unisonod"


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(COMMAND, description=__doc__)
    add = parser.add_argument
    add("--schedules", type=positive, default=60, metavar="N", help="default: %(default)s")
    add("--seed", type=int, help="the first of consecutive seeds (default: a fresh one)")
    add("--replay", type=int, nargs="+", metavar="SEED", help="play these, and show all timelines")
    add("--jobs", type=positive, default=8, help="schedules at a time (default: %(default)s)")
    add("--daemon", type=Path, default=UNISONOD, metavar="FILE", help="default: %(default)s")
    add("--directory", type=Path, metavar="DIR", help="new directory for the logs and timelines")
    add("--list", action="store_true", help="print the schedules instead of playing them")
    add("--json", action="store_true", help="print the results as JSON")
    options = parser.parse_args(arguments)
    if not options.list:
        if os.geteuid() != 0:
            parser.error("network namespaces need root")
        for program in (options.daemon, "corosync", "corosync-qdevice", "corosync-qnetd"):
            if not shutil.which(program):
                parser.error(f"{program} is not an executable program")
        if options.directory and options.directory.exists():
            parser.error(f"{options.directory} exists already")
    return options


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError(f"must be at least 1, got {text}")
    return int(text)


def main(arguments: Sequence[str] | None = None) -> int:
    options = parse(arguments)
    first = secrets.choice(SEEDS) if options.seed is None else options.seed
    seeds = sorted(set(options.replay or range(first, first + options.schedules)))
    if options.list:
        for schedule in map(generate, seeds):
            print(schedule, *(f"  {f.start:6.2f}  {f}" for f in schedule.faults), sep="\n")
        return 0
    started = time.monotonic()
    results, errors = play(seeds, options)
    summary = summarize(results, errors)
    summary |= {"jobs": options.jobs, "seconds": round(time.monotonic() - started)}
    if options.json:
        print(json.dumps(summary, indent=1))
    print(format_summary(summary), file=sys.stderr if options.json else sys.stdout)
    return 2 if errors else 1 if summary["missed_targets"] else 0


def play(seeds: Sequence[int], options: argparse.Namespace) -> tuple[list[Result], dict[int, str]]:
    """Play the seeds and report progress. Return the results, and the errors by seed."""
    directory = (options.directory or Path(tempfile.mkdtemp(prefix="everyday-faults-"))).absolute()
    daemon = options.daemon.absolute()
    option = "" if daemon == UNISONOD else f" --daemon {shlex.quote(str(daemon))}"
    build_probe()
    report(f"{len(seeds)} schedules from seed {seeds[0]}; logs: {directory}")
    results, errors = [], {}
    threads = ThreadPoolExecutor(options.jobs)
    try:
        futures = {
            threads.submit(run, schedule, daemon, directory / str(schedule.seed)): schedule
            for schedule in map(generate, seeds)
        }
        for done, future in enumerate(as_completed(futures), 1):
            schedule = futures[future]
            replay = f"  replay: {COMMAND} --replay {schedule.seed}{option}"
            report(f"[{done}/{len(seeds)}] {schedule}")
            try:
                result = future.result()
            except (SetupError, NetworkError, OSError, subprocess.SubprocessError) as error:
                errors[schedule.seed] = str(error)
                report(f"  ERROR: {error}\n{replay}")
                continue
            results.append(result)
            report(f"  Unisono / Corosync: {compare(result.unisono, result.corosync)}")
            if options.replay or is_notable(result.unisono, result.corosync):
                report(f"\n{result.timeline}\n{replay}\n")
    finally:
        threads.shutdown(cancel_futures=True)
    return sorted(results, key=lambda result: result.schedule.seed), errors


def report(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def compare(ours: Figures, theirs: Figures) -> str:
    labels = ("needless losses", "two sides", "without quorum", "stalled", "waits", "unrecovered")
    columns = zip(labels, ours, theirs, strict=True)
    return ", ".join(f"{label} {mine:g} / {other:g}" for label, mine, other in columns)


def summarize(results: Sequence[Result], errors: Mapping[int, str]) -> dict[str, Any]:
    """Return the results in the form that `--json` prints."""
    ours = total(result.unisono for result in results)
    theirs = total(result.corosync for result in results)
    banner = subprocess.run(["corosync", "-v"], capture_output=True, text=True).stdout
    return {
        "corosync_version": banner.split("'")[1],
        "cores": len(os.sched_getaffinity(0)),
        "unisono": ours._asdict(),
        "corosync": theirs._asdict(),
        "missed_targets": missed_targets(ours, theirs),
        "errors": errors,
        "schedules": [
            {
                "seed": result.schedule.seed,
                "layout": result.schedule.layout.name,
                "transport": result.schedule.transport,
                "episodes": ", ".join(episode.name for episode in result.schedule.episodes),
                "unisono": result.unisono._asdict(),
                "corosync": result.corosync._asdict(),
                "losses_after_stall": result.losses_after_stall,
                "load": result.load,
                "attempts": result.attempts,
            }
            for result in results
        ],
    }


def format_summary(summary: Mapping[str, Any]) -> str:
    rows = summary["schedules"]
    lines = [f"{'':56}{'Unisono':>9}{'Corosync':>10}  target"]
    for name, (title, ratio_max) in TARGETS.items():
        target = f"at most {ratio_max:g}x" if ratio_max else "0"
        missed = "  MISSED" if name in summary["missed_targets"] else ""
        figures = f"{summary['unisono'][name]:9g}{summary['corosync'][name]:10g}"
        lines.append(f"{title:56}{figures}  {target}{missed}")
    lines.append(
        f"{len(rows)} schedules in {summary['seconds']} s on {summary['cores']} cores, with a load "
        f"of up to {max((row['load'] for row in rows), default=0)}; "
        f"{sum(row['losses_after_stall'] for row in rows)} more losses with Unisono only "
        "followed a stall"
    )
    lines += [f"ERROR in seed {seed}: {error}" for seed, error in summary["errors"].items()]
    return "\n".join(lines)


if __name__ == "__main__":
    sys.exit(main())
