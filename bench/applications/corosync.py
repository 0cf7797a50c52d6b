"""The table "corosync": the same libcpg program on three daemons of each product."""

from contextlib import ExitStack
from typing import Any, Final

from bench.applications import report
from bench.applications.systems import Plan
from bench.engine.pairs import measure_alternately
from bench.engine.ring import BENCH_DIR, NODES, Client, Row, form, median
from tests.rigs.namespaces.cpg_client import build
from tests.rigs.namespaces.network import add_loss

RINGS: Final = {
    report.CURRENT: ("u", False),
    "Unisono on knet": ("u", True),
    report.COROSYNC: ("c", True),
}
"""The kind of daemon on each ring, and whether it uses knet."""


def measure(plan: Plan) -> report.Results:
    """Measure the rings alternately, first on a perfect network and then with packet loss."""
    load, seconds = (str(build(BENCH_DIR / "cpg_load.c")),), plan.seconds
    paced = Row(64, 1, count=round(100 * seconds), gap_us=10_000)
    waiting = Row(64, NODES, count=round(2000 * seconds), gap_us=0)
    clients: dict[str, Client] = {}

    def compare(row: Row, metric: str = "messages_s") -> dict[str, Any]:
        runs = measure_alternately(clients, row, plan.repeats)
        if not all(run["same"] for each in runs.values() for run in each):
            raise SystemExit(f"bench: the clients disagree on the order in the row {row.name!r}")
        figures = {name: median(each)[metric] for name, each in runs.items()}
        return {"unit": "/s" if row.gap_us is None else "µs", "figures": figures}

    with ExitStack() as stack:
        for name, (kind, knet) in RINGS.items():
            lab = stack.enter_context(form(kind * NODES, clear=False, mtu=1500, knet=knet))
            clients[name] = Client(name, lab, load)
        results = {
            "one node sends 64 B messages": compare(Row(64, 1, seconds)),
            report.STREAM: compare(Row(1000, 1, seconds)),
            "one message every 10 ms: median latency": compare(paced, "p50_us"),
            report.WAITING: compare(waiting, "round_us"),
        }
        for client in clients.values():
            add_loss(client.lab.network, report.LOSS)
        # A lost token stalls a ring for a while, so a run has to be long enough to lose several.
        return results | {report.LOSSY: compare(Row(1000, 1, 3 * seconds))}
