"""Count false exclusions at full load, with 1% packet loss and four busy loops."""

import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from bench.cluster import LIFETIME_SECONDS, UNISONO_UST, Cluster, Daemons, randomly
from bench.jobs import sleep_until
from bench.ring import Metrics
from bench.stores import Members

SYSTEMS: Final = ("daemons", "members")
NODE_COUNT: Final = 3
LOSS_PERCENT: Final = 1
BUSY_LOOPS: Final = 4
BUSY_LOOP: Final = "import signal, sys\nsignal.alarm(int(sys.argv[1]))\nwhile True: pass"
PROGRESS_SECONDS: Final = 60.0


def _start(system: str, stack: ExitStack, output: Path, lifetime: int) -> Cluster:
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


def _metrics(cluster: Cluster, start: float) -> Metrics:
    end = time.monotonic()
    cluster.refresh()
    observers = cluster.observers.values()
    return {
        "exclusions": max(seen.exclusions(start) for seen in observers),
        "ring_changes": max(seen.ring_changes(start) for seen in observers),
        "longest_pause_s": round(max(seen.longest_pause for seen in observers), 3),
        "longest_gap_s": round(max(max(seen.gaps(start, end)) for seen in observers), 3),
        "commits_per_s": round(min(seen.rate(start, end) for seen in observers)),
        "exited": cluster.exited(),
    }


def soak(systems: Sequence[str], minutes: float, output: Path) -> dict[str, Metrics]:
    """Run the systems at the same time, at normal priority, and return the metrics of each."""
    lifetime = round(minutes * 60 + LIFETIME_SECONDS)
    with ExitStack() as stack:
        clusters = {system: _start(system, stack, output, lifetime) for system in systems}
        for cluster in clusters.values():
            cluster.drop(randomly(LOSS_PERCENT))
        for number in range(BUSY_LOOPS):
            clusters[systems[0]].spawn(
                1, f"busy{number}", sys.executable, "-c", BUSY_LOOP, lifetime
            )
        start = time.monotonic()
        end = start + minutes * 60
        while True:
            sleep_until(min(end, time.monotonic() + PROGRESS_SECONDS))
            is_finished = time.monotonic() >= end
            results = {system: _metrics(cluster, start) for system, cluster in clusters.items()}
            print(f"[{(time.monotonic() - start) / 60:.0f}/{minutes:g} min] {results}", flush=True)
            if is_finished:
                return results
