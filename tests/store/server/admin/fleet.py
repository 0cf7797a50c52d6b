"""A set of members that write continuously, on simulated or real nodes."""

import asyncio
from collections.abc import Awaitable, Callable
from itertools import count
from pathlib import Path
from typing import Self

import unisono
from unisono import Admin, Dict
from unisono.testing import Cluster


class Fleet:
    """Starts and stops members, each of which has a writer that records its acknowledged writes."""

    def __init__(self, create_node: Callable[[int], unisono.Cluster], *, pause: float) -> None:
        self.nodes: dict[int, unisono.Cluster] = {}
        self.acknowledged: list[int] = []
        self._create_node = create_node
        self._pause = pause
        self._keys = count()
        self._writers: dict[int, asyncio.Task[None]] = {}
        self._orders: dict[int, Dict] = {}
        self._last_key: dict[int, int] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop(*self.nodes)

    def __getitem__(self, number: int) -> Admin:
        return self.nodes[number].admin

    async def start(self, *numbers: int, wait: bool = True) -> None:
        for number in numbers:
            node = self._create_node(number)
            await node.__aenter__()
            self.nodes[number] = node
            self._writers[number] = asyncio.create_task(self._write(number))
        if wait:
            await self.wait_for_writes()

    async def stop(self, *numbers: int) -> None:
        for number in numbers:
            writer = self._writers.pop(number)
            writer.cancel()
            await asyncio.wait([writer])
            await self.nodes.pop(number).close()
            assert writer.cancelled(), writer.exception()

    async def wait_for_writes(self) -> None:
        """Wait until every running member has committed a new write."""
        first = next(self._keys)
        while any(self._last_key.get(number, -1) < first for number in self.nodes):
            for writer in self._writers.values():
                assert not writer.done(), writer.exception()
            await asyncio.sleep(self._pause)

    async def check(self) -> None:
        """Assert that every running member can write, and has all acknowledged writes."""
        await self.wait_for_writes()
        for number in self.nodes:
            expected = {*self.acknowledged}
            assert expected <= {key async for key, _ in self._orders[number].items()}

    async def _write(self, number: int) -> None:
        orders = self._orders[number] = await self.nodes[number].open("orders", Dict)
        for key in self._keys:
            await orders.set(key, number)
            self.acknowledged.append(key)
            self._last_key[number] = key
            await asyncio.sleep(self._pause)


def simulate(
    nodes: int,
    scenario: Callable[[Cluster, Fleet], Awaitable[None]],
    *,
    data_dir: Callable[[int], Path | None] = lambda _: None,
    voters: Callable[[int], int] = lambda _: 3,
    pause: float = 1,
) -> None:
    """Run a scenario with a fleet on simulated daemons."""
    cluster = Cluster(nodes)

    def connect(number: int) -> unisono.Cluster:
        return cluster.member(
            number, timeout=None, data_dir=data_dir(number), voters=voters(number)
        )

    async def main() -> None:
        async with Fleet(connect, pause=pause) as fleet:
            await scenario(cluster, fleet)

    cluster.run(main(), hours=0.1)


async def grow_and_shrink(fleet: Fleet, name: Callable[[int], str]) -> None:
    """Go from members 1 to 3 to five voters, and then to members 3 to 5."""
    await fleet.start(1, 2, 3)
    await fleet.start(4, 5)
    assert (await fleet[4].store_status()).voters == (name(1), name(2), name(3))
    await asyncio.gather(fleet[1].add_member(name(4)), fleet[2].add_member(name(5)))
    assert len((await fleet[3].add_member(name(5))).voters) == 5
    await fleet.stop(1, 2)  # this leaves a majority only if both changes took effect
    await fleet.check()
    await fleet.start(1)
    await fleet[1].remove_member(name(1))
    status = await fleet[5].remove_member(name(2))
    assert (status.voters, status.size) == ((name(3), name(4), name(5)), 3)
    await fleet.stop(1, 3)
    await fleet.check()
