"""Measure the store when it is large, crowded or slowed down. Exit with 1 if a target is missed."""

import argparse
import json
import sys
from collections.abc import Callable, Iterable
from typing import Final

from bench.growth import busy, capacity, objects, slow_backup
from bench.growth.rows import HEADING, Row

TRIALS: Final[dict[str, Callable[[], Iterable[Row]]]] = {
    "objects": objects.measure_objects,
    "sessions": capacity.measure_sessions,
    "steps": capacity.measure_steps,
    "consumers": capacity.measure_consumers,
    "slow-backup": slow_backup.measure_slow_backup,
    "connections": objects.measure_connections,
    "hogs": busy.measure_hogs,
    "cpu-limit": busy.measure_cpu_limit,
    "reconnection": busy.measure_reconnection,
}


def main() -> int:
    """Print the table, and return the exit status."""
    parser = argparse.ArgumentParser("python -m bench.growth", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=TRIALS, help="run only these trials")
    parser.add_argument("--json", action="store_true", help="print a line of JSON for each row")
    options, has_missed = parser.parse_args(), False
    if not options.json:
        print(HEADING)
    for name in options.only or TRIALS:
        print(f"running {name}", file=sys.stderr)
        for row in TRIALS[name]():
            has_missed |= row.is_missed
            print(json.dumps(row._asdict()) if options.json else row.format(), flush=True)
    return int(has_missed)


if __name__ == "__main__":
    sys.exit(main())
