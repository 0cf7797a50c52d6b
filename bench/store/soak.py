"""Count false exclusions at full load, with 1% packet loss and four busy loops."""

import sys
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from bench.engine.cluster import LIFETIME_SECONDS, UNISONO_UST, Daemons, FaultyCluster, randomly
from bench.jobs import sleep_until
from bench.results import Metrics
from bench.store.clusters import Members

SYSTEMS: Final = ("daemons", "members")
NODE_COUNT: Final = 3
LOSS_PERCENT: Final = 1
BUSY_LOOPS: Final = 4
BUSY_LOOP: Final = "import signal, sys\nsignal.alarm(int(sys.argv[1]))\nwhile True: pass"
PROGRESS_SECONDS: Final = 60.0
GAP_SECONDS_MAX: Final = 5.0


def _start(system: str, stack: ExitStack, output: Path, lifetime: int) -> FaultyCluster:
    cluster = (
        Daemons(UNISONO_UST, NODE_COUNT) if system == "daemons" else Members(NODE_COUNT, output)
    )
    stack.enter_context(cluster)
    stack.callback(cluster.save_logs, output / "logs" / f"soak-{system}")
    if isinstance(cluster, Members):
        cluster.start(dict.fromkeys(cluster.nodes, "flood"), lifetime)
    else:
        cluster.start(*cluster.nodes)
        for n in cluster.nodes:
            cluster.observe(n, *cluster.probe("flood", seconds=lifetime))
    cluster.require("the complete ring", lambda seen: len(seen.members) == NODE_COUNT)
    return cluster


def _exclusions(cluster: FaultyCluster, start: float) -> int:
    """Return the number of rings that have lost a member, according to any observer."""
    cluster.refresh()
    return len({ring for seen in cluster.observers.values() for ring in seen.departures(start)})


def _require_counting(cluster: FaultyCluster) -> None:
    """Stop a node, and raise ClusterError unless that is counted as an exclusion."""
    start = time.monotonic()
    cluster.pause(NODE_COUNT)
    cluster.require("a stopped node to be excluded", lambda _: _exclusions(cluster, start))


def _metrics(cluster: FaultyCluster, start: float) -> Metrics:
    end = time.monotonic()
    cluster.refresh()
    observers = cluster.observers.values()
    return {
        "exclusions": _exclusions(cluster, start),
        "ring_changes": max(seen.ring_changes(start) for seen in observers),
        "longest_pause_s": round(max(seen.longest_pause for seen in observers), 3),
        "longest_gap_s": round(max(max(seen.gaps(start, end)) for seen in observers), 3),
        "commits_per_s": round(min(seen.rate(start, end) for seen in observers)),
        "exited": cluster.exited(),
    }


def soak(system: str, minutes: float, output: Path) -> Metrics:
    """Run one of `SYSTEMS` at its default priority, and return its metrics.

    The systems must not run at the same time. A daemon gives itself nice -15, which the scheduler
    weighs like 28 ordinary processes, so three flooded ones would starve the members.
    """
    lifetime = round(minutes * 60 + LIFETIME_SECONDS)
    with ExitStack() as stack:
        cluster = _start(system, stack, output, lifetime)
        cluster.drop(randomly(LOSS_PERCENT))
        for number in range(BUSY_LOOPS):
            cluster.spawn(1, f"busy{number}", sys.executable, "-c", BUSY_LOOP, lifetime)
        start = time.monotonic()
        end = start + minutes * 60
        while True:
            sleep_until(min(end, time.monotonic() + PROGRESS_SECONDS))
            elapsed, metrics = time.monotonic() - start, _metrics(cluster, start)
            print(f"[{elapsed / 60:.0f}/{minutes:g} min] {system}: {metrics}", flush=True)
            if elapsed >= end - start:
                break
        if is_passed(metrics):
            _require_counting(cluster)
        return metrics


def is_passed(metrics: Metrics) -> bool:
    """Return True if no node was excluded or has exited, and the load has never ceased."""
    has_stalled = metrics["longest_gap_s"] > GAP_SECONDS_MAX
    return not (metrics["exclusions"] or metrics["exited"] or has_stalled)
