"""Benchmark: three programs with embedded members, and three programs with a daemon each.

    python -m bench.embedded [--repeats 3] [--only WORDS]

Interface:   a table on stdout, from one run on this machine, by turns; no root.
Invariants:  both clusters encrypt and have their default timers; the program is stream_load.py.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from bench.processes import processor_seconds, resident_mb
from unisono._cli.local_cluster import await_members, free_network, make_daemons

LOAD: Final = Path(__file__).with_name("stream_load.py")
NODES: Final = 3
PORT: Final = 5405
START_DELAY_NS: Final = 50_000_000
IDLE_SECONDS: Final = 5.0
ROWS: Final = {
    "100 B alone": ("ping", "1", "100", "0", "2000"),
    "100 B, all send, one by one": ("tput", "3", "100", "1.5", "0"),
}
"""Mode, senders, size, pause or seconds, count."""


class Program:
    """One stream_load.py; `where` says how it gets its node."""

    def __init__(self, node: int, row: Sequence[str], where: dict[str, str]) -> None:
        mode, senders, size, pace, count = row
        is_sender = str(int(node <= int(senders)))
        arguments = [mode, str(NODES), senders, is_sender, size, pace, count, "load"]
        self.process = subprocess.Popen(
            [sys.executable, LOAD, "events", *arguments],
            env={**os.environ, **where},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def say(self, line: str) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write(line + "\n")
        self.process.stdin.flush()

    def wait(self, kind: str) -> dict[str, Any]:
        """The next event of this kind."""
        assert self.process.stdout is not None
        for line in self.process.stdout:
            event: dict[str, Any] = json.loads(line)
            if event["ev"] == kind:
                return event
        raise SystemExit(f"a program ended before its {kind}")


@contextmanager
def running(row: Sequence[str], places: Sequence[dict[str, str]]) -> Iterator[list[Program]]:
    programs = [Program(node, row, where) for node, where in enumerate(places, 1)]
    try:
        yield programs
        for program in programs:
            program.say("")
            program.process.wait(30)
    finally:
        for program in programs:
            program.process.kill()
            program.process.communicate()


def measure(row: Sequence[str], places: Sequence[dict[str, str]], more: list[int]) -> list[float]:
    """Seconds until all see each other; MB and % of a core idle; what the row measures."""
    begin = time.monotonic()
    with running(row, places) as programs:
        for program in programs:
            program.wait("ready")
        start = time.monotonic() - begin
        pids = [program.process.pid for program in programs] + more
        before = sum(map(processor_seconds, pids))
        time.sleep(IDLE_SECONDS)
        idle = (sum(map(processor_seconds, pids)) - before) / IDLE_SECONDS / NODES * 100
        memory = sum(map(resident_mb, pids)) / NODES
        at = time.monotonic_ns() + START_DELAY_NS
        for program in programs:
            program.say(f"go {at}")
        if row[0] == "ping":
            found = programs[0].wait("ping")
            figures = [found["p50_us"], found["p99_us"]]
        else:
            figures = []
        results = [program.wait("result") for program in programs]
        assert len({(each["delivered"], each["crc"]) for each in results}) == 1, "order differs"
        if not figures:
            figures = [results[0]["delivered"] / max(each["span_s"] for each in results), 0.0]
    return [start, memory, idle, *figures]


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("--only", default="", help="rows whose name contains this")
    options = parser.parse_args()
    with TemporaryDirectory() as name, ExitStack() as stack:
        directory = Path(name)
        network = free_network(NODES)
        peers = [f"{network}{node}:{PORT + 1}" for node in range(1, NODES + 1)]
        embedded = [
            {"LOAD_EMBEDDED": json.dumps([peer, peers, str(directory / "key")])} for peer in peers
        ]
        daemons = make_daemons(directory, NODES)
        for daemon in daemons:
            stack.callback(daemon.stop)
            daemon.start()
        await_members(daemons)
        connected = [{"UNISONO_INSTANCE": str(daemon.directory)} for daemon in daemons]
        for title, row in ROWS.items():
            if options.only not in title:
                continue
            runs: dict[str, list[list[float]]] = {"embedded": [], "daemons": []}
            for _ in range(options.repeats):
                runs["embedded"].append(measure(row, embedded, []))
                pids = [daemon.pid for daemon in daemons]
                runs["daemons"].append(measure(row, connected, pids))
            for kind, found in runs.items():
                start, memory, idle, first, second = map(
                    statistics.median, zip(*found, strict=True)
                )
                what = (
                    f"p50 {first:,.0f} us, p99 {second:,.0f} us"
                    if row[0] == "ping"
                    else f"{first:,.0f} messages/s"
                )
                print(
                    f"{title:28} {kind:9} {what:32} together after {start:.2f} s, "
                    f"{memory:.0f} MB and {idle:.1f} % of a core for each node",
                    flush=True,
                )


if __name__ == "__main__":
    main()
