"""The command line for `--profile replication`. It prints only failures and a summary."""

import argparse
import json
import os
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from multiprocessing import get_context
from typing import Final, NamedTuple

from tests.simulation import COMMAND
from tests.simulation.replication.generator import generate_plan
from tests.simulation.replication.plan import MEMBERS_MAX
from tests.simulation.replication.run import find_violation, run_plan, shrink
from unisono.testing.simulator.checkers.checker import Violation

PROFILE: Final = "replication"
SUMMARY: Final = "replicated state under crashes, disk faults and operator actions"


class _Outcome(NamedTuple):
    seed: int
    counters: Counter[str]
    check: str = ""
    """The name of the check that failed, if any."""
    message: str = ""


def check_options(options: argparse.Namespace) -> str:
    """Return why the options do not suit this profile, or an empty string."""
    if options.nodes > MEMBERS_MAX:
        return f"--profile {PROFILE} supports at most {MEMBERS_MAX} nodes, got {options.nodes}"
    if options.stack or options.html:
        return f"--profile {PROFILE} does not support --stack or --html"
    if options.json and (options.trace or options.shrink):
        return "--json cannot be combined with --trace or --shrink"
    return ""


def run(options: argparse.Namespace, initialize_worker: Callable[[], None]) -> int:
    """Run the seeds and return the exit status."""
    if options.shrink is not None:
        return _shrink(options)
    seeds = range(options.seed, options.seed + options.seeds)
    jobs = min(options.jobs or os.cpu_count() or 1, len(seeds))
    run_one = partial(_run_seed, options.nodes, print if options.trace else None)
    if jobs == 1 or options.trace:
        return _report(map(run_one, seeds), options)
    with get_context("spawn").Pool(jobs, initialize_worker) as pool:
        return _report(pool.imap(run_one, seeds, chunksize=8), options)


def _run_seed(members: int, trace: Callable[[str], object] | None, seed: int) -> _Outcome:
    plan = generate_plan(seed, members)
    if trace is not None:
        trace(f"seed {seed}: {plan}")
    try:
        return _Outcome(seed, run_plan(plan, trace))
    except Violation as violation:
        return _Outcome(seed, Counter(), violation.name, str(violation))


def _report(outcomes: Iterable[_Outcome], options: argparse.Namespace) -> int:
    begin, counters, failures = time.perf_counter(), Counter[str](), []
    for outcome in _show_progress(outcomes, options):
        counters += outcome.counters
        if outcome.check:
            failures.append({"seed": outcome.seed, "check": outcome.check, "text": outcome.message})
        if options.verbose and not options.json:
            print(f"seed {outcome.seed}: {_format(outcome.counters)}")
        if outcome.check and not options.json:
            command = f"{COMMAND} --profile {PROFILE} --seed {outcome.seed}"
            command += f" --nodes {options.nodes}" if options.nodes else ""
            print(f"seed {outcome.seed} FAILED {outcome.message}\n  {command} --trace", flush=True)
    seconds = round(time.perf_counter() - begin, 1)
    if options.json:
        summary = {"first_seed": options.seed, "seeds": options.seeds, "seconds": seconds}
        print(json.dumps(summary | {"failures": failures, "counters": counters}, indent=2))
    else:
        print(f"{_format(counters)}\n{options.seeds} seeds, {len(failures)} failed, {seconds:g} s")
    return 1 if failures else 0


def _show_progress(outcomes: Iterable[_Outcome], options: argparse.Namespace) -> Iterator[_Outcome]:
    if options.trace or options.seeds == 1 or not sys.stderr.isatty():
        yield from outcomes
        return
    from rich.console import Console
    from rich.progress import Progress

    console = Console(stderr=True)
    with Progress(console=console, transient=True, redirect_stdout=sys.stdout.isatty()) as bar:
        yield from bar.track(outcomes, options.seeds, description="Simulating")


def _format(counters: Counter[str]) -> str:
    return ", ".join(f"{name.replace('_', ' ')} {n:,}" for name, n in sorted(counters.items()))


def _shrink(options: argparse.Namespace) -> int:
    """Write the trace of the shortest failing plan that can be found in time."""
    plan = generate_plan(options.seed, options.nodes)
    violation = find_violation(plan)
    if violation is None:
        print(f"seed {options.seed} passes: there is nothing to shrink")
        return 0
    deadline = time.monotonic() + options.seconds
    shrunk = shrink(plan, violation.name, lambda: time.monotonic() > deadline)
    lines = [f"seed {options.seed}: {shrunk}", str(shrunk.tuning)]
    try:
        run_plan(shrunk, lines.append)
    except Violation as final:
        lines.append(str(final))
    options.shrink.write_text("\n".join(lines) + "\n", encoding="utf-8")
    print(f"wrote {options.shrink}: {len(shrunk.steps)} of {len(plan.steps)} steps are left")
    return 1
