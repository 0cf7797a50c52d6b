"""Deadlines, cancellation, lapsed sessions and fences, on the simulated cluster."""

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import Context, copy_context
from typing import Any

import pytest
from msgspec.structs import replace

import unisono
from tests.store.support.simulated_members import Members
from unisono import CommitUnknown, Counter, Dict, LeaseLost, Unavailable, UsageError
from unisono.store.client import fences
from unisono.store.client.aio.session import Session
from unisono.store.client.remote.dial import dialer
from unisono.store.server.gateway.connection import Connection
from unisono.store.wire import messages
from unisono.store.wire.calls import CounterCalls
from unisono.testing import Cluster


class Site:
    """A member and a client, between which the test can hold back messages."""

    client: unisono.Cluster
    visits: Counter

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.cluster = Cluster(1)
        self.members = Members(self.cluster)
        self.blocked: Any = ()
        self.seen: list[tuple[Connection, Any]] = []
        self.deliver = Connection._handle

        def handle(connection: Connection, message: Any) -> None:
            if not connection.identity.is_privileged:
                self.seen.append((connection, message))
                if isinstance(message, self.blocked):
                    return
            self.deliver(connection, message)

        patch.setattr(Connection, "_handle", handle)

    def count(self, kind: type) -> int:
        return sum(isinstance(message, kind) for _, message in self.seen)

    def reconnect(self, blocked: Any = ()) -> None:
        self.blocked = blocked
        for connection, _ in self.seen:
            connection.close("cut by the test")

    async def run(self, test: Callable[["Site"], Awaitable[None]]) -> None:
        self.members.start()
        await self.members.wait_until_synced()
        async with unisono.connect(self.members.url, lease=10) as self.client:
            self.visits = await self.client.open("visits", Counter)
            await self.visits.add(0)
            await test(self)


def simulated(test: Callable[[Site], Awaitable[None]]) -> Callable[[pytest.MonkeyPatch], None]:
    def run(monkeypatch: pytest.MonkeyPatch) -> None:
        site = Site(monkeypatch)
        site.cluster.run(site.run(test), hours=0.1)

    return run


@simulated
async def test_unsent_commands_are_never_sent(site: Site) -> None:
    site.reconnect(blocked=object)
    await asyncio.sleep(0.1)
    site.visits.add(1).close()
    for call in (site.visits.add(2), site.visits.get()):
        with pytest.raises(Unavailable, match="node1:7000"):
            await call
    site.reconnect()
    assert await site.visits.add(4) == 4


@simulated
async def test_command_in_doubt_cannot_follow_a_later_read(site: Site) -> None:
    """The client leaves the connection, but the member gets the write on it afterwards."""
    site.blocked = messages.Write
    with pytest.raises(CommitUnknown), unisono.timeout(0.1):
        await site.visits.add()
    connection, write = site.seen[-1]
    connection._on_closed = lambda: None
    site.blocked = messages.Resume
    session = site.client._session
    session.step(session.core.repair)
    with pytest.raises(Unavailable), unisono.timeout(1):
        await site.visits.get()
    site.reconnect()
    assert await site.visits.get() == 0
    site.deliver(connection, write)
    assert await site.visits.add(2) == 2
    Connection._on_closed(connection)


@simulated
async def test_cancelled_command_is_left_out_of_a_resent_batch(site: Site) -> None:
    site.blocked = messages.Write
    first, cancelled, last = [site.visits.add(amount) for amount in (1, 2, 4)]
    await asyncio.sleep(0.1)
    cancelled.close()
    site.reconnect()
    assert [await first, await last] == [1, 5]


@simulated
async def test_idle_connection_is_probed_before_a_write(site: Site) -> None:
    site.blocked = object
    await asyncio.sleep(1.5)
    with pytest.raises(Unavailable), unisono.timeout(1):
        await site.visits.add()
    assert site.count(messages.Write) == 1


@simulated
async def test_lapsed_session_is_replaced_in_order(site: Site) -> None:
    lease = site.client.lease.id
    table = site.members.gateways[1].member.catalog.leases
    table.end(table.live[lease])
    calls = site.visits.add(), site.visits.add(), site.visits.get()
    assert await asyncio.gather(*calls) == [1, 2, 2]
    assert site.client.lease.id > lease


@simulated
async def test_command_in_doubt_stays_in_its_session(site: Site) -> None:
    site.blocked = messages.Write
    with unisono.timeout(None):
        call = site.visits.add()
    await asyncio.sleep(0.1)
    site.deliver(*site.seen[-1])
    site.reconnect(blocked=object)
    await asyncio.sleep(0.1)
    table = site.members.gateways[1].member.catalog.leases
    table.end(table.live[site.client.lease.id])
    site.reconnect()
    with pytest.raises(CommitUnknown):
        await call
    assert await site.visits.get() == 1


@simulated
async def test_oversized_command_fails_alone(site: Site) -> None:
    session = site.client._session
    calls = [session.command(CounterCalls.add, "visits", (x,)) for x in (1, 1, "x" * 2**21, 1)]
    *before, error, after = await asyncio.gather(*calls, return_exceptions=True)
    assert (before, after) == ([1, 2], 3)
    assert "too large" in str(error)


@simulated
async def test_commands_of_one_iteration_share_writes(site: Site) -> None:
    assert await asyncio.gather(*[site.visits.add() for _ in range(500)]) == [*range(1, 501)]
    assert site.count(messages.Write) <= 3


@simulated
async def test_only_holders_renew_and_not_behind_data(site: Site) -> None:
    await asyncio.sleep(12)
    assert not site.count(messages.Renew)
    async with site.client.lock("report") as lock:
        await asyncio.sleep(12)
        assert lock.is_held
    renewing = {connection for connection, each in site.seen if isinstance(each, messages.Renew)}
    kinds = {type(each) for connection, each in site.seen if connection in renewing}
    assert kinds <= {messages.Hello, messages.Ping, messages.Renew}
    await asyncio.sleep(3)
    assert not any(each.is_open for each in renewing)


@simulated
async def test_doubt_about_a_lease_precedes_its_end(site: Site) -> None:
    workers, lease = await site.client.open("workers", Dict), site.client.lease
    await workers.set("ann", 1, ephemeral=True)
    with pytest.raises(Unavailable), unisono.timeout(12):
        await lease.lost()
    site.blocked = messages.Renew
    await lease.lost()
    assert await workers.count() == 1
    await lease.lost(confirmed=True)
    assert await workers.count() == 0
    site.reconnect()
    await site.visits.add()
    assert await lease.lost(), "a new session must not hide the loss"
    with pytest.raises(LeaseLost):
        await lease.renew()
    await lease.renew()
    assert await lease.revoke()
    assert await site.visits.add() == 2


@simulated
async def test_granted_lease_lasts_for_its_block(site: Site) -> None:
    workers = await site.client.open("workers", Dict)
    async with await site.client.grant_lease(1) as lease:
        await workers.set("ann", 1, lease=lease)
        await asyncio.sleep(3)
        assert await workers.count() == 1
    assert await workers.count() == 0
    with pytest.raises(LeaseLost):
        await lease.renew()
    lease = await (await site.client.grant_lease(1)).__aenter__()
    site.blocked = messages.Renew
    await asyncio.sleep(3)
    with pytest.raises(LeaseLost):
        await lease.__aexit__(None, None, None)


@simulated
async def test_closing_finishes_writes_and_ends_waits(site: Site) -> None:
    waiting = asyncio.create_task(site.client.barrier("never", 2).wait())
    await asyncio.sleep(0.1)
    calls = [site.visits.add() for _ in range(3)]
    await site.client.close()
    assert await asyncio.gather(*calls) == [1, 2, 3]
    for call in (waiting, site.visits.get()):
        with pytest.raises(UsageError, match="closed"):
            await call
    assert not site.members.gateways[1].member.catalog.leases.sessions


@simulated
async def test_task_outlives_a_deadline_but_not_an_explicit_token(site: Site) -> None:
    async def add_later() -> None:
        await asyncio.sleep(2)
        async with unisono.connect(site.members.url) as other:
            for visits in (site.visits, await other.open("visits", Counter)):
                with pytest.raises(LeaseLost):
                    await visits.add()
        with site.client.unfenced():
            await site.visits.add()

    async with site.client.lock("report") as lock:
        with unisono.timeout(1), site.client.fenced(lock.token):
            task = asyncio.create_task(add_later())
    await task
    assert await site.visits.add() == 2


@simulated
async def test_client_spares_overloaded_members_further_handshakes(site: Site) -> None:
    dialled = []

    async def dial_slowly(address: str) -> Any:
        dialled.append(address)
        await asyncio.sleep(6)
        return await dialer.get()("node1:7000")

    session = Session(["a:1", "b:1"], dial_slowly)
    await session.ready(60)
    dialled.clear()
    site.seen[-1][0].send(replace(session.status, problem="a view change is in progress"))
    await asyncio.sleep(5)
    assert not (session.is_synced or dialled)
    await session.close()


def test_blocks_may_end_in_any_order_and_context() -> None:
    first, second, third = [
        fences.FencedBlock(fences.Fence(None, token, b"shop"), set()) for token in (1, 2, 3)
    ]
    inherited = copy_context()
    assert not fences.select(fences.current(), object(), b"bank")
    first.end()
    with fences.unfenced():
        second.end()
    assert fences.current() == inherited.run(fences.current) == (third.fence,)
    Context().run(third.end)
    assert not fences.current()
    fences.clear()


@simulated
async def test_clients_spread_over_the_members(site: Site) -> None:
    first = {unisono.connect("tls://a:1,b:1,c:1")._session.address for _ in range(30)}
    assert len(first) == 3


@pytest.mark.parametrize("option", ["timeout", "lease"])
@pytest.mark.parametrize("value", [0, -1, float("nan"), "1"])
def test_invalid_durations_are_refused(option: str, value: Any) -> None:
    with pytest.raises(UsageError, match=option):
        unisono.connect("unix:member.sock", **{option: value})


@simulated
async def test_losing_many_locks_does_not_recurse(site: Site) -> None:
    locks = [site.client.lock(str(number)) for number in range(250)]
    held = await asyncio.gather(*[each.acquire() for each in locks])
    await site.client.close()
    assert all("closed" in each._claim.end_reason for each in held)


@simulated
async def test_calls_fail_fast_once_an_outage_has_outlasted_their_deadline(site: Site) -> None:
    async def measure(seconds: float) -> float:
        began_at = site.client._session.now()
        with pytest.raises(Unavailable), unisono.timeout(seconds):
            await site.visits.add()
        return round(site.client._session.now() - began_at)

    site.reconnect(messages.Hello)
    await asyncio.sleep(0.1)
    assert [await measure(each) for each in (1, 1, 10, 10, 3)] == [1, 0, 10, 0, 0]
    waiting = asyncio.create_task(site.client.ready(5))
    await asyncio.sleep(1)
    site.reconnect()
    await waiting
    assert await site.visits.add() == 1
    site.reconnect(messages.Hello)
    await asyncio.sleep(0.1)
    assert await measure(3) == 3


@simulated
async def test_calls_fail_fast_before_the_client_has_left_a_frozen_member(site: Site) -> None:
    site.blocked, now = object, site.client._session.now
    began_at = now()
    for call in (site.visits.get, site.visits.add, site.visits.get):
        with pytest.raises(Unavailable, match="no answer from"), unisono.timeout(2):
            await call()
    assert round(now() - began_at) == 2
    site.reconnect()
    await site.client.ready()
    assert await site.visits.add() == 1
