"""Members that are short of CPU time answer late. Nothing may react by giving them more work."""

import asyncio
from collections.abc import Awaitable, Callable
from math import inf
from typing import Any

import pytest

import unisono
from tests.store.support.simulated_members import Members
from unisono.store.client.remote.dial import dialer
from unisono.store.server.gateway.connection import Connection
from unisono.testing import Cluster

pytestmark = pytest.mark.long


class SlowMembers(Members):
    """Three members, whose handshakes take `handshake_seconds`."""

    def __init__(self, failover_timeout: float = 0) -> None:
        super().__init__(Cluster(3, failover_timeout=failover_timeout))
        self.handshakes, self.handshake_seconds = 0, 0.0

    def run(self, main: Callable[[], Awaitable[None]]) -> None:
        async def start() -> None:
            self.start()
            await self.wait_until_synced()
            self._dial: Any = dialer.get()
            dialer.set(self._connect)
            await main()

        self.cluster.run(start(), hours=0.1)

    async def _connect(self, address: str) -> Any:
        self.handshakes += 1
        await asyncio.sleep(min(self.handshake_seconds, 60))
        return await self._dial(address)


def test_late_token_causes_no_view_change() -> None:
    """All members stall for longer than the ring's lease on quorum."""
    members = SlowMembers(failover_timeout=0.4)

    async def main() -> None:
        cluster, core = members.cluster, members.gateways[1].member.driver.core
        await asyncio.sleep(0.5)
        view = core.view
        for node in cluster.nodes:
            cluster.pause(node)
        await asyncio.sleep(0.8)
        for node in cluster.nodes:
            cluster.resume(node)
        await asyncio.sleep(2.5)
        assert core.view is view

    members.run(main)


def test_slow_handshake_succeeds_within_the_deadline_of_a_call() -> None:
    members = SlowMembers()
    members.handshake_seconds = 4

    async def main() -> None:
        async with unisono.connect(members.url):
            assert members.handshakes <= 3

    members.run(main)


def test_client_whose_connection_was_closed_keeps_its_place_in_the_queue() -> None:
    members = SlowMembers()

    async def main() -> None:
        async with unisono.connect(members.url) as client:
            members.handshake_seconds = 6
            for gateway in members.gateways.values():
                for each in [*gateway.connections]:
                    each.close("a proxy has restarted")
            await asyncio.sleep(0.1)
            client._session.core.channel.on_accepted()  # the simulator has no TCP
            await client.ready()
            assert members.handshakes == 2

    members.run(main)


def test_holder_needs_no_second_connection_to_keep_or_lose_its_lock() -> None:
    members = SlowMembers()

    async def main() -> None:
        async with unisono.connect(members.url, lease=10) as client:
            members.handshake_seconds = inf
            async with client.lock("report"):
                await asyncio.sleep(12)
            with pytest.raises(unisono.LeaseLost, match="break_lock"):
                await hold_until_broken(client)

    async def hold_until_broken(client: unisono.Cluster) -> None:
        async with client.lock("report"):
            with client.unfenced():
                await members.nodes[1].admin.break_lock("report")
            await asyncio.sleep(3)

    members.run(main)


def test_client_stays_with_a_member_that_slows_down(monkeypatch: pytest.MonkeyPatch) -> None:
    members = SlowMembers()

    async def main() -> None:
        async with unisono.connect(members.url) as client:
            visits = await client.open("visits", unisono.Counter)
            await visits.add()
            for seconds in (0.8, 2, 2.8):
                with monkeypatch.context() as patch:
                    patch.setattr(Connection, "_write", lambda _: None)
                    result = visits.add()
                    await asyncio.sleep(seconds)
                for gateway in members.gateways.values():
                    for each in gateway.connections:
                        each.serve()
                await result
            assert members.handshakes == 1

    members.run(main)
