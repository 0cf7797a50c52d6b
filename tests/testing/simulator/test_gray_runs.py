"""Runs with gray faults, under the safety and availability checkers."""

from itertools import product
from typing import Any

import pytest

from tests.simulation.gray.cluster import gray_cluster
from tests.simulation.gray.deployment import Deployment
from tests.simulation.run import Request, run_seed
from unisono._base.ids import NodeId

FAULTS = (
    "cut 3",
    "cut 3 in",
    "cut 3 out",
    "cut 3 peers=1",
    "cut 3 out peers=1",
    "cut 1,2 peers=4,5",
    "neighbours all",
    "delay 3 3000 out",
    "delay 3 300",
    "delay 3 800 peers=1",
    "delay all 20",
    "loss 3 0.3",
    "loss 3 0.8 in",
    "loss 3 0.5 peers=1",
    "loss all 0.01",
    "loss all 0.1",
    "mtu 3 1124",
    "mtu 3 300",
    "mtu all 576",
    "flap 3 3000 5000",
    "flap 3 600 1200 peers=1",
    "stutter 3 5000 6000",
    "stutter 3 200 250",
    "stutter all 30 250",
    "pause 3 1900",
    "cut 3 link=0",
    "cut all link=0",
    "delay all 300 link=0",
    "loss 3 0.3 link=0",
    "flap all 600 1200 link=0",
    "slow_disk all 5000",
    "stale 3",
    "greedy_client 3",
    "stopped_client 3",
)
MODES = {"fast": 400, "tolerant": 0}
TIMINGS = ("midlife", "joining")
IN_CI = {
    "delay 3 3000 out/knet/tolerant/midlife",
    "stutter 3 5000 6000/ust/fast/midlife",
    "mtu 3 1124/knet/fast/joining",
}
FAULT_SECONDS = 20
SEEDS_IN_CI = (3, 14, 39)


def cell(*values: str) -> Any:
    name = "/".join(values)
    return pytest.param(
        *values, id=name, marks=pytest.mark.long if name in IN_CI else pytest.mark.slow
    )


@pytest.mark.parametrize(
    ("fault", "transport", "mode", "timing"),
    [cell(*values) for values in product(FAULTS, ("ust", "knet"), MODES, TIMINGS)],
)
def test_healthy_majority_keeps_serving(fault: str, transport: str, mode: str, timing: str) -> None:
    """Node 3 either falls sick in a running ring, or joins when the fault is already there."""
    links = 2 if "link=" in fault else 1
    cluster = gray_cluster(5, Deployment(transport, MODES[mode], links, token_ms=1_000))
    cluster.form((1, 2, 4, 5) if timing == "joining" else None)
    cluster.degrade(fault)
    cluster.start(NodeId(3))
    cluster.wait(FAULT_SECONDS)
    assert cluster.run_until_converged(cluster.clear_faults(cluster.fabric.options))


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(seed, marks=pytest.mark.long if seed in SEEDS_IN_CI else pytest.mark.slow)
        for seed in range(1, 101)
    ],
)
def test_random_gray_faults(seed: int) -> None:
    outcome = run_seed(Request(seed, profile="gray"))
    assert outcome.ok, outcome.text
