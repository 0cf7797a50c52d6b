"""A client that knows several members prefers the primary."""

import asyncio
import logging
from typing import Any

import pytest

import unisono
from tests.store.support.simulated_members import Members
from unisono.store.client.remote import channel
from unisono.store.client.remote.core import FIRST_SEARCH_ANSWERS, SEARCH_ANSWERS_MIN
from unisono.store.server.gateway.connection import Connection
from unisono.testing import Cluster

pytestmark = pytest.mark.long


@pytest.mark.parametrize("primary_is", ["near", "distant", "silent"])
def test_client_moves_only_to_a_primary_that_is_as_near(
    primary_is: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "unisono.audit")
    members, write = Members(cluster := Cluster(3)), Connection._write

    def write_slowly(connection: Any) -> None:
        if primary_is == "near" or not connection.host.member.driver.core.is_primary:
            write(connection)
        elif primary_is == "distant":
            asyncio.get_running_loop().call_later(0.02, write, connection)

    def list_by_role() -> list[str]:
        """Return the addresses, with that of the primary last."""
        roles = sorted((x.member.driver.core.is_primary, n) for n, x in members.gateways.items())
        return [f"node{node}:7000" for _, node in roles]

    async def work(visits: unisono.Counter, calls: int) -> None:
        start = await visits.get()
        for number in range(calls):
            with unisono.timeout(0.5):
                assert await visits.add() == start + number + 1
        await asyncio.sleep(3)
        await visits.get()

    async def main() -> None:
        members.start()
        await members.wait_until_synced()
        monkeypatch.setattr(channel, "random_bytes", bytes)
        monkeypatch.setattr(Connection, "_write", write_slowly)
        first, second, primary = list_by_role()
        client = unisono.connect(f"tls://{first},{second},{primary}")
        async with client, client.lock("report") as lock:
            visits, session = await lock.open("visits", unisono.Counter), client._session
            await work(visits, 5)
            assert session.address == first
            await work(visits, FIRST_SEARCH_ANSWERS)
            assert session.address == (primary if primary_is == "near" else first)
            assert not session.core.scout.channel.is_started
            if primary_is == "near":
                await members.nodes[1].admin.move_primary(second.partition(":")[0])
                await asyncio.sleep(1)
                await work(visits, 2 * FIRST_SEARCH_ANSWERS)
                assert session.address == primary
                await work(visits, 2 * SEARCH_ANSWERS_MIN)
                assert session.address == second

    cluster.run(main())
    assert not [line for line in caplog.messages if "its session" in line], "a move is no crash"
