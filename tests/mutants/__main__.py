"""Search for a seed that catches each mutant, and record the results in results.json.

Usage: python -m tests.mutants [--jobs J] [--seeds N] [--dry] [MUTANT ...]
"""

import argparse
import sys
from collections.abc import Sequence
from multiprocessing import get_context

from tests.mutants.catalogue import MUTANTS
from tests.mutants.results import Result, load, save
from tests.mutants.search import SEEDS_MAX, Report, report


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.mutants", description=__doc__)
    parser.add_argument("mutants", nargs="*", metavar="MUTANT", help="default: all")
    parser.add_argument("--jobs", type=int, default=1, help="processes to use (default 1)")
    parser.add_argument("--seeds", type=int, default=SEEDS_MAX, help="seeds to try per mutant")
    parser.add_argument("--dry", action="store_true", help="do not update results.json")
    options = parser.parse_args(arguments)
    if unknown := set(options.mutants) - MUTANTS.keys():
        parser.error(f"no such mutant: {', '.join(sorted(unknown))}")
    tasks = [(name, options.seeds) for name in options.mutants or MUTANTS]
    with get_context("spawn").Pool(options.jobs) as pool:
        reports = [_show(entry) for entry in pool.imap_unordered(report, tasks)]
    survivors = sorted(entry.mutant for entry in reports if entry.catch is None)
    if not options.dry:
        _write(reports)
    print(f"{len(reports)} mutants, {len(survivors)} survived", *survivors)
    return 1 if survivors else 0


def _show(result: Report) -> Report:
    catch = result.catch
    status = (
        f"caught by {catch.checker} at seed {catch.seed}" if catch else result.problem or "SURVIVED"
    )
    print(f"{result.mutant}: {status}, {result.seconds:.1f} s", flush=True)
    return result


def _write(reports: Sequence[Report]) -> None:
    known = {result.mutant: result for result in load()}
    for entry in reports:
        known.pop(entry.mutant, None)
        if entry.catch is not None:
            known[entry.mutant] = Result.of(entry.mutant, entry.catch)
    results = [known[name] for name in MUTANTS if name in known]
    save(results)


if __name__ == "__main__":
    sys.exit(main())
