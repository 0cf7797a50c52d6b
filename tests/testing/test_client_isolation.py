"""Tests, in virtual time, that one client's backlog delays only its own group."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

import unisono
from tests.testing.programs import collect
from unisono import Message
from unisono._base.limits import KIB
from unisono.engine.services.readers import Bounds
from unisono.replication.host import Host
from unisono.testing import Cluster

pytestmark = pytest.mark.long
MakeCluster = Callable[..., Cluster]
BOUNDS = Bounds(slow_bytes=256 * KIB, paced_bytes=2_048 * KIB)
SIZE, COUNT = 50_000, 250


@pytest.fixture(autouse=True)
def small_bounds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("unisono.testing.ipc_server.BOUNDS", BOUNDS)


async def send_all(group: unisono.Group) -> None:
    for number in range(COUNT):
        await group.send(bytes([number]) * SIZE)
        await asyncio.sleep(0.001)  # the simulated network has no bandwidth limit


async def read_all(group: unisono.Group, pause: float = 0) -> None:
    """Receive the messages of `send_all`, and check that none is lost or out of order."""
    for number in range(COUNT):
        while not isinstance(event := await group.next(), Message):
            pass
        assert event.data[0] == number
        await asyncio.sleep(pause)


async def longest_round_trip(c: Cluster, node: unisono.Cluster, load: Awaitable[object]) -> float:
    """Return how long a message to an unrelated group takes at most while `load` runs."""
    longest = 0.0
    async with node.group("other") as group:
        task = asyncio.ensure_future(load)
        while not task.done():
            start = c.now
            await group.send(b"ping")
            while not isinstance(await group.next(), Message):
                pass
            longest = max(longest, c.now - start)
            await asyncio.sleep(0.05)
        task.result()
    return longest


def test_client_that_sends_everything_before_reading_finishes(cluster: MakeCluster) -> None:
    c = cluster(2)

    async def greedy(group: unisono.Group) -> None:
        await send_all(group)
        await read_all(group)

    async def main() -> None:
        async with c.connect(1) as node, node.group("bulk") as group:
            start = c.now
            assert await longest_round_trip(c, node, greedy(group)) < 0.05
            assert c.now - start < 3

    c.run(main())


def test_slow_reader_delays_no_other_group_of_its_process(cluster: MakeCluster) -> None:
    """The group stays held while a third node crashes and is removed from the ring."""
    c = cluster(3)

    async def main() -> None:
        async with c.connect(1) as a, c.connect(2) as b, a.group("x") as one, b.group("x") as two:
            own = asyncio.create_task(collect(one, []))
            sending = asyncio.create_task(send_all(one))
            reading = asyncio.create_task(read_all(two, pause=0.2))
            assert await longest_round_trip(c, b, asyncio.sleep(2)) < 0.05
            c.crash(3)
            await asyncio.sleep(10)
            status = await a.admin.status()
            assert (status["members"], status["groups_held"]) == ([1, 2], ["x"])
            assert not sending.done()
            await asyncio.gather(sending, reading)
            own.cancel()

    c.run(main())


def test_stuck_clients_delay_a_sender_once_and_lose_nothing(cluster: MakeCluster) -> None:
    c = cluster(2)

    async def main() -> None:
        async with c.connect(1) as a, c.connect(2) as b, a.group("x") as one:
            for seconds_max in (1, 0.3):  # sending alone takes 0.25 s
                async with b.group("x") as stuck:
                    async with asyncio.timeout(seconds_max):
                        await asyncio.gather(send_all(one), read_all(one))
                    await read_all(stuck)

    c.run(main())


def test_hung_replica_holds_its_group_for_less_than_a_second(cluster: MakeCluster) -> None:
    c = cluster(2)

    async def main() -> None:
        async with c.connect(1) as a, c.connect(2) as b, a.group("x") as one:
            async with Host(b._node).group("x"), asyncio.timeout(1):
                await asyncio.gather(send_all(one), read_all(one))

    c.run(main())
