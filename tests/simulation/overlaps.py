"""Runs in which two nodes stop or start at almost the same time, so that ring changes overlap.

The network delays packets, but loses none. The other nodes must therefore never be reported as
down, and every change must end in one ring of the running nodes.
"""

from functools import partial
from random import Random
from typing import Final

from tests.simulation.gray.cluster import GrayCluster, gray_cluster
from tests.simulation.gray.deployment import Deployment
from unisono._base.ids import MS, SECOND, NodeId
from unisono.testing.simulator.checkers import Violation, group_checkers, ring_checkers
from unisono.testing.simulator.trace import Installed

ROUNDS: Final = 6
LAN_HOP_NS: Final = MS // 8
CHANGE_ROTATIONS: Final = 8
"""About how often the commit token and the token rotate until a ring is installed."""


def _require_presence(bystanders: set[NodeId], view: Installed) -> None:
    if not bystanders.isdisjoint(view.left):
        raise Violation("bystanders stay", view.time, str(view))


def run_overlaps(seed: int, *, has_senders: bool = False) -> GrayCluster:
    """Stop and start two nodes repeatedly, one during the other's ring change. Raises Violation.

    With `has_senders`, the nodes take turns to send, so that a change can find the token lent.
    """
    random = Random(seed)
    nodes = [NodeId(number) for number in range(1, random.randint(4, 6) + 1)]
    pair = random.sample(nodes, 2)
    delay_ms = random.choice((0, 2, 10, 40))
    # Fast failover is for networks on which a rotation takes a fraction of its timeout.
    failover_ms = random.choice((None, 400)) if delay_ms <= 2 else None
    deployment = Deployment(random.choice(("knet", "ust")), failover_ms)
    checkers = [*ring_checkers(), *group_checkers()]
    cluster = gray_cluster(nodes, deployment, seed=seed, checkers=checkers)
    if has_senders:
        cluster.probes_in_turn = True
    else:
        cluster.stop_probes()
    cluster.form()
    cluster.trace.listen(Installed, partial(_require_presence, {*nodes} - {*pair}))
    if delay_ms:
        cluster.degrade(f"delay all {delay_ms} out")
    change_ns = CHANGE_ROTATIONS * len(nodes) * (LAN_HOP_NS + delay_ms * MS)
    for _ in range(ROUNDS):
        first, second = random.sample(pair, 2)
        _stop_or_start(cluster, first)
        if random.random() < 0.9:  # or else the next round has a stop and a start
            cluster.run_until(cluster.now + random.randrange(change_ns))
            _stop_or_start(cluster, second)
        cluster.run_until(cluster.now + 2 * change_ns)
        if not cluster.run_until_converged(cluster.now + 10 * SECOND):
            raise cluster.liveness.fail(cluster.now, "the running nodes did not form a ring")
    return cluster


def _stop_or_start(cluster: GrayCluster, node: NodeId) -> None:
    if cluster.nodes[node].running:
        cluster.degrade(f"stop {node}")
    else:
        cluster.restore(f"stop {node}")
