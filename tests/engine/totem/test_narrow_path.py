"""Tests of a path that drops large packets, on a transport that does not measure its paths."""

from dataclasses import replace

import pytest

from tests.simulation.campaign_cluster import CampaignCluster
from tests.simulation.gray.deployment import Deployment
from unisono._base.ids import MS, SECOND, NodeId
from unisono._base.log_events import LogEvent
from unisono.testing.simulator.checkers import ring_checkers
from unisono.testing.simulator.network import NetworkOptions

pytestmark = pytest.mark.long
each_direction = pytest.mark.parametrize("direction", ["in", "out", "in and out"])


def narrowed(count: int, direction: str, path_bytes: int = 576, netmtu: int = 0) -> CampaignCluster:
    """Return a formed ring on udpu, in which the path of the last node has just become narrow."""
    nodes = [NodeId(number) for number in range(1, count + 1)]
    settings = Deployment("udpu").settings(nodes).ring
    cluster = CampaignCluster(
        nodes,
        seed="narrow",
        settings=replace(settings, net_mtu_bytes=netmtu or settings.net_mtu_bytes),
        options=NetworkOptions(),
        checkers=ring_checkers(),
    )
    for node in nodes:
        cluster.start(node)
    assert cluster.run_until_converged(30 * SECOND)
    for peer in nodes[:-1]:
        for name, link in {"in": (peer, nodes[-1]), "out": (nodes[-1], peer)}.items():
            if name in direction:
                cluster.set_network_of_pair(*link, datagram_bytes_max=path_bytes - 28)
    return cluster


def assert_delivers(cluster: CampaignCluster, size: int, messages: int) -> None:
    """Let the nodes take turns to send, and check that the same ring delivers it all promptly."""
    views = cluster.trace.counts["Installed"]
    for _ in range(messages):
        for node in cluster.nodes:
            cluster.send(node, size, safe=False)
        cluster.run_until(cluster.now + MS // 4)
    is_settled = cluster.run_until_settled(cluster.now + 5 * SECOND)
    assert LogEvent.FAILED_TO_RECEIVE not in cluster.world.log_events
    assert cluster.trace.counts["Installed"] == views
    assert is_settled


@each_direction
@pytest.mark.parametrize("count", [2, 3, 5])
def test_narrow_path_costs_no_member(count: int, direction: str) -> None:
    cluster = narrowed(count, direction)
    assert_delivers(cluster, 1_200, messages=1)
    assert_delivers(cluster, 20_000, messages=3)


@each_direction
def test_cargo_does_not_keep_the_token_from_a_narrow_path(direction: str) -> None:
    cluster = narrowed(3, direction)
    for _ in range(5):
        assert_delivers(cluster, 200, messages=20)
    assert cluster.world.log_events[LogEvent.TOKEN_LOADED]


@each_direction
def test_jumbo_frames_pass_a_tunnel(direction: str) -> None:
    assert_delivers(narrowed(3, direction, 1_400, netmtu=8_982), 20_000, messages=3)


@each_direction
def test_ring_recovers_its_messages_over_a_narrow_path(direction: str) -> None:
    cluster = narrowed(4, direction)
    for node in cluster.nodes:
        cluster.send(node, 5_000, safe=True)
    cluster.run_until(cluster.now + 5 * MS)
    cluster.kill(NodeId(2))
    assert cluster.run_until_settled(cluster.now + 15 * SECOND)
    assert LogEvent.FAILED_TO_RECEIVE not in cluster.world.log_events


def test_wide_path_gets_no_slices_for_ordinary_loss() -> None:
    cluster = narrowed(3, direction="")
    cluster.set_network(loss=0.02)
    assert_delivers(cluster, 1_200, messages=100)
    assert cluster.world.log_events[LogEvent.MESSAGE_RETRANSMITTED]
    assert LogEvent.MESSAGE_SLICED not in cluster.world.log_events
