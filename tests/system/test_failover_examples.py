"""The times that "The rules by example" in docs/explanation/failover.md gives. They are virtual."""

from statistics import median

import pytest

from tests.simulation.gray.cluster import GrayCluster, gray_cluster
from tests.simulation.gray.deployment import Deployment
from unisono._base.ids import SECOND, NodeId
from unisono.testing.simulator.checkers import Liveness

pytestmark = pytest.mark.slow

WRITER = NodeId(2)
FAST, COROSYNC = 400, 0
"""The failover timeout of each mode, in milliseconds."""
SEEDS = range(1, 6)
STEP_SECONDS = 0.01
EARLY_SECONDS = 0.15
"""The page rounds its times up, but by less than this."""


def start(fault: str, failover_ms: int, seed: int) -> GrayCluster:
    cluster = gray_cluster(3, Deployment("ust", failover_ms), seed=seed, checkers=[Liveness()])
    cluster.probes = {WRITER: cluster.probes[WRITER]}
    cluster.form()
    cluster.wait(2)
    cluster.meter.reset()
    cluster.degrade(fault)
    return cluster


def wait_for_members(cluster: GrayCluster, members: set[int]) -> float:
    """Return the seconds until the writer's ring consists of `members`."""
    began = cluster.now
    while set(cluster.meter.members(WRITER)) != members:
        assert cluster.now < began + 20 * SECOND
        cluster.wait(STEP_SECONDS)
    return (cluster.now - began) / SECOND


@pytest.mark.parametrize("failover_ms", [FAST, COROSYNC])
def test_mild_loss_pauses_the_ring_briefly_and_removes_no_node(failover_ms: int) -> None:
    pauses = []
    for seed in SEEDS:
        cluster = start("loss 3 0.1", failover_ms, seed)
        for _ in range(200):
            cluster.wait(0.1)
            assert set(cluster.meter.members(WRITER)) == {1, 2, 3}
        pauses.append(cluster.meter.report(WRITER).longest_gap_ns / SECOND)
    assert max(pauses) <= 0.3, pauses


@pytest.mark.parametrize(
    ("fault", "failover_ms", "removal", "recovery"),
    [
        ("cut 3", FAST, 0.7, 0.2),
        ("cut 3", COROSYNC, 8.1, None),
        ("cut 1 peers=3", FAST, 0.7, None),
        ("cut 1 peers=3", COROSYNC, 8.1, None),
        ("delay 3 250", FAST, 1.7, 0.3),
    ],
)
def test_median_times_to_removal_and_return(
    fault: str, failover_ms: int, removal: float, recovery: float | None
) -> None:
    removals, recoveries = [], []
    for seed in SEEDS:
        cluster = start(fault, failover_ms, seed)
        removals.append(wait_for_members(cluster, {1, 2}))
        if recovery is not None:
            cluster.wait(2)
            cluster.restore()
            recoveries.append(wait_for_members(cluster, {1, 2, 3}))
    assert removal - EARLY_SECONDS < median(removals) < removal + STEP_SECONDS, removals
    if recovery is not None:
        assert recovery - EARLY_SECONDS < median(recoveries) < recovery + STEP_SECONDS, recoveries
