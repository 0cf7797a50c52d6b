"""Which failover mode a daemon uses, and how its status explains that."""

import pytest

from tests.simulation.gray.cluster import gray_cluster
from tests.simulation.gray.deployment import Deployment
from unisono._base.ids import Nanos, NodeId
from unisono.engine.ring_interface import LeasesRefused
from unisono.engine.services import ServiceManager
from unisono.testing.simulator.checkers import Liveness

NODES = NodeId(1), NodeId(2), NodeId(3)


@pytest.mark.parametrize(
    ("failover_ms", "is_refused", "timeout_ms", "reason"),
    [
        (None, False, 0, "totem.failover_timeout is not set"),
        (0, False, 0, "totem.failover_timeout is 0"),
        (400, False, 400, "totem.failover_timeout is set"),
        (400, True, 0, "another member runs Corosync, or has fast failover off"),
    ],
)
def test_status_explains_the_mode(
    failover_ms: int | None, is_refused: bool, timeout_ms: int, reason: str
) -> None:
    services = ServiceManager(Deployment(failover_ms=failover_ms).settings(NODES))
    services.submit(LeasesRefused(is_refused), Nanos(0))
    status = services.status()
    assert (status["failover_timeout_ms"], status["failover_reason"]) == (timeout_ms, reason)


@pytest.mark.parametrize("transport", ["ust", "knet"])
def test_outage_shorter_than_the_token_timeout_costs_no_quorum_by_default(transport: str) -> None:
    """With `wait_for_all` and a node under repair, a ring that broke would never regain quorum."""
    deployment = Deployment(transport, quorum=("wait_for_all: 1",))
    cluster = gray_cluster(3, deployment, checkers=[Liveness()])
    cluster.form()
    cluster.stop_probes()
    cluster.degrade("stop 3")
    cluster.wait(3)
    cluster.degrade("cut all")
    cluster.wait(2)
    cluster.restore("cut all")
    cluster.wait(5)
    for node in NODES[:2]:
        report = cluster.meter.report(node)
        assert (report.members, report.quorum_losses) == ((1, 2), 0)
