"""Tests of in-process connections: synchronous service and socket-like back-pressure."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from unisono._base.ids import ClientId
from unisono._base.ipc_interface import (
    ClientBehind,
    ClientConnected,
    ClientGone,
    ClientRequest,
    Credentials,
    Service,
)
from unisono._base.wire import stream_protocol
from unisono._engine.ipc.clients import Clients
from unisono._engine.ipc.in_process import ClientEnd, InProcessServer
from unisono._engine.limits import IN_PROCESS_BYTES_MAX

FRAME = stream_protocol.encode_send(bytes(range(256)) * 40)


class Owner:
    """A handler that records everything that the server submits."""

    def __init__(self) -> None:
        self.heard: list[Any] = []
        self.on_request: Callable[[ClientId], None] = lambda _client: None
        self.clients = Clients()
        self.server = InProcessServer(self, self.clients, log_events=lambda _entry: None)

    def admit(self, service: Service, credentials: Credentials) -> int:
        raise AssertionError((service, credentials))

    def submit(self, request: ClientConnected | ClientRequest | ClientGone | ClientBehind) -> None:
        if isinstance(request, ClientRequest):
            self.heard.append(bytes(request.message))
            self.on_request(request.client)
        else:
            self.heard.append(type(request))

    def submitted(self) -> None:
        pass

    def requests(self) -> int:
        return sum(isinstance(each, bytes) for each in self.heard)


def read(end: ClientEnd, size: int = 1 << 16) -> bytes:
    space = memoryview(bytearray(size))
    return bytes(space[: end.recv_into(space)])


def takes(end: ClientEnd, frame: bytes) -> bool:
    try:
        return end.sendmsg([frame], (), 0) == len(frame)
    except BlockingIOError:
        return False


async def turn_loop() -> None:
    for _ in range(3):
        await asyncio.sleep(0)


async def test_request_is_answered_before_sendmsg_returns() -> None:
    owner = Owner()
    owner.on_request = lambda client: owner.clients.reply(client, b"answer")
    end, seen = owner.server.connect(), []
    end.watch_input(lambda: seen.append(read(end)))
    assert end.sendmsg([FRAME[:9], FRAME[9:]], (), 0) == len(FRAME)
    assert owner.heard == [ClientConnected, FRAME]
    assert seen == [b"answer"]
    with pytest.raises(BlockingIOError):
        read(end)
    owner.server.close()
    await turn_loop()
    assert seen == [b"answer", b""], "EOF follows"


async def test_partial_frame_is_served_once_complete() -> None:
    owner = Owner()
    end = owner.server.connect()
    end.sendmsg([FRAME[:100]], (), 0)
    assert owner.requests() == 0
    end.sendmsg([FRAME[100:] + FRAME], (), 0)
    assert owner.heard == [ClientConnected, FRAME, FRAME]
    owner.server.close()


async def test_paused_server_buffers_requests_up_to_its_limit() -> None:
    owner, told = Owner(), []
    end = owner.server.connect()
    owner.server.pause()
    sent = 0
    while takes(end, FRAME):
        sent += 1
    assert sent * len(FRAME) >= IN_PROCESS_BYTES_MAX
    assert owner.heard == [], "the client has not been announced yet"
    end.watch_room(lambda: told.append(owner.requests()))
    await turn_loop()
    assert told == []
    owner.server.resume()
    await turn_loop()
    assert owner.heard == [ClientConnected, *[FRAME] * sent]
    assert told[0] == sent
    owner.server.close()


async def test_handler_is_notified_of_a_client_that_does_not_read() -> None:
    owner = Owner()
    end = owner.server.connect()
    end.sendmsg([FRAME], (), 0)
    (client,) = owner.clients.connections
    for _ in range(3):
        owner.clients.notify(client, [b"head", b"body"])
        owner.clients.flush()
    assert owner.heard[2:] == [ClientBehind]
    assert owner.clients.connections[client].output_bytes == 24
    seen: list[bytes] = []
    end.watch_input(lambda: seen.append(read(end, 10)))
    assert seen == [], "delivery waits for a later iteration"
    await turn_loop()
    assert b"".join(seen) == b"headbody" * 3
    assert not owner.clients.connections[client].is_behind
    owner.server.close()


async def test_pending_requests_are_served_after_client_closes() -> None:
    owner = Owner()
    end = owner.server.connect()
    owner.server.pause()
    end.sendmsg([FRAME], (), 0)
    end.close()
    await turn_loop()
    assert owner.heard == []
    owner.server.resume()
    await turn_loop()
    assert owner.heard == [ClientConnected, FRAME, ClientGone]
    assert not owner.clients.connections
    with pytest.raises(BrokenPipeError):
        end.sendmsg([FRAME], (), 0)


async def test_invalid_frame_closes_the_connection() -> None:
    owner = Owner()
    end = owner.server.connect()
    end.sendmsg([bytes(8)], (), 0)
    await turn_loop()
    assert owner.heard == [ClientConnected, ClientGone]
    assert read(end) == b""
