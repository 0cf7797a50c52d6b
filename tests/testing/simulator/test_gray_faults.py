"""Tests of the gray faults themselves, and of the oracle that says which nodes are healthy."""

import pytest

from tests.simulation.checkers.availability import Bounds
from tests.simulation.gray.cluster import GrayCluster, gray_cluster
from tests.simulation.gray.deployment import Deployment
from tests.simulation.gray.fault import parse_fault
from tests.simulation.gray.oracle import Oracle
from tests.simulation.plan import Request, draw_plan
from tests.simulation.plan_text import read_plan, write_plan
from tests.simulation.shrink_moves import without_node
from tests.support.cases import in_one_test
from unisono._base.ids import MS, SECOND, NodeId
from unisono.testing.simulator.checkers import Liveness

NODES = [NodeId(node) for node in range(1, 6)]
ONE, TWO, THREE = NODES[:3]
FAST, TOLERANT = Bounds(failover_ns=400 * MS), Bounds()


@in_one_test(
    ("text", "message"),
    [
        ("melt 1", "expected KIND NODES"),
        ("delay 1", "takes 1 positive values"),
        ("loss 1 -0.5", "takes 1 positive values"),
        ("stutter 1 600 500", "period must be longer"),
        ("cut 4", "unknown node 4"),
        ("cut 1 link=1", "unknown link"),
    ],
)
def test_invalid_fault_is_rejected(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        gray_cluster(3, Deployment(), checkers=[]).degrade(text)


@in_one_test(
    ("faults", "bounds", "healthy", "is_viable"),
    [
        (["delay 3 3000 out"], FAST, "1245", True),
        (["cut 1 peers=2"], FAST, "345", True),
        (["cut 1,2 peers=4,5"], FAST, "3", True),
        (["cut 1 peers=2", "cut 1 peers=3"], FAST, "45", True),
        (["neighbours all"], FAST, "", False),
        (["cut all link=0", "greedy_client 1", "loss all 0.01"], FAST, "12345", True),
        (["cut all link=0", "delay 3 300 link=1"], FAST, "1245", True),
        (["crash 1,2", "loss 3 0.15"], FAST, "345", True),
        (["loss 3 0.2"], TOLERANT, "1245", True),
        (["crash 1,2", "delay 3 80"], FAST, "", True),
        (["flap 3 450 900"], TOLERANT, "12345", True),
        (["stutter 3 900 1200"], TOLERANT, "1245", True),
        (["pause all 60000"], TOLERANT, "12345", True),
        (["crash 1,2", "loss 3 0.5"], FAST, "", False),
        (["pause 2 1900"], FAST, "1345", True),
        (["pause 2 1900"], TOLERANT, "12345", True),
        (["pause 2 1900", "crash 1"], TOLERANT, "345", True),
    ],
)
def test_oracle_finds_the_healthy_nodes(
    faults: list[str], bounds: Bounds, healthy: str, is_viable: bool
) -> None:
    oracle = Oracle(NODES, 2, bounds)
    for text in faults:
        oracle.begin(parse_fault(text))
    verdict = oracle.judge(0)
    assert (verdict.healthy, verdict.is_viable) == (set(map(int, healthy)), is_viable)


def test_repaired_fault_counts_for_one_outage() -> None:
    oracle, fault = Oracle(NODES, 1, FAST), parse_fault("cut 3")
    oracle.begin(fault)
    oracle.end(fault, SECOND)
    assert THREE not in oracle.judge(SECOND + FAST.outage_ns - 1).healthy
    assert THREE in oracle.judge(SECOND + FAST.outage_ns).healthy


def transit_ms(cluster: GrayCluster, source: NodeId, link: int, size: int) -> int | None:
    """Return how long a packet takes to reach node 2, or None if it is lost."""
    arrivals, sent_at = [], cluster.now
    cluster.fabric.attach(TWO, lambda *_: arrivals.append(cluster.now))
    cluster.fabric.send(source, TWO, link, bytes(size))
    cluster.wait(1)
    return (arrivals[0] - sent_at) // (10 * MS) * 10 if arrivals else None


def test_overlapping_faults_add_up_and_are_repaired_separately() -> None:
    cluster = gray_cluster(3, Deployment(links=2), checkers=[])
    for text in ("delay 1 100 out", "delay 2 30 link=1", "mtu 3 1028"):
        cluster.degrade(text)
    assert [transit_ms(cluster, ONE, link, 1_400) for link in (0, 1)] == [100, 130]
    assert [transit_ms(cluster, THREE, 0, size) for size in (1_000, 1_001)] == [0, None]
    cluster.restore("delay 1 100 out")
    assert transit_ms(cluster, ONE, 1, 1_400) == 30
    cluster.restore()
    cluster.degrade("flap 1 1500 2500")
    assert [transit_ms(cluster, ONE, 0, 100) for _ in range(4)] == [None, None, 0, None]


@pytest.mark.long
def test_meter_reports_the_gap_and_the_lost_quorum() -> None:
    cluster = gray_cluster(3, Deployment(failover_ms=0, token_ms=300), checkers=[Liveness()])
    cluster.form()
    cluster.degrade("cut 3")
    cluster.wait(2)
    majority, minority = cluster.meter.report(ONE), cluster.meter.report(THREE)
    assert (majority.ring_changes, majority.quorum_losses, majority.members) == (1, 0, (1, 2))
    assert 300 * MS < majority.longest_gap_ns == majority.stalled_ns < SECOND
    assert (minority.longest_gap_ns, minority.quorum_losses) == (2 * SECOND, 1)


def test_gray_plans_can_be_written_and_shrunk() -> None:
    for seed in range(30):
        plan = draw_plan(Request(seed, nodes=4, profile="gray"))
        assert read_plan(write_plan(plan)) == plan
        for fault in without_node(plan, TWO).faults:
            parsed = parse_fault(" ".join(fault.arguments))
            assert TWO not in (*parsed.nodes, *parsed.peers)
