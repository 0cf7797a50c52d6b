"""How to reach a member's limits on time and buffers, with clients that ignore the rules."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from tests.limits.checks import Scene
from tests.store.support.raw_client import RawClient, until
from tests.support.allocations import allocating_less_than
from unisono._base.limits import KIB, MIB
from unisono.store.server import queries
from unisono.store.server.gateway import budget
from unisono.store.server.gateway.connection import Connection
from unisono.store.wire import messages
from unisono.store.wire.calls import Need
from unisono.store.wire.payloads import encode_value

COSTLY_PING = messages.Ping(10**6)
COSTLY_PING_SECONDS = 0.0003


async def connect(scene: Scene, size: int, **options: Any) -> dict[RawClient, Connection]:
    """Return clients of a new identity, and the member's ends of their connections."""

    async def connect_all(_process: object) -> list[RawClient]:
        return [await RawClient.connect(**{"seconds": 0} | options) for _ in range(size)]

    clients = await scene.cluster.spawn(1, connect_all).wait()
    await asyncio.sleep(0.01)
    return dict(zip(clients, [*scene.gateway.connections][-size:], strict=True))


async def await_answers(client: RawClient, size: int) -> None:
    client.link._socket.watch_readable(client.link._read)
    await until(lambda: len(client.answers) == size or not client.link.is_open)
    assert [type(each) for each in client.answers.values()] == [messages.Reply] * size
    client.link.close()


async def fall_silent(scene: Scene, size: int, data: bytes | None = None) -> Callable[[], int]:
    """`data` follows the first message. Without it, there is none."""
    clients = await connect(scene, size, says_hello=data is not None)
    for each in clients:
        each.send(data or b"")
    return lambda: sum(each.link.is_open for each in clients)


async def measure_share(scene: Scene, percent: int, clients: int, *, has_data: bool) -> float:
    """Return the percentage of the time that clients get if they ask for `percent` together."""
    used, handle = [0.0], Connection._handle

    def handle_slowly(connection: Connection, message: messages.FromClient) -> None:
        used[0] += COSTLY_PING_SECONDS * (message == COSTLY_PING)
        handle(connection, message)

    async def compete() -> None:
        while True:
            async with asyncio.timeout(0.1):
                await scene.items.increment("count")
            await asyncio.sleep(0.02)

    async def ask(seconds: int) -> float:
        before, pause = used[0], 20 * clients * COSTLY_PING_SECONDS * 100 / percent
        for _ in range(rounds := round(seconds / pause)):
            for each in rogues:
                each.send(messages.encode_frame(COSTLY_PING) * 20)
            await asyncio.sleep(pause)
        return 100 * (used[0] - before) / (rounds * pause)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Connection, "_handle", handle_slowly)
        patch.setattr(scene.gateway.stopwatch, "start", lambda: used[0])
        patch.setattr(scene.gateway.stopwatch, "cpu_time", lambda: used[0])
        rogues = await connect(scene, clients)
        for each in rogues if has_data else ():
            each.read("Dict", b"items", "get", "count")
        async with asyncio.TaskGroup() as tasks:
            competitor = tasks.create_task(compete())
            await ask(1)  # uses up the burst
            share = await ask(3)
            competitor.cancel()
        for each, connection in rogues.items():
            assert each.link.is_open
            connection.close()
    return share


async def count_in_progress(
    scene: Scene, size: int, send: Callable[[RawClient], object], clients: int = 1
) -> int:
    """Return how many of `size` requests the member takes while none of them can finish."""
    rogues, member = await connect(scene, clients, seconds=8), scene.gateway.member
    held: list[Callable[[], object]] = []

    def hold(function: Callable[..., object], *arguments: object) -> None:
        held.append(partial(function, *arguments))

    with pytest.MonkeyPatch.context() as patch:
        for name in "submit", "read":
            patch.setattr(member, name, partial(hold, getattr(member, name)))
        for number in range(size):
            send([*rogues][number % clients])
        await asyncio.sleep(0.5)
        taken = sum(each.writes.count + each.reads.count for each in rogues.values())
    for each in held:
        each()
    for number, rogue in enumerate(rogues):
        await await_answers(rogue, len(range(number, size, clients)))
    return taken


def read(client: RawClient) -> None:
    client.read("Dict", b"items", "get", "key")


def write(client: RawClient, size: int = 0) -> None:
    """Send a write that counts for about `size` bytes."""
    value = bytes(max(size - budget.REQUEST_OVERHEAD_BYTES, 0))
    client.write("Dict", b"items", "put", "key", encode_value(value))


async def leave_replies_unread(scene: Scene) -> None:
    await scene.items.set("key", bytes(size := 4 * KIB))
    ((rogue, connection),) = (await connect(scene, 1)).items()
    rogue.stop_reading()
    for _ in range(requests := 100 * budget.WRITE_BYTES // size):
        read(rogue)
    await asyncio.sleep(1)
    assert budget.WRITE_BYTES < len(connection.stream.unsent) < budget.WRITE_BYTES + 2 * size
    assert await scene.items.increment("count") == 1
    await await_answers(rogue, requests)


async def pile_up_replies(scene: Scene, clients: int, size: int) -> list[RawClient]:
    """Answer `size` waiting calls of each client at once, with 1 MiB. Return those that remain."""
    answer, is_due = bytes(MIB - 64), asyncio.Event()

    async def wait(_query: queries.Query) -> bytes:
        await is_due.wait()
        return answer

    handler = queries.Handler(wait, False, Need.READ)
    scene.patch.setitem(queries._HANDLERS, ("test", "wait"), handler)
    rogues, before = await connect(scene, clients), scene.gateway.counters["slow_clients"]
    for rogue in rogues:
        rogue.stop_reading()
        for _ in range(size):
            rogue.read("test", b"", "wait")
    await asyncio.sleep(1)
    is_due.set()
    await asyncio.sleep(1)
    kept = [rogue for rogue, connection in rogues.items() if connection.is_open]
    assert scene.gateway.counters["slow_clients"] - before == clients - len(kept)
    return kept


async def buffer_for_one_client(scene: Scene) -> None:
    (kept,) = await pile_up_replies(scene, 1, size := budget.BACKLOG_BYTES_MAX // MIB)
    await await_answers(kept, size)
    assert not await pile_up_replies(scene, 1, size + 1)
    with allocating_less_than(3 * budget.BACKLOG_BYTES_MAX // 2):
        assert not await pile_up_replies(scene, 1, 10 * size)


async def buffer_for_many_clients(scene: Scene, size: int) -> int:
    """Return how many clients are kept that have 16 MiB each."""
    with allocating_less_than(3 * budget.BUFFER_BYTES_MAX // 2):
        kept = await pile_up_replies(scene, size, 16)
    for each in kept:
        each.link.close()
    return len(kept)
