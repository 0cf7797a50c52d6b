"""Events that concern every connection are spread over iterations of the member's loop."""

import asyncio
import gc
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from tests.store.server.gateway.test_gateway import on_members
from tests.store.support.raw_client import RawClient, until
from tests.store.support.simulated_members import Members
from unisono.store.server.gateway import budget
from unisono.store.server.gateway.connection import Stream
from unisono.store.server.gateway.server import Gateway
from unisono.store.wire import messages

CROWD, PER_TURN = 20, 4


async def connect_crowd(members: Members) -> tuple[Gateway, list[RawClient]]:
    return members.gateways[1], [await RawClient.connect() for _ in range(CROWD)]


@contextmanager
def calls_per_iteration(method: str) -> Iterator[list[int]]:
    """Count the calls of a method of `Stream` in each iteration that has any."""
    counts, original, is_counting = list[int](), getattr(Stream, method), False

    def end_iteration() -> None:
        nonlocal is_counting
        is_counting = False

    def count(stream: Stream, *arguments: object) -> Any:
        nonlocal is_counting
        if not is_counting:
            is_counting = True
            counts.append(0)
            # Ahead of the callbacks that this iteration has already scheduled.
            loop: Any = asyncio.get_running_loop()
            loop.call_soon(end_iteration)
            loop._ready.rotate(1)
        counts[-1] += 1
        return original(stream, *arguments)

    with (
        patch.object(Stream, method, count),
        patch.object(budget, "CONNECTIONS_PER_TURN_MAX", PER_TURN),
    ):
        yield counts


@on_members(1)
async def test_new_status_reaches_a_few_clients_at_a_time(members: Members) -> None:
    gateway, clients = await connect_crowd(members)
    for client in clients:
        client.received.clear()
    with calls_per_iteration("flush") as counts:
        gateway.status_frame = b""
        gateway.on_status()
        await until(lambda: all(each.received for each in clients))
    assert counts == [PER_TURN] * (CROWD // PER_TURN)


@on_members(1)
async def test_expelled_clients_are_closed_gradually_and_get_no_answer(members: Members) -> None:
    gateway, clients = await connect_crowd(members)
    for client in clients:
        client.received.clear()
        client.write("Counter", b"visits", "add", 1)
    with calls_per_iteration("close") as counts:
        connections = [*gateway.connections]
        gateway.expel(lambda _: "revoked")
        for connection in connections:
            connection.reply(99, b"\xc0")
        await until(lambda: not any(each.link.is_open for each in clients))
    assert max(counts) == PER_TURN and not gateway.connections
    assert all([*map(type, each.received)] == [messages.Refusal] for each in clients)
    reader = await RawClient.connect()
    assert await reader.answer(reader.read("Counter", b"visits", "get")) == 0


@on_members(1)
async def test_clients_that_leave_together_are_closed_gradually(members: Members) -> None:
    gateway, _ = await connect_crowd(members)
    with calls_per_iteration("close") as counts:
        RawClient.close_all()
        await until(lambda: not gateway.connections)
    assert max(counts) <= PER_TURN and sum(counts) == CROWD
    assert not gateway.member.expiry.connected


@on_members(1)
async def test_burst_of_requests_is_read_gradually(members: Members) -> None:
    gateway, clients = await connect_crowd(members)
    gateway._reads = 0
    with calls_per_iteration("receive") as counts:
        requests = [each.read("Counter", b"visits", "get") for each in clients]
        for client, request in zip(clients, requests, strict=True):
            assert await client.answer(request) == 0
    assert max(counts) <= 2 * PER_TURN < CROWD  # those that have queued, and new ones


@on_members(1)
async def test_crowd_is_hidden_from_the_collector_and_does_not_leak(members: Members) -> None:
    with patch.object(budget, "VISIBLE_CONNECTIONS_MAX", PER_TURN):
        gateway, clients = await connect_crowd(members)
    assert sum(map(gc.is_tracked, gateway.connections)) == PER_TURN
    parts = [weakref.ref(x) for c in gateway.connections for x in (c, c.stream, c.reads, c.writes)]
    for client in clients:
        client.read("Dict", b"items", "changes", "", 1, 0, None)
        await client.answer(client.write("Counter", b"visits", "add", 1))
    RawClient.close_all()
    await until(lambda: not gateway.connections)
    await asyncio.sleep(1)
    gc.collect()  # it may find cycles that refer to them, but none that they are a part of
    assert not any(each() for each in parts)
