"""Tests of congestion control behind a slow switch port, in packet counts and virtual time."""

import pytest

from tests.simulation.bottleneck import BottleneckCluster, Port
from unisono._base.ids import MS, SECOND, NodeId
from unisono._base.log_events import LogEvent
from unisono.engine.totem.congestion import UNUSED_NS_MAX

pytestmark = pytest.mark.long


def fast_port(loss: float = 0) -> Port:
    return Port(1_000, 10_000_000, loss)


def warm_cluster() -> BottleneckCluster:
    """Return a cluster in which node 1 has opened its window far beyond a slow port's queue."""
    cluster = BottleneckCluster()
    assert cluster.transfer(fast_port(), 2, 1) > 700
    return cluster


@pytest.mark.parametrize(
    ("megabits_s", "count", "senders", "all_unisono"),
    [
        (10, 3, [1], True),
        (100, 3, [1], True),
        (100, 3, [1], False),
        (100, 2, [1], True),
        (100, 5, [1, 2, 3, 4], True),
    ],
)
def test_slow_port_is_filled_but_not_flooded(
    megabits_s: int, count: int, senders: list[int], all_unisono: bool
) -> None:
    cluster, port = BottleneckCluster(count, all_unisono=all_unisono), Port(megabits_s)
    assert cluster.transfer(port, 4, *senders) > 0.6 * megabits_s
    assert port.dropped < port.passed / 8


def test_later_sender_is_not_starved() -> None:
    """Node 2 starts later, and always sends into the queue that node 1 has just filled."""
    cluster = BottleneckCluster()
    cluster.offer(8, 1)
    cluster.run_until(cluster.now + 100 * MS)
    cluster.offer(1, 2)
    cluster.run_until(cluster.now + 600 * MS)
    assert cluster.nodes[NodeId(2)].idle
    assert not cluster.nodes[NodeId(1)].idle


@pytest.mark.parametrize(("loss", "megabits_s"), [(0.001, 500), (0.01, 150), (0.05, 30)])
def test_random_loss_does_not_collapse_throughput(loss: float, megabits_s: int) -> None:
    assert BottleneckCluster().transfer(fast_port(loss), 4, 1) > megabits_s


def test_deep_queue_is_not_filled() -> None:
    port = Port(10, 1_500_000)
    assert BottleneckCluster().transfer(port, 3, 1) > 8
    assert port.delay_ns_max < 150 * MS


def test_token_dropped_by_the_port_is_soon_retransmitted() -> None:
    assert BottleneckCluster().transfer(Port(drops_tokens=True), 3, 2) > 25


def test_frames_larger_than_the_queue_get_through() -> None:
    cluster = warm_cluster()
    assert cluster.transfer(Port(queue_bytes=32_000), 1, 1) > 10
    assert cluster.world.log_events[LogEvent.MESSAGE_SLICED]


@pytest.mark.parametrize("is_cut", [False, True])
def test_idle_member_slices_a_frame_only_if_its_sender_cannot_repair_it(is_cut: bool) -> None:
    """Node 1 has a small window, and is the first to see the requests of node 4."""
    cluster = BottleneckCluster(4)
    cluster.transfer(fast_port(), 2, 2)
    if is_cut:
        cluster.cut_one_way(NodeId(2), NodeId(4))
    cluster.transfer(fast_port(0.002), 2, 2)
    assert cluster.world.log_events[LogEvent.MESSAGE_RETRANSMITTED]
    assert (LogEvent.MESSAGE_SLICED in cluster.world.log_events) is is_cut


def test_window_opens_again_after_congestion() -> None:
    cluster = BottleneckCluster()
    cluster.transfer(Port(), 1, 1)
    cluster.transfer(fast_port(), 12, 1)
    before = cluster.datagrams_sent
    assert cluster.transfer(fast_port(), 3, 1) > 700
    assert cluster.datagrams_sent - before < 200


def test_unused_window_expires() -> None:
    cluster, port = warm_cluster(), Port()
    cluster.run_until(cluster.now + UNUSED_NS_MAX + SECOND)
    cluster.transfer(port, 1, 1)
    assert port.dropped < port.passed / 2


@pytest.mark.parametrize("restarts", [False, True])
def test_recovery_does_not_flood_the_port(restarts: bool) -> None:
    cluster, port = warm_cluster(), Port(queue_bytes=32_000)
    cluster.cut_one_way(NodeId(1), NodeId(3))
    cluster.offer(1, 1)
    cluster.run_until(cluster.now + MS)
    cluster.kill(NodeId(1))
    if restarts:
        cluster.heal()
        cluster.start(NodeId(1))
    cluster.network.port = port
    assert cluster.run_until_settled(cluster.now + 12 * SECOND)
    assert port.passed > 500
    assert port.dropped < port.passed / 2
