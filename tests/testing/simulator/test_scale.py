"""The load on each node of a large cluster, counted in packets."""

import pytest

from tests.simulation.gray.cluster import GrayCluster, gray_cluster
from tests.simulation.gray.deployment import Deployment
from unisono._base.ids import MS, SECOND, NodeId
from unisono.engine.config.settings import KNET
from unisono.engine.config.timers import recommended_timeout_ns
from unisono.testing.simulator.checkers import Liveness

pytestmark = pytest.mark.long


def slow(*values: object) -> object:
    return pytest.param(*values, marks=pytest.mark.slow)


def fast(nodes: int) -> Deployment:
    return Deployment(failover_ms=recommended_timeout_ns(nodes) // MS)


def idle_cluster(nodes: int, deployment: Deployment) -> GrayCluster:
    cluster = gray_cluster(nodes, deployment, checkers=[Liveness()])
    cluster.stop_probes()
    return cluster


def packet_rate(cluster: GrayCluster, seconds: float) -> float:
    """Wait, and return how many packets the average node has sent per second."""
    packets: list[object] = []
    cluster.fabric.listeners.append(lambda *packet: packets.append(packet))
    cluster.wait(seconds)
    return len(packets) / len(cluster.nodes) / seconds


@pytest.mark.parametrize(
    ("nodes", "deployment", "rate_max"),
    [
        (3, fast(3), 33),
        (12, fast(12), 17),
        (12, Deployment(), 17),
        slow(32, fast(32), 13),
        slow(16, Deployment(KNET), 13),
    ],
)
def test_idle_load_does_not_grow(nodes: int, deployment: Deployment, rate_max: int) -> None:
    cluster = idle_cluster(nodes, deployment)
    cluster.form()
    cluster.wait(2 + nodes * 3 / 4)  # the reports about the new ring are repeated a few times
    assert packet_rate(cluster, 6) <= rate_max


@pytest.mark.parametrize(
    ("nodes", "deployment"),
    [(10, fast(10)), slow(16, Deployment()), slow(16, Deployment(KNET))],
)
def test_slow_processors_form_a_ring_and_calm_down(nodes: int, deployment: Deployment) -> None:
    """Each node needs 6 ms for each packet, and retries must not keep it overloaded."""
    cluster = idle_cluster(nodes, deployment)
    for node, host in cluster.nodes.items():
        cluster.start(node)
        host.slow_down(6 * MS)
        cluster.wait(0.1)
    assert cluster.run_until_converged(cluster.now + 60 * SECOND)
    cluster.wait(8)
    assert packet_rate(cluster, 5) <= 45
    assert cluster.liveness.settled


def test_waiting_for_consensus_causes_no_storm_of_joins() -> None:
    cluster = idle_cluster(12, Deployment())
    cluster.form()
    cluster.degrade("cut 12")
    cluster.wait(cluster.nodes[NodeId(1)].settings.token_timeout_ns / SECOND + 1)
    assert 20 <= packet_rate(cluster, 1) <= 120


def test_failover_is_fast_once_the_first_ring_has_synchronised() -> None:
    cluster = idle_cluster(7, fast(7))
    cluster.form()
    cluster.degrade("cut 7")
    cluster.wait(1.5)
    totem = cluster.nodes[NodeId(1)].totem
    assert totem is not None
    assert len(totem.members) == 6
