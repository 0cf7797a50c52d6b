"""Measure how long a large ring takes to form, and to recover from the loss of a member.

Run `python -m bench.ring_formation` as root. Each run appends one JSON line to results.jsonl.
Either both engines use udpu, or Corosync 3.1.7 uses encrypted knet and Unisono uses UST.

The engines alternate, with default timers and a fresh lab for each trial. The clock starts when the
last daemon opens its transport, which excludes the time needed to load the programs.
"""

import argparse
import json
import re
import statistics
import sys
import time
from collections.abc import Sequence
from datetime import datetime
from typing import Final

from bench.processes import cpu_seconds
from bench.ring import DEFAULT_TIMERS, RESULTS, run_metadata
from tests.interop.lab import Lab
from tests.interop.secure_lab import encrypted_corosync, secure, status
from unisono._base.errors import UnisonoError

WAIT_SECONDS_MAX: Final = 150
POLL_INTERVAL_SECONDS: Final = 0.05
_OPENED: Final = re.compile(r"^(.+?) notice .*Initializing transport()", re.MULTILINE)
_MEMBERS: Final = re.compile(r"^(.+?) notice .*QUORUM\] Members\[(\d+)\]", re.MULTILINE)
Metrics = dict[str, float]


def _create_lab(engine: str, count: int, transport: str) -> Lab:
    kinds = engine[0] * count
    if transport == "udpu":
        return Lab(kinds, "udpu", totem=DEFAULT_TIMERS)
    factory = encrypted_corosync if engine == "corosync" else secure
    return factory(kinds, totem=DEFAULT_TIMERS)


def _parse_timestamp(timestamp: str) -> float:
    """Convert a log timestamp, which lacks the year, to seconds since the epoch."""
    year = time.localtime().tm_year
    return datetime.strptime(f"{year} {timestamp}", "%Y %b %d %H:%M:%S.%f").astimezone().timestamp()


def _matching_lines(lab: Lab, node: int, pattern: re.Pattern[str]) -> list[tuple[float, int]]:
    """Return the timestamp and the captured number of each matching line in the node's log."""
    matches = pattern.findall(lab.log(node).read_text(errors="replace"))
    return [(_parse_timestamp(timestamp), int(number or 0)) for timestamp, number in matches]


def _ring_size(lab: Lab, node: int) -> int:
    """Return the ring size that the node's daemon reports."""
    if lab.kinds[node] == "c":
        return next((count for _, count in reversed(_matching_lines(lab, node, _MEMBERS))), 0)
    try:
        return len(status(lab, node)["daemon"]["members"])
    except (UnisonoError, OSError):  # The daemon is not accepting clients yet.
        return 0


def _wait_for_ring(lab: Lab, nodes: Sequence[int]) -> float:
    """Wait until all `nodes` report a ring of that size, and return the time at which it formed.

    The time comes from the logs. A busy daemon may drop the log line, but at least one daemon logs
    it.
    """
    end = time.time() + WAIT_SECONDS_MAX
    for node in nodes:
        while _ring_size(lab, node) != len(nodes):
            if time.time() > end:
                raise TimeoutError(
                    f"no ring of {len(nodes)} nodes after {WAIT_SECONDS_MAX} s\n{lab.describe()}"
                )
            time.sleep(POLL_INTERVAL_SECONDS)
    lines = [line for node in nodes for line in _matching_lines(lab, node, _MEMBERS)]
    return max(timestamp for timestamp, count in lines if count == len(nodes))


def trial(engine: str, count: int, transport: str) -> Metrics:
    """Start `count` daemons concurrently, wait for the ring, then kill the last daemon."""
    with _create_lab(engine, count, transport) as lab:
        start = time.time()
        lab.start(client=False)
        formed = _wait_for_ring(lab, lab.nodes)
        opened = max(
            timestamp for node in lab.nodes for timestamp, _ in _matching_lines(lab, node, _OPENED)
        )
        cpu_time = sum(cpu_seconds(daemon.pid) for daemon in lab.daemons.values())
        killed = time.time()
        lab.kill(lab.nodes[-1])
        reformed = _wait_for_ring(lab, lab.nodes[:-1])
    return {
        "start_to_last_open_s": round(opened - start, 2),
        "last_open_to_ring_s": round(formed - opened, 2),
        "processor_s": round(cpu_time, 2),
        "killed_to_ring_s": round(reformed - killed, 2),
    }


def growth(count: int, transport: str, repeats: int) -> dict[str, dict[str, object]]:
    """Run alternating trials and return each engine's medians and individual times."""
    runs: dict[str, list[Metrics]] = {"corosync": [], "unisono": []}
    for _ in range(repeats):
        for engine, metrics in runs.items():
            metrics.append(trial(engine, count, transport))
            print(f"{count:3} {transport:4} {engine:8} {metrics[-1]}", flush=True)
    return {
        engine: {name: statistics.median(run[name] for run in trials) for name in trials[0]}
        | {"runs": [[run["last_open_to_ring_s"], run["killed_to_ring_s"]] for run in trials]}
        for engine, trials in runs.items()
    }


def main() -> int:
    """Run the benchmark, print the results and append them to results.jsonl."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--nodes", default="8,16,24", help="cluster sizes (default: 8,16,24)")
    parser.add_argument("--transport", choices=("udpu", "ust"), default="udpu")
    parser.add_argument("--repeats", type=int, default=5)
    parser.add_argument("--note", default="", help="note to save with the results")
    parser.add_argument("--no-save", action="store_true", help="do not append to results.jsonl")
    options = parser.parse_args()
    record = run_metadata() | {"note": options.note, "transport": options.transport}
    record["growth"] = {
        count: growth(int(count), options.transport, options.repeats)
        for count in options.nodes.split(",")
    }
    print(json.dumps(record["growth"], indent=1))
    if not options.no_save:
        with RESULTS.open("a") as file:
            file.write(json.dumps(record) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
