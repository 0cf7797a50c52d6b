"""The table "idle": the CPU time of three members that have no client, beside etcd's."""

import time
from itertools import pairwise
from typing import Final

from bench.applications import report
from bench.applications.systems import SECONDS_MAX, Plan, Servers, open_launcher
from tests.rigs.processes.usage import cpu_seconds
from unisono import blocking

SETTLING_SECONDS: Final = 15.0


def _sample(servers: Servers) -> tuple[float, float]:
    """Return the time, and the mean CPU seconds of the servers."""
    if any(each.poll() is not None for each in servers.processes):
        raise SystemExit("bench: an idle server has exited")
    used = [cpu_seconds(each.pid) for each in servers.processes]
    return time.monotonic(), sum(used) / len(used)


def measure(plan: Plan) -> report.Results:
    """Measure both products in the same intervals."""
    with open_launcher(plan) as launcher:
        members = launcher.members(tls=False)
        systems = {report.CURRENT: members, report.ETCD: launcher.etcd_servers(plan.programs)}
        for address in members.addresses:
            with blocking.connect(address, timeout=SECONDS_MAX) as cluster:
                cluster.open("visits", blocking.Counter).add()
        time.sleep(SETTLING_SECONDS)
        samples = {name: [_sample(servers)] for name, servers in systems.items()}
        for _ in range(plan.rounds):
            time.sleep(plan.seconds)
            for name, servers in systems.items():
                samples[name].append(_sample(servers))
    rounds = {
        name: [(new - old) / (end - start) * 1e6 for (start, old), (end, new) in pairwise(each)]
        for name, each in samples.items()
    }
    return {report.IDLE: report.collect("µs", rounds)}
