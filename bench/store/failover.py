"""Measure how long a fault of one node interrupts service, side by side with etcd and Corosync.

Run it as root. Every trial uses a new cluster, so that no trial is affected by the fault of an
earlier one. See bench/README.md for the rows and their targets.
"""

import argparse
import random
import re
import statistics
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from bench.engine.cluster import (
    COROSYNC,
    UNISONO_UST,
    ClusterError,
    Daemons,
    FaultyCluster,
    between,
    intermittently,
    traffic_of,
)
from bench.engine.observations import Observations
from bench.jobs import Job, append, markdown_table, prepare_process, run_jobs, sleep
from bench.results import ROOT, Metrics, run_metadata
from bench.store.clusters import Etcd, Members
from bench.store.soak import SYSTEMS, is_passed, soak
from tests.rigs.processes.downloads import DOWNLOADS, unpack

MEMBERS: Final = "members"
ETCD: Final = "etcd"
PROBE_INTERVAL_MS: Final = 20
WARM_UP_SECONDS: Final = 2.0
STALL_SECONDS: Final = 0.2
"""Gaps between commits that are longer than this count as time without service."""
FAULT_SECONDS_MIN: Final = 3.0
FAULT_SECONDS_MAX: Final = 90.0
RECOVERED_SECONDS: Final = 1.0
"""Time without a stall after which a cluster counts as having recovered."""
STOP_CYCLES: Final = 5
NORMAL_RATE_SECONDS: Final = 3.0
SLOW_RATE_SECONDS: Final = 8.0


def _writer(cluster: FaultyCluster, victim: int) -> int:
    """Return the node that writes, which is neither the victim nor its successor."""
    return cluster.successor(cluster.successor(victim))


def _observed(cluster: FaultyCluster) -> Observations:
    """Return what the writer has observed."""
    cluster.refresh()
    return next(iter(cluster.observers.values()))


def _require_failover(cluster: FaultyCluster, victim: int) -> None:
    """Raise ClusterError unless the fault has cost etcd its leader, or the ring one member."""
    if isinstance(cluster, Etcd):
        if cluster.leader([n for n in cluster.nodes if n != victim]) is None:
            raise ClusterError("the surviving etcd members have not elected a new leader")
    elif len(members := _observed(cluster).members) != len(cluster.nodes) - 1:
        raise ClusterError(f"expected the ring to lose one node, but it has {sorted(members)}")


def _longest_gap(cluster: FaultyCluster, victim: int, inject: Callable[[], None]) -> float:
    def has_recovered(seen: Observations) -> bool:
        now = time.monotonic()
        return not seen.stalled(now - RECOVERED_SECONDS, now, STALL_SECONDS)

    start = _observed(cluster).commits[-1].time  # the gap may begin before the fault does
    inject()
    sleep(FAULT_SECONDS_MIN)
    if not cluster.wait(has_recovered, FAULT_SECONDS_MAX):
        raise ClusterError(f"no steady service {FAULT_SECONDS_MAX} s after the fault")
    end = time.monotonic()
    _require_failover(cluster, victim)
    cluster.refresh()
    return max(max(seen.gaps(start, end)) for seen in cluster.observers.values())


def silent_host(cluster: FaultyCluster, victim: int) -> float:
    return _longest_gap(cluster, victim, partial(cluster.drop, *traffic_of([victim])))


def sigstop(cluster: FaultyCluster, victim: int) -> float:
    return _longest_gap(cluster, victim, partial(cluster.pause, victim))


def sigkill(cluster: FaultyCluster, victim: int) -> float:
    return _longest_gap(cluster, victim, cluster.servers[victim].kill)


def dead_link(cluster: FaultyCluster, victim: int) -> float:
    """Cut the victim off from its successor in the ring, and from no other host."""
    return _longest_gap(
        cluster, victim, partial(cluster.drop, *between(victim, cluster.successor(victim)))
    )


def _stutter(
    cluster: FaultyCluster, victim: int, stopped: float, running: float, seconds: float
) -> tuple[float, float]:
    """Stop and resume the victim for `seconds`, and return the start and end of that period."""
    pause, resume = partial(cluster.pause, victim), partial(cluster.resume, victim)
    start = time.monotonic()
    with intermittently(pause, resume, stopped, running):
        sleep(seconds)
        return start, time.monotonic()


def share_without_service(cluster: FaultyCluster, victim: int) -> float:
    start, end = _stutter(cluster, victim, 5, 1, 6 * STOP_CYCLES)
    return _observed(cluster).stalled(start, end, STALL_SECONDS) / (end - start)


def share_of_rate(cluster: FaultyCluster, victim: int) -> float:
    sleep(NORMAL_RATE_SECONDS)
    start, end = _stutter(cluster, victim, 0.2, 0.05, SLOW_RATE_SECONDS)
    seen = _observed(cluster)
    return seen.rate(start, end) / seen.rate(start - NORMAL_RATE_SECONDS, start)


EXPERIMENTS: Final = {
    "silent host": silent_host,
    "SIGSTOP": sigstop,
    "SIGKILL": sigkill,
    "one dead link": dead_link,
    "long stutter": share_without_service,
    "short stutter": share_of_rate,
}
"""Each injects a fault into the given node of a running cluster, and returns a measurement."""


class Series(NamedTuple):
    """The trials of one experiment on one system."""

    system: str
    count: int
    experiment: str
    """A key of `EXPERIMENTS`."""

    @property
    def name(self) -> str:
        return "-".join(map(str, self)).replace(" ", "-")

    def slots(self, jobs: int) -> int:
        """Return how many of the `jobs` slots one trial occupies."""
        is_large = self.count > 5 and self.system == UNISONO_UST
        return jobs if is_large or self.experiment == "short stutter" else 1


class Row(NamedTuple):
    """A line of the report. With a control, the target applies to the ratio of the medians."""

    name: str
    series: Series
    control: Series | None
    target: float | None
    is_minimum: bool = False


def _rows() -> Iterator[Row]:
    for count in (3, 5):
        for fault in ("silent host", "SIGSTOP", "one dead link"):
            # A dead link need not cost etcd its leader, so that row is compared with a silent one.
            control = Series(ETCD, count, "silent host" if fault == "one dead link" else fault)
            yield Row(f"{fault}, {count} members", Series(MEMBERS, count, fault), control, 0.5)
    for fault, count, target in (
        ("silent host", 3, 0.1),
        ("silent host", 16, 0.1),
        ("SIGKILL", 3, None),
    ):
        ours, theirs = (Series(engine, count, fault) for engine in (UNISONO_UST, COROSYNC))
        yield Row(f"{fault}, {count} daemons", ours, theirs, target)
    name = "a member stopped 5 s of every 6: share of time without service"
    yield Row(name, Series(MEMBERS, 3, "long stutter"), None, 0.05)
    name = "a member that runs 50 ms of every 250: share of the normal write rate"
    yield Row(name, Series(MEMBERS, 3, "short stutter"), None, 0.85, is_minimum=True)


def _start(cluster: FaultyCluster, series: Series, trial: int, options: argparse.Namespace) -> int:
    """Start the servers and one writer, and return the victim."""
    victim = trial % series.count + 1
    if isinstance(cluster, Etcd):
        victim = cluster.start(options.programs / "usr/bin/etcd")
        cluster.start_client(_writer(cluster, victim))
    elif isinstance(cluster, Members):
        load = "flood" if series.experiment == "short stutter" else "paced"
        cluster.start({_writer(cluster, victim): load})
    else:
        assert isinstance(cluster, Daemons)
        cluster.start(*cluster.nodes)
        # Agreed messages would keep flowing after the fault for as long as the writer may hold the
        # token. Corosync treats safe messages as agreed ones, so observe a second node too.
        cluster.observe(_writer(cluster, victim), *cluster.probe("commit", PROBE_INTERVAL_MS))
        cluster.observe(cluster.successor(victim), *cluster.probe("watch"))
        cluster.wait_for_ring(cluster.nodes)
    return victim


@contextmanager
def _cluster(series: Series, trial: int, output: Path) -> Iterator[FaultyCluster]:
    if series.system in (MEMBERS, ETCD):
        cluster = (Etcd if series.system == ETCD else Members)(series.count, output)
    else:
        cluster = Daemons(series.system, series.count)
    with cluster:
        try:
            yield cluster
        finally:
            cluster.save_logs(output / "logs" / f"{series.name}-{trial}")


def _measure(series: Series, trial: int, options: argparse.Namespace) -> Metrics:
    with _cluster(series, trial, options.output) as cluster:
        victim = _start(cluster, series, trial, options)
        cluster.prioritize()
        # The random part keeps the fault out of phase with the heartbeats.
        sleep(WARM_UP_SECONDS + random.uniform(0, 0.5))
        if isinstance(cluster, Etcd) and cluster.leader(cluster.nodes) != victim:
            raise ClusterError("etcd changed its leader before the fault; use fewer --jobs")
        start = time.monotonic()
        value = EXPERIMENTS[series.experiment](cluster, victim)
        rings = _observed(cluster).timeline(start)
        return {"value": round(value, 3), "victim": victim, "rings": rings}


def _summarize(series: Series, results: Sequence[Metrics]) -> tuple[float | None, str]:
    """Return the median and a description. A series in which a trial failed has no median."""
    trials = [result for result in results if result["series"] == series.name]
    if errors := sum("error" in trial for trial in trials):
        return None, f"{errors} of {len(trials)} trials failed"
    values = [trial["value"] for trial in trials]
    median = statistics.median(values)
    return median, f"{median:.3f} ({min(values):.3f} to {max(values):.3f})"


def _judge(row: Row, results: Sequence[Metrics]) -> list[str]:
    """Return the cells of a line of the report, the last of which is its verdict."""
    median, ours = _summarize(row.series, results)
    divisor, theirs = _summarize(row.control, results) if row.control else (1, "")
    cells = [row.name, ours, f"{row.control.system} {theirs}" if row.control else ""]
    target = "" if row.target is None else f"{'>=' if row.is_minimum else '<='} {row.target}"
    if median is None or divisor is None:
        return [*cells, "", target, "FAIL"]
    figure = median / divisor
    if row.target is None:
        return [*cells, f"{figure:.3f}", target, ""]
    is_met = figure >= row.target if row.is_minimum else figure <= row.target
    return [*cells, f"{figure:.3f}", target, "pass" if is_met else "FAIL"]


def _compare(options: argparse.Namespace) -> list[list[str]]:
    """Run the selected rows and return the table, starting with its header."""
    rows = [row for row in _rows() if options.only.search(row.name)]
    selected = dict.fromkeys(s for row in rows for s in (row.series, row.control) if s)
    if any(series.system == ETCD for series in selected):
        unpack("etcd", "etcd-server", directory=options.programs)
    jobs = [
        Job(
            {"series": series.name, "trial": trial},
            partial(_measure, series, trial, options),
            series.slots(options.jobs),
        )
        for trial in range(options.trials)
        for series in selected
    ]
    jobs.sort(key=lambda job: job.slots)  # Otherwise, slots stay empty while a large job waits.
    file = options.output / "results.jsonl"
    results = run_jobs(jobs, options.jobs, file, lambda result: str(result["value"]))
    header = ["fault", "Unisono: median (range)", "control", "ratio or share", "target", "verdict"]
    return [header, *(_judge(row, results) for row in rows)]


def _soak(options: argparse.Namespace) -> list[list[str]]:
    """Run the soak test and return the table, starting with its header."""
    systems = [system for system in SYSTEMS if options.only.search(system)]
    results = {system: soak(system, options.minutes, options.output) for system in systems}
    append(options.output / "results.jsonl", [{"minutes": options.minutes, "soak": results}])
    names = ["exclusions", "ring_changes", "longest_pause_s", "longest_gap_s", "commits_per_s"]
    table = [[f"{options.minutes:g} minutes", *names, "verdict"]]
    for system, metrics in results.items():
        verdict = "pass" if is_passed(metrics) else "FAIL"
        table.append([system, *(str(metrics[name]) for name in names), verdict])
    return table


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--trials", type=int, default=10, help="trials per figure (default: 10)")
    parser.add_argument("--jobs", type=int, default=4, help="concurrent clusters (default: 4)")
    parser.add_argument(
        "--only", type=re.compile, default="", metavar="REGEX", help="run only matching rows"
    )
    parser.add_argument("--soak", action="store_true", help="count false exclusions instead")
    parser.add_argument(
        "--minutes", type=float, default=30, help="duration of --soak per system (default: 30)"
    )
    parser.add_argument(
        "--output",
        type=lambda text: Path(text).resolve(),
        default=ROOT / "build" / "failover",
        metavar="DIR",
        help="directory for data, results, report and logs (default: build/failover)",
    )
    parser.add_argument(
        "--programs",
        type=lambda text: Path(text).resolve(),
        default=DOWNLOADS,
        metavar="DIR",
        help="download directory for etcd (default: .venv/others)",
    )
    return parser.parse_args()


def main() -> int:
    """Run the benchmark and print the report. Return 1 if a target is missed."""
    options = _parse_arguments()
    options.output.mkdir(parents=True, exist_ok=True)
    append(options.output / "results.jsonl", [run_metadata()])
    prepare_process()
    header, *rows = _soak(options) if options.soak else _compare(options)
    if not rows:
        raise SystemExit(f"bench: no row matches {options.only.pattern!r}")
    failed = sum(row[-1] == "FAIL" for row in rows)
    verdict = f"FAIL: {failed} of {len(rows)} rows miss their target." if failed else "PASS"
    text = f"{markdown_table(header, rows)}\n\n{verdict}\n"
    (options.output / ("soak.md" if options.soak else "report.md")).write_text(text)
    print(f"\n{text}", end="")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
