"""Exhaustive runs in which links between particular nodes are cut in one or both directions.

There are no other faults: every packet on an intact link arrives after a short, fixed delay.
"""

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import combinations, permutations
from typing import Final, TypeAlias

from tests.simulation.campaign_cluster import CampaignCluster, SecureCampaignCluster
from tests.simulation.checkers.availability import is_probe_commit
from tests.simulation.checkers.cuts import (
    STABILISE_TIMEOUTS,
    SingleQuorum,
    StableMajority,
)
from tests.simulation.clients import SimulatedIpc, ipc_of
from tests.simulation.gray.clients import Probe, poll_probes
from unisono._base.ids import MS, NodeId
from unisono.engine.services import ServiceManager
from unisono.testing.simulator.checkers import Checker, Violation, group_checkers, ring_checkers
from unisono.testing.simulator.cluster import engine_settings, ring_settings
from unisono.testing.simulator.network import NetworkOptions
from unisono.testing.simulator.secure_cluster import SecureOptions
from unisono.testing.simulator.trace import GroupCommitted

Cut: TypeAlias = tuple[NodeId, NodeId]
"""A (source, target) pair for which all packets are dropped."""
TOKEN_MS: Final = 1_000
_QUIET: Final = NetworkOptions(delay_min_ns=100_000, delay_mean_ns=0)
_FORMING_NS: Final = 10_000 * MS
_WRITE_NS: Final = 550 * MS


def one_way_cuts(count: int, maximum: int) -> Iterator[tuple[Cut, ...]]:
    """Yield every combination of 1 to `maximum` one-way cuts among `count` nodes."""
    directions = [(NodeId(a), NodeId(b)) for a, b in permutations(range(1, count + 1), 2)]
    for size in range(1, maximum + 1):
        yield from combinations(directions, size)


def has_majority(count: int, cuts: Sequence[Cut]) -> bool:
    """Return True if a majority of the nodes remains fully connected despite the cuts."""
    return any(
        not any(source in chosen and target in chosen for source, target in cuts)
        for chosen in combinations(range(1, count + 1), count // 2 + 1)
    )


class _Writers:
    """A probe on every node. The ring may keep a broken pair only as long as it can deliver."""

    def __init__(self, cluster: CampaignCluster, *, in_turn: bool) -> None:
        self._cluster = cluster
        self._in_turn = in_turn
        self._probes = {
            node: Probe(ipc_of(cluster, node), cluster.payload_generator) for node in cluster.nodes
        }
        self._served: set[NodeId] = set()
        cluster.trace.listen(GroupCommitted, self._on_commit)

    def run(self, duration_ns: int) -> set[NodeId]:
        """Write for this long, and return the nodes that have committed."""
        self._served = set()
        for _ in range(duration_ns // _WRITE_NS):
            poll_probes(self._probes.values(), self._cluster.scheduler, in_turn=self._in_turn)
            self._cluster.run_until(self._cluster.now + _WRITE_NS)
        return {*self._served}

    def _on_commit(self, record: GroupCommitted) -> None:
        self._probes[record.process.node].on_commit()
        if is_probe_commit(record):
            self._served.add(record.process.node)


def run_cuts(
    count: int, cuts: Sequence[Cut], *, is_secure: bool, overlap_ns: int = 0, in_turn: bool = False
) -> CampaignCluster:
    """Form a ring, apply the cuts and heal them, checking each phase. Raises Violation.

    Two rings may be quorate for `overlap_ns`, by default for the token and consensus timeouts.
    """
    settings = ring_settings(TOKEN_MS)
    timeouts = settings.token_timeout_ns + settings.consensus_ns
    nodes = [NodeId(number) for number in range(1, count + 1)]
    cluster_class = (
        partial(
            SecureCampaignCluster,
            secure_options=SecureOptions(ping_interval_ns=100 * MS, ping_timeout_ns=400 * MS),
        )
        if is_secure
        else CampaignCluster
    )
    cluster = cluster_class(
        nodes,
        seed="cuts",
        settings=settings,
        options=_QUIET,
        checkers=ring_checkers() + group_checkers(),
        create_services=lambda node, ring: ServiceManager(
            engine_settings(node, nodes, ring, votequorum=True)
        ),
    )
    cluster.ipc = {node: SimulatedIpc(host) for node, host in cluster.nodes.items()}
    cut_checkers: list[Checker] = [SingleQuorum(overlap_ns or timeouts)]
    if must_serve := is_secure and has_majority(count, cuts):
        cut_checkers.append(StableMajority(timeouts))
    for checker in cut_checkers:
        checker.attach(cluster.trace)
    for node in nodes:
        cluster.start(node)
    assert cluster.run_until_converged(cluster.now + _FORMING_NS)
    cluster.run_until(cluster.now + settings.token_timeout_ns)
    for source, target in cuts:
        cluster.cut_one_way(source, target)
    writers = _Writers(cluster, in_turn=in_turn)
    writers.run(STABILISE_TIMEOUTS * timeouts)
    served = writers.run(timeouts)
    if must_serve and 2 * len(served) <= count:
        raise Violation("service", cluster.now, f"only nodes {sorted(served)} commit")
    for checker in cut_checkers:
        checker.conclude(cluster.now)
    cluster.heal()
    cluster.run_until_settled(cluster.clear_faults(_QUIET))
    cluster.conclude()
    return cluster
