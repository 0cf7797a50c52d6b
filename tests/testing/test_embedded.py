"""Tests of unmodified `unisono.embedded` applications on a simulated cluster."""

import asyncio

import pytest

import unisono
from unisono import CommitUnknown, Reason, View
from unisono._base.errors import UsageError
from unisono.testing import Process
from unisono.testing.plugin import MakeCluster

PEERS = [f"10.0.0.{number}:7000" for number in (1, 2, 3)]


class Shop:
    """A test application that records the views and messages seen on each node."""

    def __init__(self) -> None:
        self.views: dict[int, View] = {}
        self.orders: dict[int, list[bytes]] = {}

    async def run(self, instance: Process) -> None:
        """Start an embedded member, send one message and record all events."""
        number = instance.node
        async with (
            unisono.embedded(
                "shop", listen=PEERS[number - 1], peers=PEERS, key_file="shop.key"
            ) as node,
            node.group("orders") as group,
        ):
            assert node.admin.node_id == number
            await group.send(b"%d" % number)
            async for event in group:
                if isinstance(event, View):
                    self.views[number] = event
                elif isinstance(event, unisono.Message):
                    self.orders.setdefault(number, []).append(event.data)

    def members(self, number: int) -> list[int]:
        """Return the node IDs in the latest view on the given node."""
        return [member.node_id for member in self.views[number].members]


def test_kill_and_clean_exit_have_different_leave_reasons(cluster: MakeCluster) -> None:
    shop, simulated = Shop(), cluster(3, daemons=False)

    async def main() -> None:
        one, _, three = (simulated.spawn(number, shop.run) for number in simulated.nodes)
        await asyncio.sleep(1)
        assert shop.members(1) == shop.members(2) == shop.members(3) == [1, 2, 3]
        three.kill()
        await asyncio.sleep(10)
        assert shop.members(1) == [1, 2]
        assert list(shop.views[1].left.values()) == [Reason.NODEDOWN]
        simulated.spawn(3, shop.run)
        await asyncio.sleep(10)
        assert shop.members(2) == [1, 2, 3]
        assert one.task is not None
        one.task.cancel()
        await asyncio.sleep(1)
        assert shop.members(2) == [2, 3]
        assert list(shop.views[2].left.values()) == [Reason.LEAVE]
        assert shop.orders[2][-1] == b"3"

    simulated.run(main())


def test_commit_succeeds_only_in_majority_partition(
    cluster: MakeCluster,
) -> None:
    simulated = cluster(3, daemons=False)
    outcomes: dict[int, str] = {}

    async def write(instance: Process) -> None:
        node = unisono.embedded(
            "shop",
            listen=PEERS[instance.node - 1],
            peers=PEERS,
            key_file="shop.key",
        )
        async with node, node.group("orders") as group:
            await asyncio.sleep(20)
            try:
                await group.commit(b"order")
                outcomes[instance.node] = "committed"
            except CommitUnknown:
                outcomes[instance.node] = "unknown"
            await asyncio.sleep(20)

    async def main() -> None:
        for number in simulated.nodes:
            simulated.spawn(number, write)
        await asyncio.sleep(5)
        simulated.partition([1], [2, 3])
        await asyncio.sleep(20)
        simulated.heal()

    simulated.run(main())
    assert outcomes == {1: "unknown", 2: "committed", 3: "committed"}


def test_mismatched_embedded_member_raises_usage_error(cluster: MakeCluster) -> None:
    async def start(_instance: Process, *peers: str) -> None:
        async with unisono.embedded("shop", listen=peers[0], peers=peers, key_file="shop.key"):
            pass

    async def main(simulated: unisono.testing.Cluster, words: str, peers: list[str]) -> None:
        with pytest.raises(UsageError, match=words):
            await simulated.spawn(1, start, *peers).wait()

    with_daemons, without = cluster(3), cluster(3, daemons=False)
    with_daemons.run(main(with_daemons, "already has a ring member", PEERS))
    without.run(main(without, "of 4 nodes, but .* has 3", [*PEERS, "10.0.0.4:7000"]))
