"""AIS locks of a node that is excluded before it knows, on a simulated cluster."""

import asyncio
from collections.abc import Callable

import pytest

from unisono import ais
from unisono.testing import Cluster, Process

pytestmark = pytest.mark.long

FAULTS: dict[str, Callable[[Cluster], None]] = {
    "hung": lambda cluster: cluster.pause(3),
    "partitioned": lambda cluster: cluster.partition([1, 2], [3]),
    "exited": lambda cluster: cluster.crash_ais(3),
    "bystander": lambda cluster: cluster.pause(2),
}


def hand_over(fault: str, failover_timeout: float, seconds: float) -> dict[str, float]:
    """Return how long after the fault node 3 lost its lock, and node 1 acquired it."""
    cluster = Cluster(3, ais=True, failover_timeout=failover_timeout)
    times: dict[str, float] = {}

    async def watch(instance: Process) -> None:
        async with ais.connect(instance) as session:
            await session.lock("master").acquire()
            await session.wait_lost()
            times["lost"] = cluster.now
            await asyncio.Event().wait()

    async def wait(instance: Process) -> None:
        async with ais.connect(instance) as session:
            await session.lock("master").acquire()
            times["acquired"] = cluster.now

    async def main() -> float:
        for node, program in ((3, watch), (1, wait)):
            cluster.spawn(node, program)
            await asyncio.sleep(0.7)
        start = cluster.now
        FAULTS[fault](cluster)
        await asyncio.sleep(seconds)
        return start

    start = cluster.run(main())
    return {name: time - start for name, time in times.items()}


@pytest.mark.parametrize("fault", ["hung", "partitioned"])
@pytest.mark.parametrize(("failover_timeout", "seconds"), [(0.4, 6), (0, 13)])
def test_holder_is_told_a_second_before_the_next_grant(
    fault: str, failover_timeout: float, seconds: float
) -> None:
    times = hand_over(fault, failover_timeout, seconds)
    assert times["lost"] + 1 < times["acquired"]


def test_lock_passes_on_immediately_if_the_daemon_exits() -> None:
    times = hand_over("exited", 0, 1)
    assert times["lost"] < times["acquired"]


@pytest.mark.parametrize(("failover_timeout", "seconds"), [(0.4, 6), (0, 20)])
def test_holder_keeps_its_lock_when_another_node_fails(
    failover_timeout: float, seconds: float
) -> None:
    assert hand_over("bystander", failover_timeout, seconds) == {}
