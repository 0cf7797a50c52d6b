"""The command behind `make sim`, which runs seeds and prints one line for each.

On failure it prints the command that reproduces the run and exits with status 1. It can also render
a run as a web page (`--html`) or minimise a failing one (`--shrink`). The wall clock is used only
to measure speed and to limit shrinking.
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

from tests.simulation import COMMAND
from tests.simulation.fault_profiles import PROFILE_NODES_MAX, load_fault_profiles
from tests.simulation.plan import STACKS, draw_plan
from tests.simulation.plan_text import write_scenario
from tests.simulation.replication import command as replication
from tests.simulation.report import Tally, counters, describe, explain
from tests.simulation.run import Outcome, Request, run_plan, run_seed
from tests.simulation.shrink import DEFAULT_SECONDS, shrink
from unisono._os.command import between, run_command
from unisono.testing.simulator.html_report import Recorder, render
from unisono.testing.simulator.trace import Record, format_record

SEEDS_MAX: Final = 1_000_000
SECONDS_MAX: Final = 86_400
JOBS_MAX: Final = 256
FAILOVER_MS_MAX: Final = 10_000


def build_parser() -> argparse.ArgumentParser:
    """Return the argument parser."""
    profile_lines = "\n".join(f"  {kind.name:<16}{kind.summary}" for kind in load_fault_profiles())
    profile_lines += f"\n  {replication.PROFILE:<16}{replication.SUMMARY}"
    parser = argparse.ArgumentParser(
        prog=COMMAND,
        description="Run the cluster protocol on simulated nodes, with virtual time and injected\n"
        "faults, and check its guarantees. Runs are deterministic: the same seed\n"
        "always produces the same run.",
        epilog=f"fault profiles, for --profile:\n{profile_lines}",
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
        type=between(0, PROFILE_NODES_MAX, int),
        default=0,
        metavar="COUNT",
        help="number of nodes (default 0: derived from the seed)",
    )
    parser.add_argument(
        "--stack",
        choices=STACKS,
        default="",
        help="protocol layers to run with the ring (default: derived from the seed)",
    )
    parser.add_argument(
        "--profile",
        choices=[*(kind.name for kind in load_fault_profiles()), replication.PROFILE],
        default="",
        metavar="NAME",
        help="fault profile, listed below (default: derived from the seed)",
    )
    parser.add_argument(
        "--failover",
        type=between(0, FAILOVER_MS_MAX, int),
        metavar="MS",
        help="failover timeout on ust and knet, at most the run's token timeout; 0 selects "
        "Corosync's timers (default: 0, or derived from the seed for --profile gray)",
    )
    parser.add_argument(
        "--jobs",
        type=between(0, JOBS_MAX, int),
        default=0,
        metavar="COUNT",
        help="number of parallel processes (default 0: one per CPU)",
    )
    parser.add_argument("--verbose", action="store_true", help="print event counters for each seed")
    parser.add_argument("--trace", action="store_true", help="print every trace event")
    parser.add_argument(
        "--json", action="store_true", help="print a summary as JSON (--profile replication only)"
    )
    parser.add_argument(
        "--html",
        type=Path,
        metavar="FILE",
        help="write a timeline of the run to FILE as a web page",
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
        default=DEFAULT_SECONDS,
        help=f"time limit for --shrink, in seconds (default {DEFAULT_SECONDS:g})",
    )
    parser.add_argument(
        "--commit",
        default=os.environ.get("UNISONO_COMMIT", ""),
        metavar="ID",
        help="commit ID to include in failure reports (default: UNISONO_COMMIT)",
    )
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command and return its exit status."""
    return run_command(COMMAND, lambda: _run(_parse(arguments)))


def _parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = build_parser()
    options = parser.parse_args(arguments)
    if options.profile == replication.PROFILE:
        if problem := replication.check_options(options):
            parser.error(problem)
    elif options.json:
        parser.error(f"--json requires --profile {replication.PROFILE}")
    return options


def _run(options: argparse.Namespace) -> int:
    if options.profile == replication.PROFILE:
        return replication.run(options, _ignore_sigint)
    if options.html is not None or options.shrink is not None:
        return _inspect_seed(options)
    requests = [
        _request(seed, options) for seed in range(options.seed, options.seed + options.seeds)
    ]
    jobs = min(options.jobs or os.cpu_count() or 1, len(requests))
    begin = time.perf_counter()
    if jobs > 1 and not options.trace:
        with get_context("spawn").Pool(jobs, _ignore_sigint) as pool:
            tally = _report(pool.imap(run_seed, requests, chunksize=4), options)
    else:
        watcher = _print_record if options.trace else None
        jobs = 1
        tally = _report((run_seed(request, watcher) for request in requests), options)
    if len(requests) > 1:
        print(tally.speed(time.perf_counter() - begin, jobs))
        print(f"{tally.seeds} seeds, {tally.failed} failed")
    return 1 if tally.failed else 0


def _request(seed: int, options: argparse.Namespace) -> Request:
    return Request(seed, options.nodes, options.stack, options.profile, options.failover)


def _ignore_sigint() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)


def _inspect_seed(options: argparse.Namespace) -> int:
    """Run a single seed, then render it as a page or shrink it as requested."""
    plan = draw_plan(_request(options.seed, options))
    recorder = Recorder()
    outcome = run_plan(plan, recorder)
    print(describe(outcome))
    if not outcome.ok:
        print(explain(outcome, _reproduce_command(outcome, options)))
    if options.html is not None:
        options.html.write_text(render(recorder, outcome), encoding="utf-8")
        print(f"wrote {options.html}: open it in a browser")
    if options.shrink is not None and not outcome.ok:
        shrunk = shrink(plan, outcome.name, seconds=options.seconds, progress=print)
        scenario = write_scenario(shrunk, run_plan(shrunk), origin=f"--seed {options.seed}")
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
            print(explain(outcome, _reproduce_command(outcome, options)))
        sys.stdout.flush()
    return tally


def _reproduce_command(outcome: Outcome, options: argparse.Namespace) -> str:
    command = f"{COMMAND} --seed {outcome.seed}"
    command += f" --nodes {options.nodes}" if options.nodes else ""
    command += f" --stack {options.stack}" if options.stack else ""
    command += f" --profile {options.profile}" if options.profile else ""
    command += f" --failover {options.failover}" if options.failover is not None else ""
    commit = f"   (commit {options.commit})" if options.commit else ""
    return f"{command} --trace{commit}"
