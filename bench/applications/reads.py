"""The table "reads": web workers with and without the primary's read lease, beside PostgreSQL."""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from bench.applications import report
from bench.applications.fleet import WORKERS, Fleet
from bench.applications.systems import Plan, open_launcher
from bench.pairs import alternate


class Row(NamedTuple):
    name: str
    workers: int
    reads: int
    """The number of reads before each write."""


SOCKET_ROWS: Final = (
    Row(report.PAGES, WORKERS, 10),
    Row(report.PAGE_ALONE, 1, 10),
)
TLS_ROWS: Final = (Row(report.PAGES_TLS, WORKERS, 10),)


def _measure_row(row: Row, fleets: dict[str, Fleet], plan: Plan) -> dict[str, Any]:
    figure, unit, seconds = report.RATE, "/s", plan.seconds
    if row.workers == 1:
        figure, unit, seconds = report.ALONE, "µs", plan.seconds / 4
    runs = alternate(fleets, lambda x: x.measure(seconds, row.workers, row.reads), plan.rounds)
    return report.collect(unit, {name: [run[figure] for run in runs[name]] for name in runs})


def _measure_rows(rows: Sequence[Row], plan: Plan, *, tls: bool) -> report.Results:
    with open_launcher(plan) as launcher, open_launcher(plan) as second:
        servers = {
            report.CURRENT: launcher.members(tls=tls),
            report.LEASED: second.members(tls=tls),
            report.POSTGRES: launcher.postgres_servers(plan.programs, tls=tls),
        }
        fleets = {name: Fleet(launcher, name, servers[name], plan.sessions) for name in servers}
        results = {row.name: _measure_row(row, fleets, plan) for row in rows}
        for fleet in fleets.values():
            fleet.verify()
    return results


def measure(plan: Plan) -> report.Results:
    """Compare the products, and check their data."""
    return _measure_rows(SOCKET_ROWS, plan, tls=False) | _measure_rows(TLS_ROWS, plan, tls=True)
