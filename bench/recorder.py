"""Benchmark: what a log event costs, and what logging and the blackbox cost the ring.

Interface:   `python -m bench.recorder`; nanoseconds a log event, throughput of two rings in pairs.
Invariants:  both rings stand at once and run by turns, which of them first changes with each pair;
             the ratio is the median of the pairs' ratios, so what disturbs both counts for nothing.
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

from bench.pairs import by_turns, ratio
from bench.ring import (
    AS_SHIPPED,
    GROUP,
    RESULTS,
    STREAM,
    Client,
    Figures,
    Row,
    circumstances,
    median,
)
from tests.interop.lab import Lab
from tests.interop.secure_lab import secure
from unisono._base.config.settings import (
    UDPU,
    LoggingSettings,
    NodeSettings,
    RingSettings,
    Settings,
    TransportSettings,
)
from unisono._base.ids import NodeId
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._engine.daemon.node import Node
from unisono._runtime.blackbox.recorder import Blackbox
from unisono._runtime.instance import Instance
from unisono._runtime.logs.daemon_log import DaemonLog

EVENT: Final = 5_000
REPEATS: Final = 300
ADDRESS: Final = "127.0.0.1"
SHIPPED: Final = {"to_logfile": "yes", "logfile": "/var/log/corosync/corosync.log"}
QUIET: Final = {"to_stderr": "no", "blackbox": "off"}
SENDERS: Final = (1, 3)


def _best_ns(call: Callable[..., object], *arguments: object) -> float:
    """Nanoseconds of one call, the loop around it included; the best of many short rounds."""
    rounds = []
    for _ in range(REPEATS):
        start = time.perf_counter_ns()
        for _ in repeat(None, EVENT):
            call(*arguments)
        rounds.append((time.perf_counter_ns() - start) / EVENT)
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
        marked = Log(LogEvent.TOKEN_VISITED, 1_000_000, 3)
        return {
            "daemon_ns": _best_ns(node.on_log, marked),
            "recorder_ns": _best_ns(recorder.on_log, LogEvent.TOKEN_VISITED, 1_000_000, 3),
            "event_ns": _best_ns(Log, LogEvent.TOKEN_VISITED, 1_000_000, 3),
            "loop_ns": _best_ns(float),
        }
    finally:
        recorder.close()
        node.close()
        log.close()


def costs() -> dict[str, float]:
    """Nanoseconds: a log event on the daemon's whole way, in the recorder alone, its making."""
    with tempfile.TemporaryDirectory() as directory:
        return asyncio.run(_costs(Path(directory)))


def _form(logging: dict[str, str]) -> Lab:
    system = {"sched_rr": None}
    lab = secure("uuu", totem=AS_SHIPPED, system=system, logging=logging, group=GROUP)
    lab.form()
    for client in lab.clients.values():
        client.close()
    lab.clients.clear()
    return lab


def _compare(row: Row, rings: dict[str, Client], pairs: int) -> Figures:
    """Both rings by turns: messages/s, and the processor time that is used for one message.

    The latter is the calmer figure on a machine that does other things, too: who waits for a
    processor sends less, and uses none.
    """
    runs = by_turns(rings, row, pairs)
    found: Figures = {
        "throughput": ratio(runs["shipped"], runs["quiet"], "messages_s"),
        "processor": ratio(runs["quiet"], runs["shipped"], "cpu_us_per_message"),
        **{name: median(figures) for name, figures in runs.items()},
    }
    print(
        f"{row.name:24} throughput {found['throughput']}, processor {found['processor']}",
        flush=True,
    )
    return found


def recorder(pairs: int, seconds: float) -> Figures:
    """All figures; `pairs` measurements of each ring, `seconds` long, at least two."""
    log_events = costs()
    print(json.dumps(log_events), flush=True)
    with ExitStack() as stack:
        rings = {
            name: Client(name, stack.enter_context(_form(logging)), (*STREAM, "batches"))
            for name, logging in (("shipped", SHIPPED), ("quiet", QUIET))
        }
        rows = [Row(64, senders, seconds) for senders in SENDERS]
        return {"log_events": log_events, **{row.name: _compare(row, rings, pairs) for row in rows}}


def main() -> int:
    """Measure, print and keep."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--pairs", type=int, default=15, help="measurements of each ring, from 2")
    parser.add_argument("--seconds", type=float, default=1.0, help="length of each")
    parser.add_argument(
        "--log-events", action="store_true", help="only what a log event costs, not saved"
    )
    parser.add_argument("--note", default="", help="kept with the results")
    parser.add_argument("--no-save", action="store_true", help="do not append to results.jsonl")
    options = parser.parse_args()
    if options.log_events:
        print(json.dumps(costs()))
        return 0
    record = circumstances() | {"note": options.note, "pairs": options.pairs}
    record |= {"recorder": recorder(options.pairs, options.seconds)}
    if not options.no_save:
        with RESULTS.open("a") as file:
            file.write(json.dumps(record) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
