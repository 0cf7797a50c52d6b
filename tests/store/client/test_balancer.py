"""A client that knows one address, which is either a load balancer or a single member."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

import unisono
from tests.store.support.simulated_members import Members
from unisono import Dict
from unisono.store.client.remote.dial import dialer
from unisono.store.server.admin.live import StoreAdmin
from unisono.store.server.gateway.connection import Connection
from unisono.store.server.gateway.server import Gateway
from unisono.testing import Cluster

pytestmark = pytest.mark.long
URL = "tls://service:7000"


class Balancer:
    """Sends new connections to `node`, and leaves the established ones where they are."""

    def __init__(self) -> None:
        self.node, self.connections = 1, 0
        self._dial = dialer.get()
        dialer.set(self._connect)

    async def _connect(self, _address: str) -> Any:
        self.connections += 1
        return await self._dial(f"node{self.node}:7000")


async def start(cluster: Cluster) -> tuple[Members, Balancer]:
    members = Members(cluster)
    members.start()
    await members.wait_until_synced()
    return members, Balancer()


def freeze(members: Members) -> None:
    """Make member 1 silent towards its clients, although it still accepts connections."""
    members.gateways[1].is_frozen = True


def thaw(members: Members) -> None:
    members.gateways[1].is_frozen = False
    for each in [*members.gateways[1].connections]:
        each.serve()


@pytest.fixture(autouse=True)
def _allow_freezing(monkeypatch: pytest.MonkeyPatch) -> None:
    write = Connection._write
    monkeypatch.setattr(Gateway, "is_frozen", False, raising=False)
    monkeypatch.setattr(Connection, "_write", lambda self: self.host.is_frozen or write(self))


FAULTS = {
    "frozen": freeze,
    "partitioned": lambda members: members.cluster.partition([1], [2, 3]),
    "failed disk": lambda members: members.cluster.fill_disk(1),
}


@pytest.mark.parametrize("fault", FAULTS.values(), ids=FAULTS)
def test_idle_holder_and_watcher_leave_a_failed_member(fault: Callable[[Members], None]) -> None:
    """For the first three seconds, the balancer returns the same member."""
    cluster = Cluster(3)

    async def main() -> None:
        members, balancer = await start(cluster)
        lease = 10 if fault is freeze else None  # the default allows for the slow simulated ring
        async with unisono.connect(URL, lease=lease) as holder, unisono.connect(URL) as watcher:
            items = await watcher.open("items", Dict)
            async with holder.lock("report"):
                event = asyncio.ensure_future(anext(await items.watch()))
                await asyncio.sleep(2)
                fault(members)
                await asyncio.sleep(3)
                balancer.node = 2
                await asyncio.sleep(20)
                await (await holder.open("items", Dict)).set("key", 1)
                assert (await asyncio.wait_for(event, 1)).key == "key"

    cluster.run(main(), hours=0.1)


@pytest.mark.parametrize(("size", "scouts_max"), [(1, 0), (3, 8)])
def test_client_stays_with_a_slow_member(size: int, scouts_max: int) -> None:
    cluster = Cluster(size)

    async def main() -> None:
        members, balancer = await start(cluster)
        async with unisono.connect(URL, lease=10) as client, client.lock("report"):
            visits = await client.open("visits", unisono.Counter)
            await asyncio.sleep(2)
            balancer.connections, established = 0, {*members.gateways[1].connections}
            for number in range(1, 7):
                freeze(members)
                result = visits.add()
                await asyncio.sleep(3)
                thaw(members)
                assert await result == number
                await asyncio.sleep(1)
            assert balancer.connections <= scouts_max
            assert established <= {*members.gateways[1].connections}

    cluster.run(main(), hours=0.1)


def test_member_without_majority_gets_ever_fewer_handshakes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An operator's slow request to that member is not interrupted at all."""
    cluster, call = Cluster(3), StoreAdmin.call

    async def call_slowly(*arguments: Any) -> Any:
        await asyncio.sleep(6)
        return await call(*arguments)

    async def main() -> None:
        members, balancer = await start(cluster)
        async with unisono.connect(URL) as client:
            await client.ready()
            members.kill(2, 3)
            await client.admin.status()
            await asyncio.sleep(60)
            assert 1 < balancer.connections < 15

    monkeypatch.setattr(StoreAdmin, "call", call_slowly)
    cluster.run(main(), hours=0.1)
