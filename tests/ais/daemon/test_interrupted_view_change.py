"""A node that fails during a view change must not disturb the clients of the remaining majority."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from unisono import ais
from unisono.testing import Cluster

pytestmark = pytest.mark.long


@pytest.mark.parametrize(("nodes", "victim"), [(3, 1), (5, 5)])
@pytest.mark.parametrize("delay_ms", [1, 1.5, 2, 2.5, 3])
def test_survivors_keep_their_locks(nodes: int, victim: int, delay_ms: float) -> None:
    """The AIS daemon's exit starts the view change, and the power failure then stalls the ring."""
    cluster = Cluster(nodes, ais=True)

    async def find_losses() -> list[str]:
        async with AsyncExitStack() as stack:
            losses = []
            for node in sorted(set(cluster.nodes) - {victim}):
                session = await stack.enter_async_context(ais.connect(cluster.process(node)))
                await session.lock(f"lock {node}").acquire()
                losses.append(asyncio.create_task(session.wait_lost()))
                stack.callback(losses[-1].cancel)
            cluster.crash_ais(victim)
            await asyncio.sleep(delay_ms / 1000)
            cluster.power_off(victim)
            done, _ = await asyncio.wait(losses, timeout=15)
            return [str(loss.result()) for loss in done]

    assert cluster.run(find_losses()) == []
