"""Scenario commands for gray faults, on a cluster created with `nodes ... ust` or `knet`.

The availability checkers know only the faults that `degrade` injects, and daemons that are down.
"""

from collections.abc import Callable
from typing import Final

from tests.simulation.scenario_env import ScenarioEnv, grouped
from unisono._base.ids import MS


def degrade(env: ScenarioEnv, args: list[str]) -> None:
    """Inject a gray fault. `gray.fault.parse_fault` lists the kinds.

    Usage: `degrade KIND NODES [VALUE...] [in | out] [peers=NODES] [link=N]`
    """
    env.gray_cluster.degrade(" ".join(args))


def restore(env: ScenarioEnv, args: list[str]) -> None:
    """Repair the gray fault that was injected with the same arguments, or all of them.

    Usage: `restore [KIND NODES ...]`
    """
    env.gray_cluster.restore(" ".join(args))


def service(env: ScenarioEnv, args: list[str]) -> list[str]:
    """Report what clients have observed since the last `service` command.

    The longest gap in commits is printed only if it exceeds MS.

    Usage: `service N[,N] MS`
    """
    meter, facts = env.gray_cluster.meter, []
    for host in env.hosts(args[0]):
        report = meter.report(host.node)
        gap_ms = report.longest_gap_ns // MS
        gap = f"gaps within {args[1]} ms" if gap_ms <= int(args[1]) else f"gap of {gap_ms} ms"
        members = ",".join(map(str, report.members)) or "-"
        counts = f"ring_changes={report.ring_changes} quorum_losses={report.quorum_losses}"
        facts.append((str(host.node), f"{gap}, {counts} members={members}"))
    meter.reset()
    return grouped(facts)


COMMANDS: Final[dict[str, Callable[[ScenarioEnv, list[str]], list[str] | None]]] = {
    "degrade": degrade,
    "restore": restore,
    "service": service,
}
