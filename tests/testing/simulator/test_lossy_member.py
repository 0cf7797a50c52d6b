"""The figures that docs/explanation/failover.md gives for a member with 50% loss."""

from math import inf
from statistics import median

import pytest

from tests.simulation.gray.cluster import gray_cluster
from tests.simulation.gray.deployment import Deployment
from unisono._base.ids import SECOND, NodeId
from unisono.testing.simulator.checkers import Liveness

WRITER = NodeId(2)


def seconds_to_exclusion(deployment: Deployment, seed: int) -> float:
    """Return how long node 3 stays in the ring, or infinity if that is more than a minute."""
    cluster = gray_cluster(3, deployment, seed=seed, checkers=[Liveness()])
    cluster.probes = {WRITER: cluster.probes[WRITER]}
    cluster.form()
    cluster.degrade("loss 3 0.5")
    for tenths in range(600):
        if 3 not in cluster.meter.members(WRITER):
            return tenths / 10
        cluster.wait(0.1)
    assert cluster.meter.report(WRITER).longest_gap_ns < 3 * SECOND
    return inf


@pytest.mark.slow
@pytest.mark.parametrize(
    ("transport", "failover_ms", "low", "high"),
    [("ust", 400, 1, 4), ("knet", 400, 1, 4), ("ust", 0, 15, 50), ("knet", 0, 60, inf)],
)
def test_median_time_to_exclusion(transport: str, failover_ms: int, low: int, high: float) -> None:
    deployment = Deployment(transport, failover_ms)
    seconds = sorted(seconds_to_exclusion(deployment, seed) for seed in range(1, 10))
    assert low <= median(seconds) <= high, seconds
