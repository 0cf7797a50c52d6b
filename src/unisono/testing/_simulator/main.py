"""unisono-sim: run seeds, print one line per seed; a failure prints the command that repeats it.

Interface:   `unisono-sim --seed N [--seeds COUNT] [--nodes K] [--profile NAME] [--trace]`; one seed
             as a page (`--html`) or cut down (`--shrink`).
Invariants:  exit status 1 when anything fails. The wall clock measures, and ends the shrinking.
"""

import argparse
import os
import signal
import sys
import time
from collections.abc import Iterable, Sequence
from multiprocessing import get_context
from pathlib import Path
from typing import Final

from unisono._linux.command import between, finish
from unisono.testing._simulator.fault_profiles import NODES_DRAWN_MAX, load_fault_profiles
from unisono.testing._simulator.picture import Recorder, render
from unisono.testing._simulator.plan import STACKS, draw_plan
from unisono.testing._simulator.plan_words import write_scenario
from unisono.testing._simulator.report import Tally, counters, describe, explain
from unisono.testing._simulator.run import Outcome, Request, run_plan, run_seed
from unisono.testing._simulator.shrink import SECONDS, shrink
from unisono.testing._simulator.trace import Record, format_record

SEEDS_MAX: Final = 1_000_000
SECONDS_MAX: Final = 86_400
JOBS_MAX: Final = 256
EXIT_STATUSES: Final = {0: "all checks passed", 1: "a check failed", 2: "wrong arguments"}


def build_parser() -> argparse.ArgumentParser:
    """The command line."""
    kinds = "\n".join(f"  {kind.name:<12}{kind.summary}" for kind in load_fault_profiles())
    parser = argparse.ArgumentParser(
        prog="unisono-sim",
        description="Run the cluster protocol on simulated machines, with virtual time and\n"
        "injected faults, and check every promise that it makes. A seed decides\n"
        "everything that happens: the same seed gives the same run.",
        epilog=f"fault profiles, for --profile:\n{kinds}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--seed", type=int, default=1, metavar="N", help="first seed (default 1)")
    parser.add_argument(
        "--seeds",
        type=between(1, SEEDS_MAX, int),
        default=1,
        metavar="COUNT",
        help="number of seeds (default 1)",
    )
    parser.add_argument(
        "--nodes",
        type=between(0, NODES_DRAWN_MAX, int),
        default=0,
        metavar="COUNT",
        help="number of nodes (default 0: the seed decides)",
    )
    parser.add_argument(
        "--stack",
        choices=STACKS,
        default="",
        help="layers to run with the ring (default: the seed decides)",
    )
    parser.add_argument(
        "--profile",
        choices=[kind.name for kind in load_fault_profiles()],
        default="",
        metavar="NAME",
        help="kind of faults, see below (default: the seed decides)",
    )
    parser.add_argument(
        "--jobs",
        type=between(0, JOBS_MAX, int),
        default=0,
        metavar="COUNT",
        help="parallel processes (default 0: one for each CPU)",
    )
    parser.add_argument("--verbose", action="store_true", help="print the counters of each seed")
    parser.add_argument("--trace", action="store_true", help="print each event")
    parser.add_argument(
        "--html", type=Path, metavar="FILE", help="write the run of --seed as a web page"
    )
    parser.add_argument(
        "--shrink",
        type=Path,
        metavar="FILE",
        help="reduce a failing --seed to a short scenario and write it to FILE",
    )
    parser.add_argument(
        "--seconds",
        type=between(0, SECONDS_MAX, float),
        default=SECONDS,
        help=f"time limit of --shrink (default {SECONDS:g})",
    )
    parser.add_argument(
        "--commit",
        default=os.environ.get("UNISONO_COMMIT", ""),
        metavar="ID",
        help="commit to name in a failure report (default: UNISONO_COMMIT)",
    )
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    """Entry point; returns the exit status."""
    return finish("unisono-sim", lambda: _run(build_parser().parse_args(arguments)))


def _run(options: argparse.Namespace) -> int:
    if options.html is not None or options.shrink is not None:
        return _look_into(options)
    requests = [
        Request(seed, options.nodes, options.stack, options.profile)
        for seed in range(options.seed, options.seed + options.seeds)
    ]
    jobs = min(options.jobs or os.cpu_count() or 1, len(requests))
    begin = time.perf_counter()
    if jobs > 1 and not options.trace:
        with get_context("spawn").Pool(jobs, _leave_ctrl_c_to_parent) as pool:
            tally = _report(pool.imap(run_seed, requests, chunksize=4), options)
    else:
        watcher = _print_record if options.trace else None
        jobs = 1
        tally = _report((run_seed(request, watcher) for request in requests), options)
    if len(requests) > 1:
        print(tally.speed(time.perf_counter() - begin, jobs))
        print(f"{tally.seeds} seeds, {tally.failed} failed")
    return 1 if tally.failed else 0


def _leave_ctrl_c_to_parent() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)


def _look_into(options: argparse.Namespace) -> int:
    """One seed: its picture, or what is left of it when all that does not matter is gone."""
    plan = draw_plan(Request(options.seed, options.nodes, options.stack, options.profile))
    recorder = Recorder()
    outcome = run_plan(plan, recorder)
    print(describe(outcome))
    if not outcome.ok:
        print(explain(outcome, _again(outcome, options)))
    if options.html is not None:
        options.html.write_text(render(recorder, outcome), encoding="utf-8")
        print(f"wrote {options.html}: open it in a browser")
    if options.shrink is not None and not outcome.ok:
        small = shrink(plan, outcome.name, seconds=options.seconds, progress=print)
        scenario = write_scenario(small, run_plan(small), origin=f"--seed {options.seed}")
        options.shrink.write_text(scenario, encoding="utf-8")
        print(f"wrote {options.shrink}")
    return 0 if outcome.ok else 1


def _print_record(record: Record) -> None:
    print(format_record(record))


def _report(outcomes: Iterable[Outcome], options: argparse.Namespace) -> Tally:
    tally = Tally()
    for outcome in outcomes:
        tally.add(outcome)
        print(describe(outcome))
        if options.verbose:
            print(
                f"  counts {counters(outcome.counts)}\n  log events {counters(outcome.log_events)}"
            )
        if not outcome.ok:
            print(explain(outcome, _again(outcome, options)))
        sys.stdout.flush()
    return tally


def _again(outcome: Outcome, options: argparse.Namespace) -> str:
    again = f"unisono-sim --seed {outcome.seed}"
    again += f" --nodes {options.nodes}" if options.nodes else ""
    again += f" --stack {options.stack}" if options.stack else ""
    again += f" --profile {options.profile}" if options.profile else ""
    commit = f"   (commit {options.commit})" if options.commit else ""
    return f"{again} --trace{commit}"


if __name__ == "__main__":
    sys.exit(main())
