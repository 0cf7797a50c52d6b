"""Tests of links between simulated members, whose datagrams share the ring's transport."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.support.cases import fuzzed
from unisono._base.ids import NodeId
from unisono.testing import Cluster, Process

PEERS = [f"10.0.0.{node}:7001" for node in (1, 2, 3)]


class Members:
    def __init__(self, seed: int = 1) -> None:
        self.cluster = Cluster(3, seed=seed, daemons=False, failover_timeout=0.4)
        self.items: dict[int, unisono.Dict[str, bytes]] = {}
        self.cores: dict[int, Any] = {}

    async def _serve(self, process: Process) -> None:
        listen, key = PEERS[process.node - 1], bytes(range(256))
        async with unisono.embedded(
            "t", listen=listen, peers=PEERS, key=key, data_dir=Path(process, "data")
        ) as node:
            self.items[process.node] = await node.open("items", unisono.Dict)
            self.cores[process.node] = node._route.member.driver.core
            await asyncio.Event().wait()

    def run(self, main: Callable[[], Awaitable[None]]) -> None:
        async def start() -> None:
            for node in (1, 2, 3):
                self.cluster.spawn(node, self._serve)
            while len(self.items) < 3:
                await asyncio.sleep(3)
            await main()

        self.cluster.run(start(), hours=0.1)

    def count(self, name: str) -> int:
        return sum(core.counters[name] for core in self.cores.values())


@pytest.mark.long
def test_bulk_writes_on_a_slow_network_leave_the_ring_intact() -> None:
    members = Members()

    async def main() -> None:
        members.cluster.network_faults(capacity_bytes_s=250_000, backlog_bytes=1 << 20)
        views = members.count("view_changes")
        await asyncio.gather(*(each.set("key", bytes(200_000)) for each in members.items.values()))
        assert (members.count("view_changes"), members.count("link_fallbacks")) == (views, 0)

    members.run(main)


@pytest.mark.long
@pytest.mark.parametrize("seed", fuzzed([1, 2, 3]))
def test_idle_token_does_not_prolong_the_lease_of_a_failed_primary(seed: int) -> None:
    members = Members(seed)

    async def main() -> None:
        primary = members.cores[1].view.primary[0]
        others = [node for node in members.items if node != primary]
        await asyncio.sleep(0.03 * (seed % 10))
        start = members.cluster.now
        members.cluster.partition([primary], others)
        await members.items[others[0]].set("key", b"")
        assert members.cluster.now - start < 0.67  # the term is 0.65 s
        members.cluster.heal()

    members.run(main)


@pytest.mark.long
def test_loss_in_the_simulator_applies_and_is_reproducible() -> None:
    def run() -> tuple[float, int]:
        members = Members()

        async def main() -> None:
            members.cluster.network_faults(loss=0.05)
            for _ in range(20):
                await members.items[2].set("key", bytes(2_000))

        members.run(main)
        assert members.count("lost_datagrams")
        return members.cluster.now, members.count("lost_datagrams")

    assert run() == run()


@pytest.mark.parametrize("size", [10, 5_000])
def test_datagram_is_traffic_and_is_not_mistaken_for_the_token(size: int) -> None:
    """Traffic starts the heartbeats, and the last token is sent again if its link fails."""
    members = Members()

    async def main() -> None:
        node: Any = members.cluster._world.nodes[NodeId(1)]
        links = node.transport._peers[2].links
        for _ in range(4):
            await asyncio.sleep(0.17)
            token, frames = links.last_unicast, links.frames_sent
            node.send_direct(2, b"UD" + bytes(size))
            assert links.frames_sent > frames
            node.transport.try_fast_send(b"UD", node._clock.now, 2)
            assert links.last_unicast is token

    members.run(main)
