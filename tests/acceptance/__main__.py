"""Verify the whole product, or some areas of it, in at most 90 minutes on two cores."""

import argparse
import os
import secrets
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

import pytest

from tests.acceptance.plugin import AREAS
from tests.acceptance.results import ROOT
from tests.campaigns.table import CAMPAIGNS

MINUTES_MAX: Final = 90
CLEANUP_MINUTES: Final = 1
GUEST_MINUTES: Final = 18
"""The time after which no more guests are booted."""
GUEST_TEST_MINUTES_MAX: Final = 15
WORKERS_PER_CORE: Final = 2
"""Tests with real daemons spend about half of their time waiting for timeouts."""
PYTEST: Final = ("pytest", "-v", "--durations=10", "-pno:randomly", "-ptests.acceptance.plugin")


class Stage(NamedTuple):
    name: str
    arguments: Sequence[str]
    """The module to run, followed by its arguments."""


def list_stages(
    areas: Sequence[str], jobs: int, minutes_left: Callable[[], float], *, is_soak: bool = False
) -> Iterator[Stage]:
    """Yield each stage when it is due, since its budget may depend on the time that is left."""
    tests = [*PYTEST, *(f"--area={area}" for area in areas)]
    marks = "(slow or mutant or hypothesis) and not control"
    if not is_soak:
        marks += " and not soak"
        tests.append(f"--rotate={secrets.randbelow(10**9)}")
    workers = f"-n{WORKERS_PER_CORE * jobs}", "--dist=loadfile"
    yield Stage("parallel tests", [*tests, *workers, "-m", f"{marks} and not alone"])

    campaigns = [each for each in CAMPAIGNS if each.area in (areas or AREAS)]
    budget = sum(each.minutes for each in campaigns) / jobs
    # On a slow machine, the guests give way first, and then up to half of the campaigns' budget.
    if not is_soak:
        reserved = max(budget, GUEST_TEST_MINUTES_MAX + budget / 2 + CLEANUP_MINUTES)
        tests.append(f"--rotate-minutes={min(GUEST_MINUTES, minutes_left() - reserved):.1f}")
    yield Stage("serial tests", [*tests, "-m", f"{marks} and alone"])

    while campaigns:
        minutes = min(budget, max(budget / 2, minutes_left() - CLEANUP_MINUTES))
        names = sorted({each.area for each in campaigns})
        yield Stage(
            "campaigns", ["tests.campaigns", *names, f"--jobs={jobs}", f"--minutes={minutes:.1f}"]
        )
        if not is_soak:
            break


def run_stage(stage: Stage, minutes: float | None) -> str:
    """Run a stage, interrupt it if it exceeds `minutes`, and return its outcome."""
    if minutes is not None and minutes <= 0:
        return "UNFINISHED"
    command = [sys.executable, "-m", *stage.arguments]
    print(f"\n{stage.name}: {shlex.join(command)}", flush=True)
    with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.DEVNULL, process_group=0) as process:
        try:
            status = process.wait(minutes and 60 * minutes)
        except subprocess.TimeoutExpired:
            return "UNFINISHED"
        finally:
            if process.poll() is None:
                _interrupt(process)
    return {0: "passed", pytest.ExitCode.NO_TESTS_COLLECTED: "nothing to run"}.get(status, "FAILED")


def _interrupt(process: subprocess.Popen[bytes]) -> None:
    """Stop a stage as Ctrl-C would, so that its fixtures remove their daemons and guests."""
    os.killpg(process.pid, signal.SIGINT)
    try:
        process.wait(60 * CLEANUP_MINUTES)
    except subprocess.TimeoutExpired:
        os.killpg(process.pid, signal.SIGKILL)


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.acceptance", description=__doc__)
    add = parser.add_argument
    add("areas", nargs="*", metavar="AREA", help=f"{', '.join(sorted(AREAS))} (default: all)")
    add("--jobs", type=int, default=2, help="cores to use (default: 2)")
    add("--soak", action="store_true", help="run every test, then campaigns until one fails")
    options = parser.parse_args(arguments)
    if unknown := set(options.areas) - AREAS.keys():
        parser.error(f"unknown area {min(unknown)}: expected one of {', '.join(sorted(AREAS))}")
    if options.jobs < 1:
        parser.error(f"--jobs must be at least 1, got {options.jobs}")
    start = time.monotonic()

    def elapsed() -> float:
        return (time.monotonic() - start) / 60

    def minutes_left() -> float:
        return MINUTES_MAX - CLEANUP_MINUTES - (0 if options.soak else elapsed())

    summary, has_failed = [], False
    try:
        for stage in list_stages(options.areas, options.jobs, minutes_left, is_soak=options.soak):
            before = elapsed()
            outcome = run_stage(stage, None if options.soak else minutes_left())
            summary.append(f"{stage.name:16}{elapsed() - before:5.1f} minutes  {outcome}")
            has_failed |= outcome in ("FAILED", "UNFINISHED")
            if has_failed and options.soak:
                break
    except KeyboardInterrupt:
        return 130
    finally:
        print("", *summary, f"{'total':16}{elapsed():5.1f} minutes", sep="\n")
        if os.geteuid():
            print("the tests that need root were skipped")
    return int(has_failed)


if __name__ == "__main__":
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    sys.exit(main())
