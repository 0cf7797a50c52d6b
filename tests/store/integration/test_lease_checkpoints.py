"""Leases that outlast the processes of the members."""

import asyncio
from itertools import cycle
from pathlib import Path

import pytest

import unisono
from tests.mutants.mutant import Mutant
from tests.store.support.lab import Members, simulate
from unisono.store.server import lease_expiry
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


def test_view_reprieves_many_leases_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """The last one is about to expire, and must not do so before its turn."""
    monkeypatch.setattr(lease_expiry, "LEASES_PER_ENTRY_MAX", 1)

    async def work(members: Members) -> None:
        cluster, count = members.running[1], 10
        member = cluster._route.member
        leases = [await cluster.grant_lease(4 - number / 10) for number in range(count)]
        expiry, live = member.expiry, member.catalog.leases.live
        await asyncio.sleep(2.9)
        await asyncio.sleep(expiry._countdowns[leases[-1].id].due - expiry._read_clock() - 0.002)
        expiry.on_reset()
        assert sum(each.reprieves for each in expiry._countdowns.values()) <= 1
        for seconds, left in (1.5, count), (1, 0):
            await asyncio.sleep(seconds)
            assert sum(each.id in live for each in leases) == left

    simulate(work, size=1)
    mutant = Mutant("", "", lease_expiry.LeaseExpiry, "_tick", " or self._reviews", "")
    with mutant.applied(), pytest.raises(AssertionError, match="== 10"):
        simulate(work, size=1)
