"""Simulated rings with production settings on narrow, dead, lossy and slow links."""

from dataclasses import replace

import pytest

from tests.simulation.gray.cluster import GrayCluster, gray_cluster
from tests.simulation.gray.deployment import Deployment
from unisono._base.ids import MS, NodeId

DEPLOYMENTS = {"ust": Deployment("ust", failover_ms=400), "knet": Deployment("knet")}
pytestmark = [
    pytest.mark.long,
    pytest.mark.parametrize("deployment", DEPLOYMENTS.values(), ids=list(DEPLOYMENTS)),
]


def assert_undisturbed(cluster: GrayCluster, gap_ms: int) -> None:
    """Check that the ring has not changed, and that no node has waited longer than `gap_ms`."""
    for node in cluster.nodes:
        report = cluster.meter.report(node)
        assert report.ring_changes == 0 and report.longest_gap_ns <= gap_ms * MS, (node, report)


@pytest.mark.parametrize("fault", ["mtu 3 1124 in", "mtu all 576"])
def test_ring_survives_shrinking_path(deployment: Deployment, fault: str) -> None:
    cluster = gray_cluster(3, deployment)
    cluster.form()
    cluster.degrade(fault)
    cluster.wait(3)
    assert_undisturbed(cluster, gap_ms=1_000)


@pytest.mark.slow
@pytest.mark.parametrize("direction", ["in", "out"])
def test_member_behind_unusable_path_is_excluded(deployment: Deployment, direction: str) -> None:
    cluster = gray_cluster(3, deployment)
    cluster.form()
    cluster.degrade(f"mtu 3 400 {direction}")
    tolerated_ms = 0 if cluster.bounds.failover_ns else cluster.bounds.detection_ns // MS
    cluster.wait(4 + tolerated_ms / 1_000)
    report = cluster.meter.report(NodeId(1))
    assert report.members == (1, 2) and not report.quorum_losses
    # Small packets get through, so Totem's own timers may first form the same ring again.
    assert report.ring_changes <= (2 if tolerated_ms else 1)
    assert report.longest_gap_ns < (3_000 + tolerated_ms) * MS


def test_newcomer_on_narrow_path_joins_without_delay(deployment: Deployment) -> None:
    cluster = gray_cluster(3, deployment)
    cluster.degrade("mtu 3 576")
    cluster.form([1, 2])
    cluster.start(NodeId(3))
    cluster.wait(3)
    report = cluster.meter.report(NodeId(1))
    assert report.members == (1, 2, 3) and report.longest_gap_ns < 400 * MS


@pytest.mark.parametrize(
    ("mode", "fault"),
    [
        ("passive", "cut 3 link=0"),
        ("passive", "delay 3 3000 out link=0"),
        ("rr", "cut all out link=0"),
    ],
)
def test_ring_moves_to_the_other_link(deployment: Deployment, mode: str, fault: str) -> None:
    cluster = gray_cluster(3, replace(deployment, links=2, link_mode=mode))
    cluster.form()
    cluster.degrade(fault)
    cluster.wait(2)
    assert_undisturbed(cluster, gap_ms=350)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["loss 3 0.2 link=0", "delay 3 80 link=0", "mtu 3 400 link=0"])
def test_degraded_link_stops_delaying_the_ring(deployment: Deployment, fault: str) -> None:
    cluster = gray_cluster(3, replace(deployment, links=2))
    cluster.form()
    cluster.degrade(fault)
    cluster.wait(8 if deployment.transport == "knet" else 4)  # knet sends fewer heartbeats
    cluster.meter.reset()
    cluster.wait(2)
    assert_undisturbed(cluster, gap_ms=120)
