"""Tests of in-process connections: synchronous service and socket-like back-pressure."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from unisono._base.ids import ClientId
from unisono._base.ipc_interface import (
    ClientBehind,
    ClientConnected,
    ClientDisconnected,
    ClientRequest,
    Credentials,
    Service,
)
from unisono._base.wire import stream_protocol
from unisono._engine.ipc.clients import Clients
from unisono._engine.ipc.in_process import ClientEnd, InProcessServer
from unisono._engine.limits import IN_PROCESS_BYTES_MAX

FRAME = stream_protocol.encode_send(bytes(range(256)) * 40)


class RecordingHandler:
    """A handler that records everything that the server submits."""

    def __init__(self) -> None:
        self.received: list[Any] = []
        self.on_request: Callable[[ClientId], None] = lambda _client: None
        self.clients = Clients()
        self.server = InProcessServer(self, self.clients, log_events=lambda _entry: None)

    def admit(self, service: Service, credentials: Credentials) -> int:
        raise AssertionError((service, credentials))

    def submit(
        self, request: ClientConnected | ClientRequest | ClientDisconnected | ClientBehind
    ) -> None:
        if isinstance(request, ClientRequest):
            self.received.append(bytes(request.message))
            self.on_request(request.client)
        else:
            self.received.append(type(request))

    def submit_run(self, client: object, messages: object) -> int:
        return 0

    def end_batch(self) -> None:
        pass

    def requests(self) -> int:
        return sum(isinstance(item, bytes) for item in self.received)


def read(end: ClientEnd, size: int = 1 << 16) -> bytes:
    space = memoryview(bytearray(size))
    return bytes(space[: end.recv_into(space)])


def try_send(end: ClientEnd, frame: bytes) -> bool:
    try:
        return end.sendmsg([frame], (), 0) == len(frame)
    except BlockingIOError:
        return False


async def run_loop_briefly() -> None:
    for _ in range(3):
        await asyncio.sleep(0)


async def test_request_is_answered_before_sendmsg_returns() -> None:
    handler = RecordingHandler()
    handler.on_request = lambda client: handler.clients.reply(client, b"answer")
    end, seen = handler.server.connect(), []
    end.watch_readable(lambda: seen.append(read(end)))
    assert end.sendmsg([FRAME[:9], FRAME[9:]], (), 0) == len(FRAME)
    assert handler.received == [ClientConnected, FRAME]
    assert seen == [b"answer"]
    with pytest.raises(BlockingIOError):
        read(end)
    handler.server.close()
    await run_loop_briefly()
    assert seen == [b"answer", b""], "EOF follows"


async def test_partial_frame_is_served_once_complete() -> None:
    handler = RecordingHandler()
    end = handler.server.connect()
    end.sendmsg([FRAME[:100]], (), 0)
    assert handler.requests() == 0
    end.sendmsg([FRAME[100:] + FRAME], (), 0)
    assert handler.received == [ClientConnected, FRAME, FRAME]
    handler.server.close()


async def test_paused_server_buffers_requests_up_to_its_limit() -> None:
    handler, wakeups = RecordingHandler(), []
    end = handler.server.connect()
    handler.server.pause()
    sent = 0
    while try_send(end, FRAME):
        sent += 1
    assert sent * len(FRAME) >= IN_PROCESS_BYTES_MAX
    assert handler.received == [], "the client has not been announced yet"
    end.watch_writable(lambda: wakeups.append(handler.requests()))
    await run_loop_briefly()
    assert wakeups == []
    handler.server.resume()
    await run_loop_briefly()
    assert handler.received == [ClientConnected, *[FRAME] * sent]
    assert wakeups[0] == sent
    handler.server.close()


async def test_handler_is_notified_of_a_client_that_does_not_read() -> None:
    handler = RecordingHandler()
    end = handler.server.connect()
    end.sendmsg([FRAME], (), 0)
    (client,) = handler.clients.connections
    for _ in range(3):
        handler.clients.notify(client, [b"head", b"body"])
        handler.clients.flush()
    assert handler.received[2:] == [ClientBehind]
    assert handler.clients.connections[client].output_bytes == 24
    seen: list[bytes] = []
    end.watch_readable(lambda: seen.append(read(end, 10)))
    assert seen == [], "delivery waits for a later iteration"
    await run_loop_briefly()
    assert b"".join(seen) == b"headbody" * 3
    assert not handler.clients.connections[client].is_behind
    handler.server.close()


async def test_pending_requests_are_served_after_client_closes() -> None:
    handler = RecordingHandler()
    end = handler.server.connect()
    handler.server.pause()
    end.sendmsg([FRAME], (), 0)
    end.close()
    await run_loop_briefly()
    assert handler.received == []
    handler.server.resume()
    await run_loop_briefly()
    assert handler.received == [ClientConnected, FRAME, ClientDisconnected]
    assert not handler.clients.connections
    with pytest.raises(BrokenPipeError):
        end.sendmsg([FRAME], (), 0)


async def test_invalid_frame_closes_the_connection() -> None:
    handler = RecordingHandler()
    end = handler.server.connect()
    end.sendmsg([bytes(8)], (), 0)
    await run_loop_briefly()
    assert handler.received == [ClientConnected, ClientDisconnected]
    assert read(end) == b""
