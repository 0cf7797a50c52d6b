"""The table "targets": durable members beside etcd, with the ratio that each row should reach."""

import os
import sys
from collections.abc import Iterable, Sequence
from typing import Any, Final

from bench import stores
from bench.applications import fleet, report
from bench.applications.fleet import Fleet, Plan
from bench.applications.systems import Lab, Servers, client_libraries, measure_row
from bench.applications.workloads import HAND_OVER, ROWS

ZONE_RTT_SECONDS: Final = 0.02
ZONE_SESSIONS: Final = 3_000
CLIENT_TARGETS: Final = {"one write": 1.0, "lock and unlock": 0.5, "set 10 kB of bytes": 2.0}


def measure(plan: Plan) -> report.Results:
    """Measure every row. The one with zones needs root, and has no figures otherwise."""
    results: report.Results = {}
    for part in (_measure_workers, _measure_zones, _measure_client):
        with fleet.durable_lab(plan) as lab:
            results |= part(lab, plan)
    return results


def _compare(
    fleets: dict[str, Fleet], plan: Plan, rounds: Iterable[Sequence[int]], row: str, target: float
) -> dict[str, Any]:
    return fleet.alternate(fleets, plan.seconds, rounds)[row] | {"target": target}


def _measure_workers(lab: Lab, plan: Plan) -> report.Results:
    servers = {report.CURRENT: lab.members(tls=False), "etcd": lab.etcd_servers(plan.programs)}
    fleets = fleet.start_fleets(lab, servers, fleet.WORKERS, plan.sessions)
    everyone = [range(fleet.WORKERS)] * plan.repeats
    at_each_server = [[0], [1], [2]]
    results = {
        "12 web workers: requests": _compare(fleets, plan, everyone, fleet.RATE, 3),
        "1 web worker: median latency": _compare(fleets, plan, at_each_server, fleet.MEDIAN, 0.8),
    }
    for each in fleets.values():
        each.verify()
    return results


def _measure_zones(lab: Lab, plan: Plan) -> report.Results:
    """Give each server and its worker a network namespace, and delay the traffic between them."""
    name = f"3 web workers in zones, {ZONE_RTT_SECONDS * 1e3:g} ms round trip: median latency"
    target = 0.85
    if os.geteuid():
        print("bench: the row with zones is not run, because it needs root", file=sys.stderr)
        return {name: {"unit": fleet.UNITS[fleet.MEDIAN], "figures": {}, "target": target}}
    with stores.Etcd(3, plan.data) as zones:
        for n in zones.nodes:
            zones.add_delay_line(n)(ZONE_RTT_SECONDS / 2)
        zones.start(plan.programs.directory / "usr/bin/etcd")
        ports, library = [stores.ETCD_CLIENT_PORT] * 3, client_libraries(plan.programs)
        servers = {
            report.CURRENT: lab.members(tls=False, network=zones.network),
            "etcd": Servers([*zones.servers.values()], ports, library, zones.network),
        }
        fleets = fleet.start_fleets(lab, servers, 3, ZONE_SESSIONS)
        return {name: _compare(fleets, plan, [range(3)] * plan.repeats, fleet.MEDIAN, target)}


def _measure_client(lab: Lab, plan: Plan) -> report.Results:
    systems = {report.CURRENT: lab.client(tls=True), "etcd": lab.etcd(plan.programs)}
    for system in systems.values():
        system.measure(HAND_OVER, 0.1)  # fails unless the lock excludes
    return {
        f"TLS client: {row.name}": measure_row(row, systems, plan.seconds / 2, plan.repeats)
        | {"target": CLIENT_TARGETS[row.name]}
        for row in ROWS
        if row.name in CLIENT_TARGETS
    }
