"""A fault during a view change must not disturb the clients of the remaining majority."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack

import pytest

from unisono import ais
from unisono.testing import Cluster

pytestmark = pytest.mark.long


async def find_losses(
    cluster: Cluster, victim: int, fault: Callable[[], Awaitable[None]]
) -> list[str]:
    """Crash one AIS daemon, inject `fault`, and return why other nodes' clients lost locks."""
    async with AsyncExitStack() as stack:
        losses = []
        for node in sorted(set(cluster.nodes) - {victim}):
            session = await stack.enter_async_context(ais.connect(cluster.process(node)))
            await session.lock(f"lock {node}").acquire()
            losses.append(asyncio.create_task(session.wait_lost()))
            stack.callback(losses[-1].cancel)
        cluster.crash_ais(victim)
        await fault()
        done, _ = await asyncio.wait(losses, timeout=15)
        return [str(loss.result()) for loss in done]


@pytest.mark.parametrize(("nodes", "victim"), [(3, 1), (5, 5)])
@pytest.mark.parametrize("delay_ms", [1, 1.5, 2, 2.5, 3])
def test_locks_survive_a_power_failure(nodes: int, victim: int, delay_ms: float) -> None:
    cluster = Cluster(nodes, ais=True)

    async def cut_power() -> None:
        await asyncio.sleep(delay_ms / 1000)
        cluster.power_off(victim)

    assert cluster.run(find_losses(cluster, victim, cut_power)) == []


@pytest.mark.parametrize("delay_ms", [0.25, 0.5, 0.75, 1, 1.25])
def test_locks_survive_a_short_network_outage(delay_ms: float) -> None:
    """A peer can start storing its promise only once the ring has recovered."""
    cluster = Cluster(3, ais=True)

    async def interrupt_network() -> None:
        for disk in cluster._disks.values():
            disk.delay_seconds = 0.01
        await asyncio.sleep(delay_ms / 1000)
        cluster.partition([1], [2, 3])
        await asyncio.sleep(1.5)
        cluster.heal()

    assert cluster.run(find_losses(cluster, 3, interrupt_network)) == []
