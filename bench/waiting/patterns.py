"""The ways in which libcpg's users take turns, and what else a daemon makes them wait for."""

import statistics
import time
from pathlib import Path
from typing import Final, Literal, NamedTuple

from bench.engine.ring import ROW_SECONDS_MAX, START_DELAY_NS
from bench.waiting.rings import close_clients
from tests.rigs.namespaces.cpg_client import build
from tests.rigs.namespaces.ring import RingLab
from tests.rigs.processes.usage import cpu_seconds, list_children, resident_mb

MESSAGE_BYTES: Final = 200
IDLE_SECONDS: Final = 3.0
SETTLE_SECONDS: Final = 1.0


class Cost(NamedTuple):
    """The figures of one run, for each turn."""

    wait_us: float
    cpu_us: float
    """The CPU time of all daemons."""


class Pattern(NamedTuple):
    """A workload of cpg_turns.c, whose header describes them."""

    name: Literal["stay", "move", "ask", "all"]
    turns: int
    gap_us: int = 0

    def run(self, lab: RingLab) -> Cost:
        """Return the senders' median wait or, if all nodes send, the time of a round."""
        program = build(Path(__file__).with_name("cpg_turns.c"))
        argv = (program, self.name, len(lab.nodes), self.turns, self.gap_us, MESSAGE_BYTES)
        members = [lab.join(n, [*map(str, argv)]) for n in lab.nodes]
        lab.wait("ready", lambda: all(each.last("ready") for each in members))
        before = _sum_cpu_seconds(lab)
        start = time.monotonic_ns() + START_DELAY_NS
        for each in members:
            each.write_command(f"go {start}")
        lab.wait(self.name, lambda: all(each.last("result") for each in members), ROW_SECONDS_MAX)
        cpu_us = (_sum_cpu_seconds(lab) - before) * 1e6 / self.turns
        results = [result for each in members for result in each.all("result")]
        close_clients(lab)
        if len({each["order"] for each in results}) != 1:
            raise SystemExit(f"bench: the clients disagree on the order in the row {self.name!r}")
        if self.name == "all":
            return Cost(max(each["span_us"] for each in results) / self.turns, cpu_us)
        return Cost(statistics.median(x for each in results for x in each["waits_us"]), cpu_us)


def _sum_cpu_seconds(lab: RingLab) -> float:
    return sum(cpu_seconds(daemon.pid) for daemon in lab.daemons.values())


def time_clean_leave(lab: RingLab) -> float:
    """Stop a daemon, and return the microseconds until the others' clients have the new ring."""
    *staying, leaving = lab.nodes
    for n in lab.nodes:
        lab.join(n)
    lab.wait_views()
    time.sleep(SETTLE_SECONDS)
    lab.clients.pop(leaving).close()
    daemon = lab.daemons.pop(leaving)
    start = time.monotonic()
    daemon.terminate()
    lab.wait_views(staying)
    seconds = time.monotonic() - start
    daemon.wait()
    lab.start(leaving)
    lab.wait_views()
    close_clients(lab)
    return seconds * 1e6


def measure_idle_cpu(labs: dict[str, RingLab]) -> dict[str, float]:
    """Return the microseconds that a daemon of each ring uses in a second, in the same interval."""
    before = {name: _sum_cpu_seconds(lab) for name, lab in labs.items()}
    time.sleep(IDLE_SECONDS)
    return {
        name: (_sum_cpu_seconds(lab) - before[name]) * 1e6 / IDLE_SECONDS / len(lab.nodes)
        for name, lab in labs.items()
    }


def measure_memory(lab: RingLab) -> float:
    """Return the resident MB of a daemon together with its children, such as the crash dumper."""
    return statistics.mean(
        sum(map(resident_mb, [daemon.pid, *list_children(daemon.pid)]))
        for daemon in lab.daemons.values()
    )
