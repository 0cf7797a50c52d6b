"""Remote clients of real members."""

import asyncio
from pathlib import Path

import pytest

import unisono
from tests.store.support.real_members import members
from unisono import Counter, Dict, blocking


async def test_clients_and_members_share_objects(tmp_path: Path) -> None:
    async with members(tmp_path) as cluster, unisono.connect(cluster.url) as client:
        own = await cluster.nodes[0].open("stock", Dict)
        await own.set("apples", 3)
        stock = await client.open("stock", Dict)
        entry = await stock.entry("apples")
        assert entry.value == 3
        assert await stock.set("apples", 2, if_revision=entry.revision)
        assert await own.get("apples") == 2
        await own.set("pears", 1)
        assert await stock.get("pears") == 1


@pytest.mark.long
async def test_commands_take_effect_once_across_reconnections(tmp_path: Path) -> None:
    async with members(tmp_path) as cluster, unisono.connect(cluster.url) as client:
        visits = await client.open("visits", Counter)
        for number in range(12):
            result = visits.add()
            for _ in range(number):  # cut the connection at each stage of the request
                await asyncio.sleep(0)
            cluster.disconnect_clients()
            assert await result == number + 1


@pytest.mark.long
async def test_client_moves_to_another_member(tmp_path: Path) -> None:
    async with members(tmp_path, 3) as cluster, unisono.connect(cluster.url) as client:
        visits = await client.open("visits", Counter)
        async with client.lock("report") as lock:
            stopping = asyncio.create_task(cluster.stop(0))
            assert [await visits.add() for _ in range(200)] == [*range(1, 201)]
            await stopping
            await lock.check()
            assert not await cluster.nodes[1].lock("report").acquire(wait=False)


async def test_blocking_client(tmp_path: Path) -> None:
    def use(address: str) -> int:
        with blocking.connect(address) as client, client.lock("report"):
            return int(client.open("visits", blocking.Counter).add(2))

    async with members(tmp_path) as cluster:
        assert await asyncio.to_thread(use, cluster.addresses[0]) == 2


async def test_opening_names_the_address_that_does_not_answer(tmp_path: Path) -> None:
    with pytest.raises(unisono.Unavailable, match=r"missing\.sock: No such file"):
        await unisono.connect(f"unix:{tmp_path}/missing.sock", timeout=0.05).__aenter__()
