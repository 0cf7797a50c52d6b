"""Changing the voters of real embedded members under continuous load."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import unisono
from tests.store.server.admin.fleet import Fleet, grow_and_shrink
from tests.support.loopback import LOOP
from tests.support.scheduling import share_of

pytestmark = pytest.mark.long


@pytest.fixture(autouse=True)
def cpu_for_five_members() -> Iterator[None]:
    with share_of(5):
        yield


def address(number: int) -> str:
    return f"{LOOP}.71.{number}:17471"


def create_fleet(directory: Path, peers: list[int]) -> Fleet:
    """Return a fleet whose members read `peers` when they start."""

    def create_node(number: int) -> unisono.Cluster:
        return unisono.embedded(
            "shop",
            listen=address(number),
            peers=[*map(address, {*peers, number})],
            key_file=directory / "shop.key",
            data_dir=directory / str(number),
            timeout=60,
        )

    return Fleet(create_node, pause=0.01)


async def test_three_to_five_to_three_loses_no_write(tmp_path: Path) -> None:
    async with create_fleet(tmp_path, [1, 2, 3]) as fleet:
        await grow_and_shrink(fleet, address)


@pytest.mark.slow
async def test_rolling_update_of_the_peer_list_resizes(tmp_path: Path) -> None:
    peers = [1, 2, 3]
    async with create_fleet(tmp_path, peers) as fleet:

        async def restart(*numbers: int) -> None:
            for number in numbers:
                await fleet.stop(number)
                await fleet.wait_for_writes()
                await fleet.start(number)

        await fleet.start(1, 2, 3)
        peers += [4, 5]
        await fleet.start(4, 5)
        await restart(3, 2, 1)
        await fleet.check()
        assert (await fleet[1].store_status()).voters == tuple(map(address, peers))

        for number in (5, 4):
            await fleet[1].remove_member(address(peers.pop()))
            await fleet.stop(number)
        await restart(1, 2, 3)
        await fleet.check()
        status = await fleet[1].store_status()
        assert (status.voters, status.size) == (tuple(map(address, peers)), 3)
