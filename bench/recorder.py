"""Measure the cost of a log event and the throughput overhead of logging and the blackbox.

Run `python -m bench.recorder`. Two rings, one with logging and one without, run side by side and
are measured in pairs (see `bench.pairs`), so that background load cancels out.
"""

import argparse
import asyncio
import json
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from itertools import repeat
from pathlib import Path
from typing import Final

from bench.pairs import measure_alternately, ratio
from bench.ring import (
    DEFAULT_TIMERS,
    GROUP,
    RESULTS,
    STREAM,
    Client,
    Metrics,
    Row,
    median,
    run_metadata,
)
from tests.interop.lab import Lab
from tests.interop.secure_lab import secure
from unisono._base.config.log_settings import LoggingSettings
from unisono._base.ids import NodeId
from unisono._base.log_events import Log, LogEvent
from unisono._daemon.instance import Instance
from unisono._daemon.logs import DaemonLog
from unisono.blackbox.recorder import Blackbox
from unisono.engine.config.settings import (
    UDPU,
    NodeSettings,
    RingSettings,
    Settings,
    TransportSettings,
)
from unisono.engine.daemon.node import Node

CALLS_PER_ROUND: Final = 5_000
REPEATS: Final = 300
ADDRESS: Final = "127.0.0.1"
SHIPPED: Final = {"to_logfile": "yes", "logfile": "/var/log/corosync/corosync.log"}
QUIET: Final = {"to_stderr": "no", "blackbox": "off"}
SENDERS: Final = (1, 3)


def _best_ns(call: Callable[..., object], *arguments: object) -> float:
    """Return the nanoseconds per call in the fastest of many rounds, including loop overhead."""
    rounds = []
    for _ in range(REPEATS):
        start = time.perf_counter_ns()
        for _ in repeat(None, CALLS_PER_ROUND):
            call(*arguments)
        rounds.append((time.perf_counter_ns() - start) / CALLS_PER_ROUND)
    return round(min(rounds), 1)


async def _costs(directory: Path) -> dict[str, float]:
    logging = LoggingSettings(
        to_stderr=False, to_syslog=False, to_logfile=True, logfile=str(directory / "log")
    )
    node_id = NodeId(1)
    settings = Settings(
        node_id=node_id,
        nodes=(NodeSettings(node_id, "bench", (ADDRESS,)),),
        transport=TransportSettings(UDPU, ADDRESS, port=0),
        ring=RingSettings(),
        logging=logging,
    )
    log = DaemonLog(logging)
    node = Node(settings, Instance(directory), log)
    recorder = Blackbox(1)
    try:
        node.blackbox.open()
        recorder.open()
        event = Log(LogEvent.TOKEN_VISITED, 1_000_000, 3)
        return {
            "daemon_ns": _best_ns(node.on_log, event),
            "recorder_ns": _best_ns(recorder.on_log, LogEvent.TOKEN_VISITED, 1_000_000, 3),
            "event_ns": _best_ns(Log, LogEvent.TOKEN_VISITED, 1_000_000, 3),
            "loop_ns": _best_ns(float),
        }
    finally:
        recorder.close()
        node.close()
        log.close()


def log_event_costs() -> dict[str, float]:
    """Return the nanoseconds needed to handle, to record and to create one log event."""
    with tempfile.TemporaryDirectory() as directory:
        return asyncio.run(_costs(Path(directory)))


def _start_ring(logging: dict[str, str]) -> Lab:
    system = {"sched_rr": None}
    lab = secure("uuu", totem=DEFAULT_TIMERS, system=system, logging=logging, group=GROUP)
    lab.form()
    for client in lab.clients.values():
        client.close()
    lab.clients.clear()
    return lab


def _compare(row: Row, rings: dict[str, Client], pairs: int) -> Metrics:
    """Compare the throughput and the CPU time per message of the two rings.

    CPU time is the more stable metric on a busy host: a process that is waiting for a core sends
    fewer messages, but uses no CPU time either.
    """
    runs = measure_alternately(rings, row, pairs)
    results: Metrics = {
        "throughput": ratio(runs["shipped"], runs["quiet"], "messages_s"),
        "processor": ratio(runs["quiet"], runs["shipped"], "cpu_us_per_message"),
        **{name: median(metrics) for name, metrics in runs.items()},
    }
    print(
        f"{row.name:24} throughput {results['throughput']}, processor {results['processor']}",
        flush=True,
    )
    return results


def recorder(pairs: int, seconds: float) -> Metrics:
    """Run the whole benchmark, measuring each ring `pairs` times for `seconds` each."""
    log_events = log_event_costs()
    print(json.dumps(log_events), flush=True)
    with ExitStack() as stack:
        rings = {
            name: Client(name, stack.enter_context(_start_ring(logging)), (*STREAM, "batches"))
            for name, logging in (("shipped", SHIPPED), ("quiet", QUIET))
        }
        rows = [Row(64, senders, seconds) for senders in SENDERS]
        return {"log_events": log_events, **{row.name: _compare(row, rings, pairs) for row in rows}}


def main() -> int:
    """Run the benchmark, print the results and append them to results.jsonl."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--pairs", type=int, default=15, help="number of measurements per ring")
    parser.add_argument("--seconds", type=float, default=1.0, help="duration of each measurement")
    parser.add_argument(
        "--log-events",
        action="store_true",
        help="measure only the cost of a log event; do not save",
    )
    parser.add_argument("--note", default="", help="note to save with the results")
    parser.add_argument("--no-save", action="store_true", help="do not append to results.jsonl")
    options = parser.parse_args()
    if options.log_events:
        print(json.dumps(log_event_costs()))
        return 0
    record = run_metadata() | {"note": options.note, "pairs": options.pairs}
    record |= {"recorder": recorder(options.pairs, options.seconds)}
    if not options.no_save:
        with RESULTS.open("a") as file:
            file.write(json.dumps(record) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
