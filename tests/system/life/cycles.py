"""Start, probe and stop a daemon repeatedly, and check that no resources leak.

To run it by hand, as root: `python -m tests.system.life.cycles COUNT`. Five cycles take up to a
second.
"""

import json
import sys
import time
from collections import Counter
from typing import Any

from tests.system.life import listing
from tests.system.life.daemons import DaemonSetup, forked
from tests.system.life.sandbox import NOBODY, reap, run_in_sandbox

WARM_UP = 3
CYCLE_SECONDS_MAX = 5.0
EXIT_SECONDS_MAX = 30.0
"""Time allowed for the last processes to exit before they count as leaked."""


def cycle(setup: DaemonSetup) -> list[int]:
    """Start a background daemon, run every probe, stop it and return all exit statuses."""
    daemon = setup.start()
    instance_options = ["--instance", str(setup.instance)]
    statuses = [
        setup.probe("-v", uid=NOBODY).status,
        setup.probe("-t").status,
        forked(["status", *instance_options, "--seconds", "0"], tool=True).status,
        setup.probe().status,
        daemon.stop(),
    ]
    reap()
    return statuses


def run_cycles(count: int) -> dict[str, Any]:
    """Run `count` cycles and report their exit statuses and any leaked resources."""
    setup = DaemonSetup("/run/one")
    for _ in range(WARM_UP):
        cycle(setup)
    setup.log.unlink()
    before = listing.snapshot()
    started = time.monotonic()
    statuses = Counter(str(cycle(setup)) for _ in range(count))
    seconds = time.monotonic() - started
    setup.log.unlink()
    after = listing.snapshot()
    deadline = time.monotonic() + EXIT_SECONDS_MAX
    while after != before and time.monotonic() < deadline:
        time.sleep(0.1)
        reap()
        after = listing.snapshot()
    differences = {
        name: [before[name], after[name]] for name in before if before[name] != after[name]
    }
    sequence = int.from_bytes((setup.instance / "ringid_1").read_bytes(), sys.byteorder)
    return {
        "statuses": dict(statuses),
        "differences": differences,
        "ring sequence": sequence,
        "seconds": round(seconds, 1),
    }


def run(count: int) -> dict[str, Any]:
    """Run `count` cycles in a sandbox."""
    return run_in_sandbox(run_cycles, count, seconds=30 + count * CYCLE_SECONDS_MAX)


if __name__ == "__main__":
    print(json.dumps(run(int(sys.argv[1])), indent=1))
