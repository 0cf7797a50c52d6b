"""Search for a seed that catches each mutant, and record the results in results.json.

Usage: python -m tests.mutants [--jobs J] [--seeds N] [--dry] [MUTANT ...]
"""

import argparse
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import Final

from tests.campaigns.workers import Workers
from tests.mutants.catalogue import MUTANTS
from tests.mutants.results import Result, load, save
from tests.mutants.search import SEEDS_MAX, Catch, find_catch

SEED_SECONDS_MAX: Final = 10
"""The average time per seed above which a search counts as hung."""


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.mutants", description=__doc__)
    parser.add_argument("mutants", nargs="*", metavar="MUTANT", help="default: all")
    parser.add_argument("--jobs", type=int, default=1, help="processes to use (default 1)")
    parser.add_argument("--seeds", type=int, default=SEEDS_MAX, help="seeds to try per mutant")
    parser.add_argument("--dry", action="store_true", help="do not update results.json")
    options = parser.parse_args(arguments)
    if unknown := set(options.mutants) - MUTANTS.keys():
        parser.error(f"no such mutant: {', '.join(sorted(unknown))}")
    catches = dict(_search(options.mutants or [*MUTANTS], options.seeds, options.jobs))
    survivors = sorted(name for name, catch in catches.items() if catch is None)
    if not options.dry:
        _write(catches)
    print(f"{len(catches)} mutants, {len(survivors)} survived", *survivors)
    return 1 if survivors else 0


def _search(names: Sequence[str], seeds: int, jobs: int) -> Iterator[tuple[str, Catch | None]]:
    waiting = [*names]
    workers = Workers(lambda name: find_catch(MUTANTS[name], range(1, seeds + 1)), jobs)
    with closing(workers):
        while waiting or workers.running:
            while waiting and workers.has_room:
                workers.start(waiting.pop(0), SEED_SECONDS_MAX * max(seeds, SEEDS_MAX))
            name, catch, error, seconds = workers.wait()
            status = f"caught by {catch.checker} at seed {catch.seed}" if catch else "SURVIVED"
            print(f"{name}: {error or status}, {seconds:.1f} s", flush=True)
            yield name, catch


def _write(catches: dict[str, Catch | None]) -> None:
    known = {result.mutant: result for result in load() if result.mutant not in catches}
    known |= {name: Result.of(name, catch) for name, catch in catches.items() if catch}
    save(known[name] for name in MUTANTS if name in known)


if __name__ == "__main__":
    sys.exit(main())
