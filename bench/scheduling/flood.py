"""How an administrator fares on a node with one processor, while another node's client floods it.

    python -m bench.scheduling.flood [--rounds N]

Node 1 runs Corosync and the client on the first processor. Node 2 runs either daemon with its
default priority on the last one, where a command is timed. Needs root and two idle processors.
"""

import argparse
import os
import statistics
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple

from bench import pairs
from tests.rigs.namespaces.ring import LONG_TIMEOUTS, RingLab

MESSAGES: Final = 5_000_000
"""Outlasts a measurement, and ends the flood if this program cannot."""
MESSAGE_BYTES: Final = 1_000
SETTLE_SECONDS: Final = 0.3
COMMAND: Final = (sys.executable, "-I", "-S", "-c", "sum(range(5_000_000))")


class Sample(NamedTuple):
    quiet_seconds: float
    flooded_seconds: float
    daemon_share: float


def cpu_seconds(pid: int) -> float:
    return int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) / 1e9


def time_command(processor: int) -> float:
    start = time.monotonic()
    subprocess.run(["taskset", "-c", str(processor), *COMMAND], check=True)
    return time.monotonic() - start


def form(kind: str, processor: int, stack: ExitStack) -> RingLab:
    lab = stack.enter_context(RingLab(f"c{kind}", totem=LONG_TIMEOUTS, system={"sched_rr": None}))
    lab.form()
    for task in Path(f"/proc/{lab.daemons[2].pid}/task").iterdir():
        os.sched_setaffinity(int(task.name), [processor])
    lab.clients.pop(2).close()  # a reader that falls behind would slow the sender down
    return lab


def measure(lab: RingLab, processor: int) -> Sample:
    quiet = time_command(processor)
    lab.clients[1].send(MESSAGES, MESSAGE_BYTES)
    time.sleep(SETTLE_SECONDS)
    before = cpu_seconds(lab.daemons[2].pid)
    flooded = time_command(processor)
    share = (cpu_seconds(lab.daemons[2].pid) - before) / flooded
    lab.join(1)  # kills the sender
    time.sleep(SETTLE_SECONDS)
    return Sample(quiet, flooded, share)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=pairs.ROUNDS)
    options = parser.parse_args()
    first, *_, last = sorted(os.sched_getaffinity(0))
    os.sched_setaffinity(0, [first])
    with ExitStack() as stack:
        labs = {"Corosync": form("c", last, stack), "Unisono": form("u", last, stack)}
        runs = pairs.alternate(labs, lambda lab: measure(lab, last), options.rounds, warm_up=False)
    for name, samples in runs.items():
        quiet, flooded, shares = zip(*samples, strict=True)
        ratio = pairs.Ratio.of(flooded, quiet).describe("as long")
        print(f"{name}: the daemon uses {statistics.median(shares):.0%}; the command takes {ratio}")


if __name__ == "__main__":
    main()
