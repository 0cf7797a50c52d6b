"""Measure large clusters on one host, side by side with Corosync on knet.

Run `python -m bench.engine.scale` as root. See bench/README.md for the rows and their targets.
"""

import argparse
import json
import re
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from bench.engine.cluster import COROSYNC, UNISONO_KNET, UNISONO_UST, ClusterError, Daemons
from bench.jobs import markdown_table, prepare_process
from bench.results import ROOT, Metrics, run_metadata
from tests.rigs.processes.usage import cpu_seconds

LOGS: Final = ROOT / "build" / "scale"
FORMATION_SECONDS_MAX: Final = 240.0
SETTLE_SECONDS: Final = 10.0
IDLE_SECONDS: Final = 20.0
PROGRESS_SECONDS: Final = 10.0
SEND_INTERVAL_MS: Final = 1_000
GAP_SECONDS_MAX: Final = 10.0


def _progress(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def _usage(cluster: Daemons) -> tuple[float, float]:
    """Return the CPU seconds that the average daemon has used, and the packets that it has sent."""
    pids = [server.pid for server in cluster.servers.values()]
    tables = [Path(f"/proc/{pid}/net/dev").read_text() for pid in pids]
    packets = [int(table.partition("eth0:")[2].split()[9]) for table in tables]
    return statistics.mean(map(cpu_seconds, pids)), statistics.mean(packets)


def _form(cluster: Daemons) -> Metrics:
    """Start all daemons together, and return what it takes until a client sees the whole ring."""
    # Otherwise the first daemons would raise their priority, and starve those that are loading.
    cluster.lab.wrapper = ("setpriv", "--bounding-set", "-sys_nice")
    cluster.observe(1, *cluster.probe("watch"))
    start = time.monotonic()
    cluster.start(*cluster.nodes)
    while not cluster.wait(lambda seen: seen.members == set(cluster.nodes), PROGRESS_SECONDS):
        elapsed, size = time.monotonic() - start, len(cluster.observers[1].members)
        if elapsed > FORMATION_SECONDS_MAX or cluster.exited():
            raise ClusterError(f"{size} members after {elapsed:.0f} s; exited: {cluster.exited()}")
        cpu, packets = _usage(cluster)
        _progress(f"  {elapsed:.0f} s: {size} members; each {cpu:.1f} CPU-s, {packets:.0f} packets")
    rings, (cpu, packets) = cluster.observers[1].rings, _usage(cluster)
    return {
        "formation_s": round(rings[-1].time - start, 1),
        "formation_cpu_s": round(cpu, 2),
        "formation_packets": round(packets),
        "ring_sizes": [len(ring.members) for ring in rings],
    }


def _watch(cluster: Daemons, seconds: float) -> Metrics:
    """Return the usage per daemon over `seconds`. Raises ClusterError if the ring changes."""
    start, before, seen = time.monotonic(), _usage(cluster), cluster.observers[1]
    while (left := start + seconds - time.monotonic()) > 0:
        _progress(f"  the ring is complete; {left:.0f} s to go")
        time.sleep(min(left, PROGRESS_SECONDS))
        cluster.refresh()
        if exited := cluster.exited():
            raise ClusterError(f"processes have exited on hosts {exited}")
        if seen.ring_changes(start) or seen.quorum_losses(start):
            raise ClusterError(f"the ring has changed: {seen.timeline(start)}")
    elapsed = time.monotonic() - start
    cpu, packets = ((new - old) / elapsed for new, old in zip(_usage(cluster), before, strict=True))
    return {"cpu_percent": round(100 * cpu, 3), "packets_per_s": round(packets, 1)}


def _idle(cluster: Daemons, _options: argparse.Namespace) -> Metrics:
    time.sleep(SETTLE_SECONDS)
    return _watch(cluster, IDLE_SECONDS)


def _hold(cluster: Daemons, options: argparse.Namespace) -> Metrics:
    """Keep the ring while one node sends safe messages, which every member must acknowledge."""
    start = time.monotonic()
    cluster.observe(2, *cluster.probe("commit", SEND_INTERVAL_MS))
    usage = _watch(cluster, options.hold)
    gap = round(max(cluster.observers[1].gaps(start, time.monotonic())), 1)
    if gap > GAP_SECONDS_MAX:
        raise ClusterError(f"no delivery for {gap} s (maximum {GAP_SECONDS_MAX} s)")
    return usage | {"longest_gap_s": gap, "held_s": options.hold}


class Row(NamedTuple):
    """A line of the report."""

    name: str
    nodes: int
    figure: str
    ratio_max: float | None
    """The target relative to Corosync, or None if the row has no control and must just succeed."""
    measure: Callable[[Daemons, argparse.Namespace], Metrics] = lambda _cluster, _options: {}


ROWS: Final = (
    Row("idle", 16, "cpu_percent", 2.0, _idle),
    Row("formation", 32, "formation_s", 1.0),
    Row("hold", 64, "held_s", None, _hold),
)


def _measure(row: Row, engine: str, options: argparse.Namespace) -> Metrics:
    _progress(f"{row.name}: starting {row.nodes} daemons of {engine}")
    result: Metrics = {}
    with Daemons(engine, row.nodes) as cluster:
        try:
            result |= _form(cluster)
            result |= row.measure(cluster, options)
        except ClusterError as error:
            result["error"] = str(error)
        finally:
            cluster.save_logs(LOGS / f"{row.name}-{engine}")
    _progress(f"  {result}")
    return result


def _compare(row: Row, options: argparse.Namespace) -> Iterator[Metrics]:
    """Measure the control and each selected transport, and yield a result for each transport."""
    control = _measure(row, COROSYNC, options) if row.ratio_max else {}
    for engine in (UNISONO_UST, UNISONO_KNET) if options.knet else (UNISONO_UST,):
        ours = _measure(row, engine, options)
        is_met, ratio = "error" not in ours | control, None
        if is_met and row.ratio_max:
            ratio = round(ours[row.figure] / control[row.figure], 2)
            is_met = ratio <= row.ratio_max
        yield {
            "row": f"{row.name}, {row.nodes} daemons: {row.figure}",
            "engine": engine,
            "unisono": ours.get(row.figure),
            "corosync": control.get(row.figure),
            "ratio": ratio,
            "target": row.ratio_max,
            "verdict": "pass" if is_met else "FAIL",
            "details": {"unisono": ours, "corosync": control},
        }


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    add = parser.add_argument
    add("--only", type=re.compile, default="", metavar="REGEX", help="idle, formation or hold")
    add("--nodes", type=int, help="number of daemons, instead of each row's own")
    add("--hold", type=float, default=300, metavar="SECONDS", help="up to 600 (default: 300)")
    add("--knet", action="store_true", help="also measure Unisono on knet")
    add("--json", action="store_true", help="print the results as JSON")
    return parser.parse_args()


def main() -> int:
    """Run the benchmark and print the report. Return 1 if a target is missed."""
    options = _parse_arguments()
    rows = [r._replace(nodes=options.nodes or r.nodes) for r in ROWS if options.only.search(r.name)]
    if not rows:
        raise SystemExit(f"bench: no row matches {options.only.pattern!r}")
    prepare_process()
    results = [result for row in rows for result in _compare(row, options)]
    if options.json:
        print(json.dumps(run_metadata() | {"scale": results}))
    else:
        header = [name for name in results[0] if name != "details"]
        print(markdown_table(header, ([str(r[name] or "") for name in header] for r in results)))
    return int(any(result["verdict"] == "FAIL" for result in results))


if __name__ == "__main__":
    sys.exit(main())
