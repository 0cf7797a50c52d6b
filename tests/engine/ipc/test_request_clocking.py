"""Tests that a backlogged shared-memory client can submit only as much as it reads."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from unisono._base.ids import ClientId, Credentials
from unisono._os.linux.endpoint import instance_endpoint
from unisono.engine.client.qb_client import QbClient, connect
from unisono.engine.ipc import shm
from unisono.engine.ipc.qb import QbServer
from unisono.engine.ipc_interface import ClientDisconnected, ClientRequest, Service
from unisono.engine.wire.ipc import cpg

SIZE = 1_000_000
REQUEST = [cpg.mcast_header(SIZE), bytes(SIZE)]


class Recorder:
    """A handler that admits every client and counts what it submits."""

    def __init__(self) -> None:
        self.requests = 0
        self.is_disconnected = False

    def admit(self, service: Service, credentials: Credentials) -> int:
        return 0

    def submit(self, request: object) -> None:
        self.requests += isinstance(request, ClientRequest)
        self.is_disconnected |= isinstance(request, ClientDisconnected)

    def submit_run(self, client: object, messages: object) -> int:
        return 0

    def end_batch(self) -> None: ...


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(30):
        while not condition():
            await asyncio.sleep(0.001)


@asynccontextmanager
async def waiting_request(path: Path) -> AsyncIterator[tuple[QbClient, Recorder]]:
    """Yield a client with a backlog, whose first request the server has seen but not taken."""
    handler, endpoint = Recorder(), instance_endpoint(path, "cpg")
    server = QbServer(Service.CPG, endpoint, "shm", handler)
    server.start()
    try:
        with await asyncio.to_thread(connect, endpoint) as client:
            for _ in range(6):
                server.clients.notify(ClientId(1), REQUEST)
            server.clients.flush()
            client.send_request(REQUEST)
            (connection,) = server.connections
            assert isinstance(connection, shm.ShmConnection)
            await until(lambda: connection._refill_deadline or handler.requests)
            yield client, handler
    finally:
        server.close()


async def test_request_waits_until_the_client_has_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shm, "REFILL_WAIT_SECONDS", 3_600)
    async with waiting_request(tmp_path) as (client, handler):
        assert handler.requests == 0
        assert not client.try_send(REQUEST)
        assert client.read_event() is not None
        await until(lambda: handler.requests)
        assert client.read_event() is not None, "the next dispatch must not find the ring empty"


async def test_client_that_never_reads_is_still_served(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shm, "REFILL_WAIT_SECONDS", 0.005)
    async with waiting_request(tmp_path) as (_, handler):
        await until(lambda: handler.requests)


async def test_waiting_request_is_served_when_the_client_exits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shm, "REFILL_WAIT_SECONDS", 3_600)
    async with waiting_request(tmp_path) as (client, handler):
        client.hang_up()
        await until(lambda: handler.is_disconnected)
        assert handler.requests == 1


async def test_held_client_can_finish_announcing_its_request(tmp_path: Path) -> None:
    """libqb would otherwise spin in `send` for as long as the hold lasts."""
    handler, endpoint = Recorder(), instance_endpoint(tmp_path, "cpg")
    server = QbServer(Service.CPG, endpoint, "shm", handler)
    server.start()
    try:
        with await asyncio.to_thread(connect, endpoint) as client:
            while client.try_send([cpg.mcast_header(1), b"x"]):
                pass
            assert not client.announce()
            server.clients.hold(ClientId(1), True)
            assert client.announce()
            assert handler.requests == 0
            server.clients.hold(ClientId(1), False)
            await until(lambda: handler.requests == client.sent)
    finally:
        server.close()
