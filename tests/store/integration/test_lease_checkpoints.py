"""Leases that outlast the processes of the members."""

import asyncio
from itertools import cycle
from pathlib import Path

import pytest

import unisono
from unisono.testing import Cluster

LEASE = 30


@pytest.mark.long
@pytest.mark.parametrize(("size", "seconds_max"), [(3, 1.5 * LEASE), (1, 2 * LEASE)])
def test_restarts_do_not_keep_a_lease_alive(size: int, seconds_max: float, tmp_path: Path) -> None:
    """Nor do they shorten it, or end one that is renewed. With one member, each is an outage."""
    sim = Cluster(size)

    async def main() -> None:
        members, now = sim.start_members(data_dir=tmp_path), asyncio.get_running_loop().time

        async def restart() -> None:
            for node in cycle(sim.nodes):
                await asyncio.sleep(7)
                members[node].kill()
                await asyncio.sleep(0.5)
                members.update(sim.start_members(node))

        async with unisono.connect(sim.url) as client:
            keys = await client.open("keys", unisono.Dict)
            await keys.set("renewed", 1, lease=(kept := await client.grant_lease(LEASE)))
            began_at, restarts = now(), asyncio.create_task(restart())
            await keys.set("silent", 1, lease=await client.grant_lease(LEASE))
            async with kept, asyncio.timeout(seconds_max):
                while await keys.contains("silent"):
                    await asyncio.sleep(1)
                assert now() - began_at >= LEASE
                assert await keys.contains("renewed")
            restarts.cancel()

    sim.run(main(), hours=0.1)
