"""Measure the time from killing a daemon until the surviving clients receive the new view.

Corosync runs over knet and Unisono over UST, both with `token: 1000`. The clock starts when the
signal is sent and stops when both surviving clients have the view.
"""

import statistics
import time
from collections.abc import Callable
from typing import Any

from tests.interop.lab import QUICK, Lab
from tests.interop.secure_lab import encrypted_corosync, secure

VICTIM = 3
UP_SECONDS = 2.0
"""Minimum time for which the complete ring runs before the victim is killed."""


def failover(trials: int) -> dict[str, dict[str, Any]]:
    """Return the median, worst and individual failover times of each engine, in milliseconds."""
    factories: dict[str, Callable[..., Lab]] = {"corosync": encrypted_corosync, "unisono": secure}
    results = {}
    for name, factory in factories.items():
        with factory(totem=QUICK) as lab:
            lab.form()
            times = [round(_trial(lab) * 1000, 1) for _ in range(trials)]
        results[name] = {"median_ms": statistics.median(times), "worst_ms": max(times), "ms": times}
        print(f"{name:10} killed to new view: {times}", flush=True)
    return results


def _trial(lab: Lab) -> float:
    survivors = [n for n in lab.nodes if n != VICTIM]
    # Add jitter so that the kill is not in phase with the heartbeats.
    time.sleep(UP_SECONDS + 0.037 * (time.monotonic_ns() % 10))
    start = time.monotonic()
    lab.kill(VICTIM)
    lab.wait_views(survivors)
    seconds = time.monotonic() - start
    lab.start(VICTIM)
    lab.wait_views()
    return seconds
