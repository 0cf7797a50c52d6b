"""Objects and locks on a simulated cluster that excludes a silent member within 0.4 s."""

import asyncio
from collections.abc import Callable
from itertools import pairwise

import pytest

from unisono import Dict, LeaseLost
from unisono.testing import Cluster, Process

FAILOVER_SECONDS = 0.4
LEASE_SECONDS = 0.65
FAULTS: dict[str, Callable[[Cluster], None]] = {
    "outage": lambda cluster: cluster.partition([1], [2], [3]),
    "paused": lambda cluster: cluster.pause(1),
    "partitioned": lambda cluster: cluster.partition([1], [2, 3]),
}


@pytest.mark.long
@pytest.mark.parametrize("fault", ["paused", "partitioned"])
def test_excluded_holder_stops_a_grace_period_before_the_next_starts(fault: str) -> None:
    cluster = Cluster(3, failover_timeout=FAILOVER_SECONDS)
    times: dict[str, float] = {}

    async def hold(instance: Process, delay: float) -> None:
        async with instance.member(voters=3, lease=1.875) as node:
            await asyncio.sleep(delay)
            try:
                async with node.lock("master", grace=0.5):
                    times["acquired"] = cluster.now
                    await asyncio.Event().wait()
            except LeaseLost:
                times["lost"] = cluster.now

    async def main() -> None:
        for node, delay in ((1, 0), (2, 0.2), (3, 0.2)):
            cluster.spawn(node, hold, delay)
        await asyncio.sleep(0.5)
        FAULTS[fault](cluster)
        await asyncio.sleep(3)

    cluster.run(main())
    assert times["lost"] + 0.5 <= times["acquired"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("fault", "seconds"), [("paused", 0.6), ("paused", 2), ("partitioned", 1), ("outage", 0.62)]
)
def test_brief_exclusion_is_transparent(fault: str, seconds: float) -> None:
    """The member keeps its lock and applies each write once, and the others hardly wait."""
    cluster = Cluster(3, failover_timeout=FAILOVER_SECONDS)
    commits: dict[int, list[float]] = {node: [] for node in cluster.nodes}

    async def count(instance: Process, number: int) -> None:
        async with instance.member() as node, node.lock(f"lock-{number}"):
            counters = await node.open("counters", Dict)
            await counters.set(number, 0)
            while True:
                done = len(commits[number])
                assert await counters.increment(number) == done + 1
                commits[number].append(cluster.now)
                await asyncio.sleep(0.05)

    async def main() -> float:
        for node in cluster.nodes:
            cluster.spawn(node, count, node)
        await asyncio.sleep(0.3)
        FAULTS[fault](cluster)
        await asyncio.sleep(seconds)
        cluster.resume(1)
        cluster.heal()
        await asyncio.sleep(0.8)
        return cluster.now

    end = cluster.run(main())
    assert max(after - before for before, after in pairwise(commits[2])) < LEASE_SECONDS + 0.15
    assert all(times[-1] > end - 0.1 for times in commits.values())
