"""Benchmark: many daemons start at once; how long until one ring has them all, and without one.

Interface:   `python -m bench.growth`, as root; one JSON line per run appended to results.jsonl.
Corosync:    Corosync 3.1.7 over udpu beside ours over udpu, over its encrypted knet beside ours
             over UST.
Invariants:  default timers; a new laboratory for each trial, by turns; the clock starts when the
             last daemon opens its transport, so that loading a program is not measured.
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

from bench.processes import processor_seconds
from bench.ring import AS_SHIPPED, RESULTS, circumstances
from tests.interop.lab import Lab
from tests.interop.secure_lab import encrypted_corosync, secure, status
from unisono._base.errors import UnisonoError

WAIT_SECONDS_MAX: Final = 150
LOOK_SECONDS: Final = 0.05
_OPENED: Final = re.compile(r"^(.+?) notice .*Initializing transport()", re.MULTILINE)
_MEMBERS: Final = re.compile(r"^(.+?) notice .*QUORUM\] Members\[(\d+)\]", re.MULTILINE)
Figures = dict[str, float]


def _make(engine: str, count: int, transport: str) -> Lab:
    kinds = engine[0] * count
    if transport == "udpu":
        return Lab(kinds, "udpu", totem=AS_SHIPPED)
    make = encrypted_corosync if engine == "corosync" else secure
    return make(kinds, totem=AS_SHIPPED)


def _seconds(when: str) -> float:
    """A log's time stamp, which has no year, as the clock that `time.time` reads."""
    year = time.localtime().tm_year
    return datetime.strptime(f"{year} {when}", "%Y %b %d %H:%M:%S.%f").astimezone().timestamp()


def _lines(lab: Lab, node: int, pattern: re.Pattern[str]) -> list[tuple[float, int]]:
    """When the node's log has such lines, and the number in each."""
    found = pattern.findall(lab.log(node).read_text(errors="replace"))
    return [(_seconds(when), int(number or 0)) for when, number in found]


def _members(lab: Lab, node: int) -> int:
    """How many members the ring has, says the node's daemon."""
    if lab.kinds[node] == "c":
        return next((count for _, count in reversed(_lines(lab, node, _MEMBERS))), 0)
    try:
        return len(status(lab, node)["daemon"]["members"])
    except (UnisonoError, OSError):  # it does not accept clients yet
        return 0


def _wait_for_ring(lab: Lab, nodes: Sequence[int]) -> float:
    """Wait until each of `nodes` says that the ring has as many members; when their logs say so.

    Who had much to log leaves lines out, but never all of them.
    """
    end = time.time() + WAIT_SECONDS_MAX
    for node in nodes:
        while _members(lab, node) != len(nodes):
            if time.time() > end:
                raise TimeoutError(f"no ring of {len(nodes)}\n{lab.describe()}")
            time.sleep(LOOK_SECONDS)
    lines = [line for node in nodes for line in _lines(lab, node, _MEMBERS)]
    return max(when for when, count in lines if count == len(nodes))


def trial(engine: str, count: int, transport: str) -> Figures:
    """Start all at once; when they are together, kill the last."""
    with _make(engine, count, transport) as lab:
        start = time.time()
        lab.start(client=False)
        together = _wait_for_ring(lab, lab.nodes)
        opened = max(when for node in lab.nodes for when, _ in _lines(lab, node, _OPENED))
        used = sum(processor_seconds(daemon.pid) for daemon in lab.daemons.values())
        killed = time.time()
        lab.kill(lab.nodes[-1])
        without = _wait_for_ring(lab, lab.nodes[:-1])
    return {
        "start_to_last_open_s": round(opened - start, 2),
        "last_open_to_ring_s": round(together - opened, 2),
        "processor_s": round(used, 2),
        "killed_to_ring_s": round(without - killed, 2),
    }


def growth(count: int, transport: str, repeats: int) -> dict[str, dict[str, object]]:
    """Trials by turns; medians, and the times of each trial, by engine."""
    runs: dict[str, list[Figures]] = {"corosync": [], "unisono": []}
    for _ in range(repeats):
        for engine, figures in runs.items():
            figures.append(trial(engine, count, transport))
            print(f"{count:3} {transport:4} {engine:8} {figures[-1]}", flush=True)
    return {
        engine: {name: statistics.median(run[name] for run in each) for name in each[0]}
        | {"runs": [[run["last_open_to_ring_s"], run["killed_to_ring_s"]] for run in each]}
        for engine, each in runs.items()
    }


def main() -> int:
    """Measure, print and keep."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--nodes", default="8,16,24", help="how many daemons (8,16,24)")
    parser.add_argument("--transport", choices=("udpu", "ust"), default="udpu")
    parser.add_argument("--repeats", type=int, default=5)
    parser.add_argument("--note", default="", help="kept with the results")
    parser.add_argument("--no-save", action="store_true", help="do not append to results.jsonl")
    options = parser.parse_args()
    record = circumstances() | {"note": options.note, "transport": options.transport}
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
