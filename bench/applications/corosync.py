"""The table "corosync": the same libcpg program on three daemons of each product."""

import shutil
from contextlib import ExitStack
from typing import Any, Final

from bench.applications import report
from bench.applications.systems import Plan
from bench.engine.pairs import measure_alternately
from bench.engine.ring import BENCH_DIR, NODES, Client, Row, form
from tests.rigs.namespaces.cpg_client import build
from tests.rigs.namespaces.network import Network, add_loss

RINGS: Final = {
    report.CURRENT: ("u", False),
    report.KNET: ("u", True),
    report.COROSYNC: ("c", True),
}
"""The kind of daemon on each ring, and whether it uses knet."""
LOSSY_FACTOR: Final = 10
"""A lost token stalls a ring, so a run with loss has to be long enough to lose many."""


def split_datagrams(network: Network, *, offload: bool) -> None:
    """Make senders split their batches into datagrams, which a veth would otherwise pass whole.

    With `offload`, receivers join the datagrams again (GRO), as most network cards do.
    """
    for n in network.numbers:
        network.host(n).ip("link set eth0 gso_max_segs 1")
        network.host(n).configure(f"ethtool -K eth0 gro {'on' if offload else 'off'}")
        # A veth bypasses GRO while its peer offers segmentation offload.
        network.switch.configure(f"ethtool -K port{n} tso {'off' if offload else 'on'}")


def measure(plan: Plan) -> report.Results:
    """Measure the rings in paired rounds, first on a perfect network and then with packet loss."""
    if not shutil.which("ethtool"):
        raise SystemExit("bench: the table corosync needs ethtool: install it")
    load, seconds = (str(build(BENCH_DIR / "cpg_load.c")),), plan.seconds
    waiting = Row(64, NODES, count=round(1000 * seconds), gap_us=0)
    clients: dict[str, Client] = {}

    def compare(row: Row, *, offload: bool = False) -> dict[str, Any]:
        for client in clients.values():
            split_datagrams(client.lab.network, offload=offload)
        runs = measure_alternately(clients, row, plan.rounds)
        if not all(run["same"] for each in runs.values() for run in each):
            raise SystemExit(f"bench: the clients disagree on the order in the row {row.name!r}")
        unit, metric = ("/s", "messages_s") if row.gap_us is None else ("µs", "round_us")
        return report.collect(unit, {name: [x[metric] for x in runs[name]] for name in runs})

    with ExitStack() as stack:
        for name, (kind, knet) in RINGS.items():
            lab = stack.enter_context(form(kind * NODES, clear=False, mtu=1500, knet=knet))
            clients[name] = Client(name, lab, load)
        results = {
            "64 B messages, without receive offload": compare(Row(64, 1, seconds)),
            report.OFFLOADED: compare(Row(1000, 1, seconds), offload=True),
            report.STREAM: compare(Row(1000, 1, seconds)),
            report.WAITING: compare(waiting),
        }
        del clients[report.KNET]  # saves a third of the longest row
        for client in clients.values():
            add_loss(client.lab.network, report.LOSS)
        return results | {report.LOSSY: compare(Row(1000, 1, LOSSY_FACTOR * seconds))}
