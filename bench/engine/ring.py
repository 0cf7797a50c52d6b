"""Throughput and latency measurements on Corosync and Unisono rings.

The reference is Debian's Corosync 3.1.7 with libcpg clients (cpg_load.c). Both rings run side
by side with their default scheduling and are measured alternately, so that background load affects
them equally. Every wait has a timeout. In each row, a rolling CRC verifies that all clients
saw the same delivery order.
"""

import statistics
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from bench.results import Metrics
from tests.rigs.namespaces.network import add_loss
from tests.rigs.namespaces.ring import RingLab
from tests.rigs.namespaces.secure import encrypted_corosync, secure
from tests.rigs.processes.usage import busy_seconds, cpu_seconds, resident_mb

BENCH_DIR: Final = Path(__file__).resolve().parent

NODES: Final = 3
GROUP: Final = "load"
START_DELAY_NS: Final = 50_000_000
ROW_SECONDS_MAX: Final = 100
DEFAULT_TIMERS: Final = {"token": None, "token_coefficient": None}
STREAM: Final = [sys.executable, str(BENCH_DIR / "stream_load.py")]


@dataclass(frozen=True)
class Client:
    """A load generator and the ring that it runs on; one column of the table."""

    name: str
    lab: RingLab
    argv: tuple[str, ...]


@dataclass(frozen=True)
class Row:
    """A workload: a throughput test if `gap_us` is None, otherwise a latency test."""

    size: int
    senders: int
    seconds: float = 1.5
    count: int = 0
    gap_us: int | None = None

    @property
    def name(self) -> str:
        size = f"{self.size} B" if self.size < 1000 else f"{self.size // 1000} kB"
        if self.gap_us is not None:
            if self.senders > 1:
                return f"{size}, {self.senders} send and wait"
            return f"{size} alone, " + (
                f"every {self.gap_us // 1000} ms" if self.gap_us else "back to back"
            )
        return f"{size}, {'one sends' if self.senders == 1 else 'all send'}"

    def arguments(self, node: int, nodes: int) -> list[str]:
        mode, pace = ("tput", self.seconds) if self.gap_us is None else ("ping", self.gap_us)
        is_sender = int(node <= self.senders)
        numbers = (nodes, self.senders, is_sender, self.size, pace, self.count)
        return [mode, *map(str, numbers)]


def measure(client: Client, row: Row) -> Metrics:
    """Run one workload once and return the metrics of the slowest client.

    The `same` entry is True if all clients saw the same delivery order.
    """
    lab = client.lab
    for n in lab.nodes:
        lab.join(n, [*client.argv, *row.arguments(n, len(lab.nodes))])
    members = list(lab.clients.values())
    lab.wait("ready", lambda: all(c.last("ready") for c in members), 60)
    daemons, clients = [d.pid for d in lab.daemons.values()], [c.pid for c in members]
    start = time.monotonic_ns() + START_DELAY_NS
    all_before, before = busy_seconds(), [cpu_seconds(pid) for pid in daemons + clients]
    for member in members:
        member.write_command(f"go {start}")
    lab.wait(row.name, lambda: all(c.last("result") for c in members), ROW_SECONDS_MAX)
    wall = (time.monotonic_ns() - start + START_DELAY_NS) / 1e9
    after = [cpu_seconds(pid) for pid in daemons + clients]
    used = [b - a for a, b in zip(before, after, strict=True)]
    others = (busy_seconds() - all_before - sum(used)) / wall
    results = [result for c in members if (result := c.last("result"))]
    pings = [event for c in members if (event := c.last("ping"))]
    for member in members:
        member.close()
    lab.clients.clear()
    delivered, span = results[0]["delivered"], max(r["span_s"] for r in results)
    metrics: Metrics = {
        "same": len({(r["delivered"], r["crc"]) for r in results}) == 1,
        "delivered": delivered,
        "daemon_us_per_message": round(statistics.mean(used[: len(daemons)]) / delivered * 1e6, 4),
        "cpu_us_per_message": round(sum(used) / delivered * 1e6, 3),
        "other_cores": round(max(0.0, others), 2),
    }
    if row.gap_us is None:
        metrics["messages_s"] = round(delivered / span, 1)
        metrics["mb_s"] = round(results[0]["bytes"] / span / 1e6, 2)
    else:
        metrics |= {key: max(ping[key] for ping in pings) for key in ("p50_us", "p99_us")}
        metrics["round_us"] = round(span / delivered * row.senders * 1e6, 1)
    return metrics


def median(runs: list[Metrics]) -> Metrics:
    """Return the median of each metric. `same` is True only if it was True in every run."""
    medians: Metrics = {"same": all(run["same"] for run in runs)}
    for key in runs[0].keys() - {"same"}:
        medians[key] = statistics.median(run[key] for run in runs)
    return medians


def rows(quick: bool) -> Iterator[Row]:
    """Yield the workloads, shortened if `quick` is set."""
    seconds = 0.5 if quick else 1.5
    for size in (64, 1000, 64_000):
        for senders in (1, NODES):
            yield Row(size, senders, seconds)
    yield Row(64, 1, count=50 if quick else 300, gap_us=10_000)
    yield Row(64, 1, count=300 if quick else 3000, gap_us=0)


def compare(clients: list[Client], table: list[Row], repeats: int) -> dict[str, dict[str, Metrics]]:
    """Measure every row with each client in turn, and return the medians by row and client."""
    measurements: dict[str, dict[str, Metrics]] = {}
    for row in table:
        runs: dict[str, list[Metrics]] = {client.name: [] for client in clients}
        for _ in range(repeats):
            for client in clients:
                runs[client.name].append(measure(client, row))
        measurements[row.name] = {name: median(results) for name, results in runs.items()}
        print(format_row(row, measurements[row.name]), flush=True)
    return measurements


def format_row(row: Row, cells: dict[str, Metrics]) -> str:
    """Format a table row, with each cell's ratio to the first column in brackets."""
    keys = (
        ("p50_us", "p99_us")
        if row.gap_us is not None
        else ("mb_s" if row.size > 64 else "messages_s",)
    )
    base = next(iter(cells.values()))
    parts = [f"{row.name:26}"]
    for cell in cells.values():
        text = " / ".join(f"{cell[k]:,.0f} ({cell[k] / base[k]:.2f}x)" for k in keys)
        text += f" cpu {cell['cpu_us_per_message']:,.0f}"
        parts.append(f"{text + ('' if cell['same'] else ' ORDER DIFFERS'):>38}")
    return " ".join(parts) + f"  {max(c['other_cores'] for c in cells.values()):.2f}"


def memory(client: Client, messages: int) -> Metrics:
    """Return the daemons' resident memory initially and after each of two runs of `messages`."""

    def sizes() -> list[float]:
        return [round(resident_mb(d.pid), 1) for d in client.lab.daemons.values()]

    metrics: Metrics = {"messages": messages, "before_mb": sizes()}
    for key in ("after_mb", "after_twice_mb"):
        measure(client, Row(64, 1, count=messages))
        metrics[key] = sizes()
    return metrics


def form(kinds: str, *, clear: bool, mtu: int, loss: float = 0, knet: bool = False) -> RingLab:
    """Start a ring of daemons with default timers and scheduling.

    Args:
        kinds: One letter per node, which selects the daemon to run.
        clear: Use unencrypted udpu.
        mtu: MTU of the network, in bytes.
        loss: Percentage of incoming datagrams that each host drops.
        knet: Use encrypted knet for Unisono daemons too, instead of UST.
    """
    system = {"sched_rr": None}
    if clear:
        lab = RingLab(kinds, "udpu", 4, totem=DEFAULT_TIMERS, system=system, group=GROUP, mtu=mtu)
    else:
        factory = encrypted_corosync if knet or kinds.startswith("c") else secure
        lab = factory(kinds, totem=DEFAULT_TIMERS, system=system, group=GROUP, mtu=mtu)
    lab.form()
    for client in lab.clients.values():
        client.close()
    lab.clients.clear()
    if loss:
        add_loss(lab.network, loss / 100)
    return lab


def ratios(measurements: dict[str, dict[str, Metrics]]) -> dict[str, dict[str, Metrics]]:
    """Return each metric divided by its value in the first column."""
    keys = ("messages_s", "mb_s", "p50_us", "p99_us")
    return {
        row: {
            name: {k: round(cell[k] / next(iter(cells.values()))[k], 3) for k in keys if k in cell}
            for name, cell in list(cells.items())[1:]
        }
        for row, cells in measurements.items()
    }
