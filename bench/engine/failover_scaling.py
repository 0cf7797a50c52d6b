"""Measure failover time and message cost in the simulator, for 3 to 64 nodes.

Usage: python -m bench.engine.failover_scaling [NODES...]

The daemons use the secure transport, once with the recommended failover timeout and once with
Corosync's timers. Time is virtual, so the results do not depend on the machine, and they exclude
processing time. The rows of the given cluster sizes are replaced in failover_scaling.json, from
which tools/generate_failover_plot.py draws the figure in the manual.
"""

import argparse
import json
from math import ceil
from pathlib import Path
from random import Random
from statistics import median
from typing import Final, TypedDict

from tests.simulation.gray.cluster import GrayCluster, gray_cluster
from tests.simulation.gray.deployment import Deployment
from unisono._base.ids import MS, SECOND, NodeId
from unisono.engine.config.timers import recommended_timeout_ns
from unisono.engine.net.ust.wire import PacketType
from unisono.testing.simulator.checkers import Liveness
from unisono.testing.simulator.network import packet_type

RESULTS: Final = Path(__file__).with_suffix(".json")
SIZES: Final = (3, 5, 8, 16, 32, 64)
MODES: Final = ("fast", "corosync")
REPEATS: Final = 3
REPEATED_NODES_MAX: Final = 8
"""Larger clusters are slow to simulate and are measured once."""
WRITER: Final = NodeId(1)
WRITE_INTERVAL_NS: Final = 20 * MS
WARM_UP_SECONDS: Final = 2
WARM_UP_PERIODS: Final = 2.5
"""Heartbeats come in bursts, one idle interval apart. A measurement begins between two of them."""
WINDOW_SECONDS_MIN: Final = 2
WINDOW_PERIODS_MIN: Final = 2


class Row(TypedDict):
    """The results for one cluster size and mode. Rates are packets sent per node and second."""

    nodes: int
    mode: str
    failover_ms: int
    """The longest gap in commits when one host goes silent."""
    failover_packets: int
    """All packets that a surviving node sends during that gap, heartbeats included."""
    idle_heartbeats: int
    busy_heartbeats: int


class _Packets:
    """Counts of the packets that the writer's side sends, which is every node but the last."""

    def __init__(self, cluster: GrayCluster) -> None:
        self._senders = len(cluster.nodes) - 1
        self.total = 0.0
        self.heartbeats = 0.0
        cluster.fabric.listeners.append(self._count)

    def _count(self, source: NodeId, _target: NodeId, _link: int, packet: bytes) -> None:
        if source <= self._senders:
            self.total += 1 / self._senders
            if packet_type(packet) is not PacketType.GROUP:
                self.heartbeats += 1 / self._senders


def _heartbeat_rate(cluster: GrayCluster, packets: _Packets, period: float) -> float:
    seconds = period * max(WINDOW_PERIODS_MIN, ceil(WINDOW_SECONDS_MIN / period))
    before = packets.heartbeats
    cluster.wait(seconds)
    return (packets.heartbeats - before) / seconds


def _run(nodes: int, mode: str, seed: int) -> tuple[float, ...]:
    """Return the figures of one run, in the order of the fields of `Row`."""
    deployment = Deployment(
        failover_ms=recommended_timeout_ns(nodes) // MS if mode == "fast" else 0
    )
    cluster = gray_cluster(nodes, deployment, seed=seed, checkers=[Liveness()])
    writer, cluster.probes = cluster.probes[WRITER], {}
    packets = _Packets(cluster)
    cluster.form()
    linked = deployment.settings(list(cluster.nodes)).transport.linked
    assert linked is not None
    period = linked.links[0].idle_interval_ns / SECOND
    cluster.wait(max(WARM_UP_SECONDS, WARM_UP_PERIODS * period))
    idle = _heartbeat_rate(cluster, packets, period)
    cluster.probes, cluster.poll_ns = {WRITER: writer}, WRITE_INTERVAL_NS
    cluster.wait(1 + Random(seed).random() / 2)
    busy = _heartbeat_rate(cluster, packets, period)
    cluster.meter.reset()
    before = packets.total
    cluster.degrade(f"cut {nodes}")
    deadline = cluster.now + 2 * cluster.bounds.detection_ns
    while len(cluster.meter.report(WRITER).members) == nodes and cluster.now < deadline:
        cluster.wait(0.005)
    commits = cluster.meter.report(WRITER).commits
    while (report := cluster.meter.report(WRITER)).commits == commits and cluster.now < deadline:
        cluster.wait(0.005)
    if len(report.members) != nodes - 1 or report.commits == commits or report.quorum_losses:
        raise RuntimeError(f"{nodes} nodes did not fail over by {deadline / SECOND} s: {report}")
    return report.longest_gap_ns / MS, packets.total - before, idle, busy


def measure(nodes: int, mode: str, repeats: int) -> Row:
    """Return the medians of `repeats` runs. Raises RuntimeError if a cluster does not recover."""
    runs = [_run(nodes, mode, seed) for seed in range(1, repeats + 1)]
    gap, cost, idle, busy = (round(median(column)) for column in zip(*runs, strict=True))
    return Row(
        nodes=nodes,
        mode=mode,
        failover_ms=gap,
        failover_packets=cost,
        idle_heartbeats=idle,
        busy_heartbeats=busy,
    )


def _save(row: Row) -> None:
    rows = json.loads(RESULTS.read_text()) if RESULTS.exists() else []
    by_key = {(item["nodes"], item["mode"]): item for item in [*rows, row]}
    lines = ",\n".join(json.dumps(by_key[key]) for key in sorted(by_key))
    RESULTS.write_text(f"[\n{lines}\n]\n")


def main() -> None:
    """Measure the requested cluster sizes and save each row as soon as it is complete."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("nodes", type=int, nargs="*", default=SIZES, help="cluster sizes")
    parser.add_argument("--mode", choices=MODES, help="measure only this mode")
    options = parser.parse_args()
    for nodes in options.nodes:
        for mode in [options.mode] if options.mode else MODES:
            row = measure(nodes, mode, REPEATS if nodes <= REPEATED_NODES_MAX else 1)
            print(json.dumps(row), flush=True)
            _save(row)


if __name__ == "__main__":
    main()
