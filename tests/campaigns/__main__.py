"""Run randomised tests with fresh seeds for a fixed time."""

import argparse
import json
import secrets
import sys
import time
from collections.abc import Sequence
from contextlib import closing
from typing import Any, Final

from tests.campaigns.runner import Campaign, Failure, Tally, run_all
from tests.campaigns.table import CAMPAIGNS

PROGRESS_SECONDS: Final = 30


def _parse(arguments: Sequence[str] | None, campaigns: Sequence[Campaign]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.campaigns", description=__doc__)
    add = parser.add_argument
    add("names", nargs="*", metavar="AREA|CAMPAIGN", help="default: all")
    add("--jobs", type=int, default=2, help="processes to use (default: 2)")
    add("--minutes", type=float, help="wall time; 0 runs one seed each (default: budgets / jobs)")
    add("--seed", type=int, default=secrets.randbelow(10**9), help="first seed (default: random)")
    add("--list", action="store_true", help="list the campaigns and their budgets")
    add("--json", action="store_true", help="print the result as JSON")
    options = parser.parse_args(arguments)
    names = set(options.names)
    if unknown := names - {name for each in campaigns for name in (each.name, each.area)}:
        parser.error(f"no such area or campaign: {', '.join(sorted(unknown))} (see --list)")
    if options.jobs < 1:
        parser.error(f"--jobs must be at least 1, got {options.jobs}")
    options.chosen = [each for each in campaigns if not names or names & {each.name, each.area}]
    if options.minutes is None:
        options.minutes = sum(each.minutes for each in options.chosen) / options.jobs
    if not options.minutes >= 0:
        parser.error(f"--minutes must be at least 0, got {options.minutes}")
    return options


def _log(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def _repeat(tally: Tally, failure: Failure, first_seed: int) -> str:
    seed = first_seed if failure.seed is None else f"{failure.seed} --minutes 0"
    return f"{sys.executable} -m tests.campaigns {tally.campaign.name} --seed {seed}"


def _run(tallies: Sequence[Tally], options: argparse.Namespace) -> None:
    _log(f"seeds from {options.seed}, for {options.minutes:g} minutes with {options.jobs} jobs")
    start = shown = time.monotonic()
    with closing(run_all(tallies, options.seed, options.jobs, 60 * options.minutes)) as outcomes:
        for tally, failure in outcomes:
            if failure:
                _log(f"FAILED {tally.campaign.name}: {failure.text.rstrip()}")
                _log(f"repeat: {_repeat(tally, failure, options.seed)}")
            if time.monotonic() > shown + PROGRESS_SECONDS:
                shown = time.monotonic()
                passed = sum(each.passed for each in tallies)
                failed = sum(len(each.failures) for each in tallies)
                minutes = f"{(shown - start) / 60:.1f} of {options.minutes:g} minutes"
                _log(f"{minutes}: {passed} runs passed, {failed} failed")


def _summarise(tally: Tally, first_seed: int) -> dict[str, Any]:
    return {
        "name": tally.campaign.name,
        "area": tally.campaign.area,
        "passed": tally.passed,
        "seeds": [first_seed, first_seed + tally.started - 1],
        "seconds": round(tally.seconds, 1),
        "events": tally.events,
        "missing": tally.missing,
        "failures": [
            each._asdict() | {"repeat": _repeat(tally, each, first_seed)} for each in tally.failures
        ],
    }


def _show(rows: Sequence[dict[str, Any]]) -> None:
    for row in rows:
        line = "{name:22}{passed:7} passed {seconds:7.1f} s  seeds {seeds[0]} to {seeds[1]}"
        missing = f"  not reached: {', '.join(row['missing'])}" if row["missing"] else ""
        print(line.format(**row) + missing)
    for row in rows:
        for failure in row["failures"]:
            print(f"FAILED: {failure['repeat']}")


def main(arguments: Sequence[str] | None = None, campaigns: Sequence[Campaign] = CAMPAIGNS) -> int:
    options = _parse(arguments, campaigns)
    if options.list:
        rows = [{"name": c.name, "area": c.area, "minutes": c.minutes} for c in options.chosen]
        lines = ("{area:9}{name:22}{minutes:5.2f} CPU-minutes".format(**row) for row in rows)
        print(json.dumps(rows) if options.json else "\n".join(lines))
        return 0
    tallies = [Tally(each) for each in options.chosen]
    try:
        _run(tallies, options)
        status = int(any(each.failures or not each.passed for each in tallies))
    except KeyboardInterrupt:
        status = 130
    rows = [_summarise(each, options.seed) for each in tallies]
    if options.json:
        print(json.dumps({"ok": not status, "seed": options.seed, "campaigns": rows}))
    else:
        _show(rows)
    return status


if __name__ == "__main__":
    sys.exit(main())
