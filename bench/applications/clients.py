"""The tasks of one asyncio process, beside other products or beside an earlier commit."""

from collections.abc import Iterable

from bench.applications import report
from bench.applications.systems import Plan, System, measure_row, open_launcher
from bench.applications.workloads import HAND_OVER, PUBLISHED_ROWS, ROWS, Row


def measure(plan: Plan) -> report.Results:
    """Measure the table "clients"."""
    with open_launcher(plan) as launcher:
        systems = {
            report.CURRENT: launcher.client(tls=False),
            report.TLS: launcher.client(tls=True),
            report.ETCD: launcher.etcd(plan.programs),
            report.REDIS: launcher.redis(plan.programs),
        }
        return _measure_rows(plan, systems, PUBLISHED_ROWS)


def measure_beside(plan: Plan, commit: str, client: str, rows: Iterable[Row]) -> report.Results:
    """Run the same workloads on the working tree and on `commit`.

    The runs use each member in turn, so it does not matter which one has become the primary.
    """
    with open_launcher(plan) as current, open_launcher(plan, commit) as earlier:
        systems = {
            name: launcher.embedded()
            if client == "embedded"
            else launcher.client(tls=client == "tls", tied=True)
            for name, launcher in {report.CURRENT: current, commit: earlier}.items()
        }
        return _measure_rows(plan, systems, rows)


def _measure_rows(plan: Plan, systems: dict[str, System], rows: Iterable[Row]) -> report.Results:
    for system in systems.values():
        system.measure(HAND_OVER, 0.1)  # fails unless the lock excludes
        system.measure(ROWS[0], 2 * plan.seconds)  # lets a client find the primary
    return {row.name: measure_row(row, systems, plan) for row in rows}
