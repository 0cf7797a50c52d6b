"""A member fails while another node is excluded, compared with the same failure in a whole ring."""

from functools import cache, partial
from itertools import product
from typing import Final, NamedTuple

import pytest

from tests.simulation.gray.cluster import GrayCluster, gray_cluster
from tests.simulation.gray.deployment import Deployment
from tests.support.known_failures import xfail_at_rate
from unisono._base.ids import MS, SECOND, NodeId
from unisono.testing.simulator import trace
from unisono.testing.simulator.checkers import Liveness

VICTIM: Final = NodeId(1)
"""The representative, and the other end of the broken pair."""
WITNESS: Final = NodeId(2)
DELAY_MS: Final = 300
EXCLUDED: Final = {
    "lossy": "loss {} 0.5",
    "slow": f"delay {{}} {DELAY_MS}",
    "pair": "cut {} peers=1",
    "dead": "crash {}",
}
SECOND_FAULTS: Final = {"crashes": "crash 1", "goes-silent": "cut 1", "leaves": "stop 1"}
MODES: Final = {
    "knet-timers": Deployment("knet", failover_ms=0, token_ms=1_000),
    "knet-fast": Deployment("knet", failover_ms=400),
    "ust-timers": Deployment("ust", failover_ms=0, token_ms=1_000),
    "ust-fast": Deployment("ust", failover_ms=400),
}
FORMATION_NS: Final = 16 * DELAY_MS * MS
"""The eight round trips in which the slow node is called back, commits and recovers."""
MARGIN_NS: Final = 300 * MS
"""The token's position and the phase of the pings differ between the two runs."""


class Outcome(NamedTuple):
    """What the witness observes after the failure."""

    elapsed_ns: int
    """The time until it installs a ring without the failed member."""
    members: tuple[NodeId, ...]
    quorum_losses: int


def exclude(cluster: GrayCluster, fault: str) -> None:
    cluster.degrade(fault)
    deadline = cluster.now + 60 * SECOND
    while len(cluster.meter.report(WITNESS).members) == len(cluster.nodes):
        assert cluster.now < deadline, f"{fault} has excluded no node"
        cluster.wait(0.1)
    cluster.wait(3)
    members = cluster.meter.report(WITNESS).members
    assert members == tuple(cluster.nodes)[:-1], f"members after the exclusion: {members}"


@cache
def fail(count: int, mode: str, second: str, excluded: str = "", seed: int = 1) -> Outcome:
    cluster = gray_cluster(count, MODES[mode], seed=seed, checkers=[Liveness()])
    cluster.probes = {WITNESS: cluster.probes[WITNESS]}
    cluster.form()
    if excluded:
        exclude(cluster, EXCLUDED[excluded].format(count))
    rings: list[trace.Installed] = []

    def on_installed(record: trace.Installed) -> None:
        if record.regular and record.process.node == WITNESS and VICTIM not in record.members:
            rings.append(record)

    cluster.trace.listen(trace.Installed, on_installed)
    cluster.meter.reset()
    start = cluster.now
    cluster.degrade(SECOND_FAULTS[second])
    assert cluster.scheduler.run_until(start + 30 * SECOND, lambda: bool(rings))
    cluster.wait(0.1)
    losses = cluster.meter.report(WITNESS).quorum_losses
    return Outcome(rings[0].time - start, rings[0].members, losses)


def cases(*quick: str) -> list[object]:
    """Return every mode with every second fault. Those not listed in `quick` are slow."""
    return [
        pytest.param(mode, second, marks=getattr(pytest.mark, speed))
        for mode, second in product(MODES, SECOND_FAULTS)
        for speed in ["long" if f"{mode} {second}" in quick else "slow"]
    ]


each_case = pytest.mark.parametrize(
    ("mode", "second"), cases("knet-timers leaves", "ust-fast crashes")
)


@pytest.mark.slow
@each_case
@pytest.mark.parametrize("excluded", EXCLUDED)
def test_five_nodes_handle_it_as_quickly_as_a_first(mode: str, second: str, excluded: str) -> None:
    outcome = fail(5, mode, second, excluded)
    assert outcome.elapsed_ns <= fail(5, mode, second).elapsed_ns + MARGIN_NS
    assert {2, 3, 4} <= {*outcome.members} and not outcome.quorum_losses


@each_case
def test_other_end_of_a_pair_is_called_back_as_quickly(mode: str, second: str) -> None:
    outcome = fail(3, mode, second, "pair")
    assert outcome.elapsed_ns <= fail(3, mode, second).elapsed_ns + MARGIN_NS
    assert outcome.members == (2, 3) and not outcome.quorum_losses


@each_case
def test_last_node_does_not_wait_for_a_dead_one(mode: str, second: str) -> None:
    outcome = fail(3, mode, second, "dead")
    assert outcome.elapsed_ns <= fail(3, mode, second).elapsed_ns + MARGIN_NS
    assert outcome.members == (2,) and outcome.quorum_losses


TOO_LATE: Final = "the node is not back in time"
KNOWN_FAILURES: Final = {
    ("knet-timers", "crashes", "lossy"): partial(
        xfail_at_rate,
        failures=4,
        seeds=24,
        raises=pytest.RaisesExc(AssertionError, match=f"^{TOO_LATE}"),
        reason=f"at 50% loss, {TOO_LATE}",
    ),
    ("ust-timers", "goes-silent", "lossy"): partial(
        xfail_at_rate,
        failures=7,
        seeds=24,
        raises=pytest.RaisesExc(AssertionError, match=f"^{TOO_LATE}"),
        reason=f"at 50% loss, {TOO_LATE}",
    ),
    ("knet-fast", "leaves", "lossy"): partial(
        xfail_at_rate,
        failures=6,
        seeds=72,
        raises=pytest.RaisesExc(
            AssertionError, match=rf"^{TOO_LATE}|^members after the exclusion: \(1, 2, 3\)"
        ),
        reason=f"at 50% loss, {TOO_LATE}, or is readmitted before it is needed",
    ),
}


@each_case
@pytest.mark.parametrize("excluded", ["lossy", "slow"])
def test_sick_node_is_called_back_for_its_vote(mode: str, second: str, excluded: str) -> None:
    """Forming the ring takes several round trips, over which a fast lease can lapse."""

    def run(seed: int) -> None:
        outcome = fail(3, mode, second, excluded, seed)
        assert outcome.members == (2, 3), TOO_LATE
        assert outcome.elapsed_ns <= fail(3, mode, second).elapsed_ns + FORMATION_NS, TOO_LATE
        assert MODES[mode].failover_ms or not outcome.quorum_losses, TOO_LATE

    if expect_failure := KNOWN_FAILURES.get((mode, second, excluded)):
        expect_failure(run)
    else:
        run(1)


@pytest.mark.slow
@pytest.mark.parametrize("second", ["leaves", "goes-silent"])
def test_lossy_node_is_called_back_in_time_with_any_seed(second: str) -> None:
    def run(seed: int) -> None:
        assert not fail(3, "ust-timers", second, "lossy", seed).quorum_losses, TOO_LATE

    failures, seeds = (4, 24) if second == "goes-silent" else (5, 72)
    xfail_at_rate(
        run,
        failures=failures,
        seeds=seeds,
        raises=pytest.RaisesExc(AssertionError, match=f"^{TOO_LATE}"),
        reason="at 50% loss, the survivor loses quorum before the node is back",
    )
