"""Compare three applications that embed a member with three that each use a daemon.

    python -m bench.embedded [--repeats 3] [--only WORDS]

The two clusters are measured alternately with stream_load.py, and both use encryption and the
default timers. Results are printed as a table. Root is not required.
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

from bench.processes import cpu_seconds, resident_mb
from unisono.cli.demo.local_cluster import await_members, free_network, make_daemons

LOAD: Final = Path(__file__).with_name("stream_load.py")
NODES: Final = 3
PORT: Final = 5405
START_DELAY_NS: Final = 50_000_000
IDLE_SECONDS: Final = 5.0
ROWS: Final = {
    "100 B alone": ("ping", "1", "100", "0", "2000"),
    "100 B, all send, one by one": ("tput", "3", "100", "1.5", "0"),
}
"""Workloads by name: mode, senders, message size, interval or duration, and message count."""


class LoadProcess:
    """A stream_load.py process. `environment` selects an embedded member or a daemon."""

    def __init__(self, node: int, row: Sequence[str], environment: dict[str, str]) -> None:
        mode, senders, size, pace, count = row
        is_sender = str(int(node <= int(senders)))
        arguments = [mode, str(NODES), senders, is_sender, size, pace, count, "load"]
        self.process = subprocess.Popen(
            [sys.executable, LOAD, "events", *arguments],
            env={**os.environ, **environment},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def send_line(self, line: str) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write(line + "\n")
        self.process.stdin.flush()

    def wait(self, kind: str) -> dict[str, Any]:
        """Wait for the next event of the given kind and return it."""
        assert self.process.stdout is not None
        for line in self.process.stdout:
            event: dict[str, Any] = json.loads(line)
            if event["ev"] == kind:
                return event
        raise SystemExit(f"bench: load generator exited before its {kind!r} event")


@contextmanager
def running(
    row: Sequence[str], environments: Sequence[dict[str, str]]
) -> Iterator[list[LoadProcess]]:
    programs = [
        LoadProcess(node, row, environment) for node, environment in enumerate(environments, 1)
    ]
    try:
        yield programs
        for program in programs:
            program.send_line("")
            program.process.wait(30)
    finally:
        for program in programs:
            program.process.kill()
            program.process.communicate()


def measure(
    row: Sequence[str], environments: Sequence[dict[str, str]], daemon_pids: list[int]
) -> list[float]:
    """Run one workload once.

    Returns:
        The start-up time in seconds, the memory per node in MB, the idle CPU usage per node in
        percent, and either the p50 and p99 latencies or the throughput followed by zero.
    """
    begin = time.monotonic()
    with running(row, environments) as programs:
        for program in programs:
            program.wait("ready")
        start = time.monotonic() - begin
        pids = [program.process.pid for program in programs] + daemon_pids
        before = sum(map(cpu_seconds, pids))
        time.sleep(IDLE_SECONDS)
        idle = (sum(map(cpu_seconds, pids)) - before) / IDLE_SECONDS / NODES * 100
        memory = sum(map(resident_mb, pids)) / NODES
        start_ns = time.monotonic_ns() + START_DELAY_NS
        for program in programs:
            program.send_line(f"go {start_ns}")
        if row[0] == "ping":
            samples = programs[0].wait("ping")
            metrics = [samples["p50_us"], samples["p99_us"]]
        else:
            metrics = []
        results = [program.wait("result") for program in programs]
        assert len({(result["delivered"], result["crc"]) for result in results}) == 1, (
            "clients disagree on the delivery order"
        )
        if not metrics:
            metrics = [results[0]["delivered"] / max(result["span_s"] for result in results), 0.0]
    return [start, memory, idle, *metrics]


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument("--only", default="", help="run only rows whose name contains this text")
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
            for kind, samples in runs.items():
                start, memory, idle, first, second = map(
                    statistics.median, zip(*samples, strict=True)
                )
                summary = (
                    f"p50 {first:,.0f} us, p99 {second:,.0f} us"
                    if row[0] == "ping"
                    else f"{first:,.0f} messages/s"
                )
                print(
                    f"{title:28} {kind:9} {summary:32} start-up {start:.2f} s, "
                    f"per node {memory:.0f} "
                    f"MB and {idle:.1f} % idle CPU",
                    flush=True,
                )


if __name__ == "__main__":
    main()
