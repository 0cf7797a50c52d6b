"""Tests of the stream server: framing, gathered writes and back-pressure."""

import os
import socket
import struct
from collections.abc import AsyncIterator
from pathlib import Path

import anyio
import pytest
from hypothesis import given
from hypothesis import strategies as st

from unisono._base.errors import CsError, WireError
from unisono._base.framing import FrameDecoder
from unisono._base.ids import Buffer, ClientId, Credentials
from unisono._base.limits import STREAM_FRAME_BYTES_MAX
from unisono._base.log_events import Log, LogEvent
from unisono._os.linux.endpoint import instance_endpoint
from unisono.engine.ipc.stream import StreamServer
from unisono.engine.ipc_interface import (
    ClientBehind,
    ClientConnected,
    ClientDisconnected,
    ClientRequest,
    Service,
)
from unisono.engine.limits import CLIENTS_OUTPUT_BYTES_MAX
from unisono.engine.wire import stream_protocol

SECONDS_MAX = 30


def frame(body: bytes, kind: int = 4) -> bytes:
    return struct.pack("<IBBH", 8 + len(body), kind, 0, 0) + body


class Echo:
    """A handler that records every frame and echoes it as an event."""

    def __init__(self) -> None:
        self.server: StreamServer
        self.notifications: list[ClientConnected | ClientDisconnected] = []
        self.frames: list[bytes] = []
        self.log_events: list[LogEvent] = []
        self.refusal = 0
        self.echo = True
        self.pause_after = 0

    def on_log(self, entry: Log) -> None:
        self.log_events.append(entry.event)

    def submit_run(self, client: object, messages: object) -> int:
        return 0

    def end_batch(self) -> None:
        pass

    def admit(self, service: Service, credentials: Credentials) -> int:
        assert service is Service.STREAM
        assert (credentials.pid, credentials.uid) == (os.getpid(), os.geteuid())
        return self.refusal

    def notify(self, client: ClientId, pieces: list[Buffer]) -> None:
        """Send an event outside of request processing."""
        self.server.clients.notify(client, pieces)
        self.server.clients.flush()

    def submit(
        self, request: ClientConnected | ClientRequest | ClientDisconnected | ClientBehind
    ) -> None:
        if isinstance(request, ClientBehind):
            return
        if not isinstance(request, ClientRequest):
            self.notifications.append(request)
            return
        self.frames.append(bytes(request.message))
        if self.echo:
            head, body = request.message[:8], request.message[8:]
            self.server.clients.notify(request.client, [head, b"", body])
        if len(self.frames) == self.pause_after:
            self.server.pause()


@pytest.fixture
async def echo(tmp_path: Path) -> AsyncIterator[Echo]:
    handler = Echo()
    endpoint = instance_endpoint(tmp_path, "unisono.sock")
    handler.server = StreamServer(
        Service.STREAM,
        endpoint,
        handler,
        log_events=handler.on_log,
        handshake_seconds_max=SECONDS_MAX,
    )
    handler.server.start()
    yield handler
    handler.server.close()


async def open_stream(echo: Echo) -> anyio.abc.SocketStream:
    assert echo.server.endpoint.path is not None
    return await anyio.connect_unix(echo.server.endpoint.path)


async def read_exactly(stream: anyio.abc.SocketStream, count: int) -> bytes:
    data = b""
    with anyio.fail_after(SECONDS_MAX):
        while len(data) < count:
            data += await stream.receive(count - len(data))
    return data


async def until(condition: object) -> None:
    """Run the event loop until `condition()` is true."""
    assert callable(condition)
    with anyio.fail_after(SECONDS_MAX):
        while not condition():
            await anyio.sleep(0.001)


async def test_frames_are_echoed_whole_and_in_order(echo: Echo) -> None:
    frames = [frame(os.urandom(size)) for size in (0, 1, 50_000, 7, 1 << 20, 300_000, 0, 12)]
    async with await open_stream(echo) as stream, anyio.create_task_group() as tasks:
        tasks.start_soon(stream.send, b"".join(frames))
        assert await read_exactly(stream, sum(map(len, frames))) == b"".join(frames)
    await until(lambda: len(echo.notifications) == 2)
    assert echo.frames == frames
    assert isinstance(echo.notifications[0], ClientConnected)
    assert echo.notifications[1] == ClientDisconnected(echo.notifications[0].client)


async def test_frames_sent_byte_by_byte_are_reassembled(echo: Echo) -> None:
    frames = frame(b"first", 1) + frame(b"second")
    async with await open_stream(echo) as stream:
        for byte in frames:
            await stream.send(bytes([byte]))
        assert await read_exactly(stream, len(frames)) == frames


@pytest.mark.parametrize("length", [0, 7, STREAM_FRAME_BYTES_MAX + 1, 0xFFFFFFFF])
@pytest.mark.parametrize("has_handshake", [False, True])
async def test_invalid_frame_length_drops_only_that_client(
    echo: Echo, length: int, has_handshake: bool
) -> None:
    async with await open_stream(echo) as good, await open_stream(echo) as bad:
        await good.send(frame(b"x", 1))
        await read_exactly(good, 9)
        if has_handshake:
            await bad.send(frame(b"", 1))
            await read_exactly(bad, 8)
        await bad.send(struct.pack("<IBBH", length, 4, 0, 0))
        with pytest.raises((anyio.EndOfStream, anyio.BrokenResourceError)):
            await read_exactly(bad, 1)
        await good.send(frame(b"y"))
        await read_exactly(good, 9)


async def test_stalled_handshake_times_out_unannounced(echo: Echo) -> None:
    async with await open_stream(echo) as stream:
        await stream.send(b"\x08\0\0")
        await until(lambda: echo.server._handshakes)
        (handshake,) = echo.server._handshakes
        assert handshake.timer is not None
        handshake.timer._run()  # expire the handshake timeout
        with pytest.raises((anyio.EndOfStream, anyio.BrokenResourceError)):
            await read_exactly(stream, 1)
    assert echo.notifications == []


@pytest.mark.parametrize(
    ("refusal", "error"),
    [(11, CsError.TRY_AGAIN), (13, CsError.ACCESS), (38, CsError.NOT_SUPPORTED)],
)
async def test_refused_peer_receives_an_error_code(
    echo: Echo, refusal: int, error: CsError
) -> None:
    echo.refusal = refusal
    async with await open_stream(echo) as stream:
        await stream.send(stream_protocol.encode_hello())
        answer = stream_protocol.decode_to_client(memoryview(await read_exactly(stream, 16)))
        assert answer == stream_protocol.Reply(stream_protocol.Kind.HELLO, error)
        with pytest.raises(anyio.EndOfStream):
            await read_exactly(stream, 1)
    assert echo.notifications == []
    assert echo.log_events == [LogEvent.CLIENT_REFUSED]


async def test_paused_server_submits_nothing_until_resumed(echo: Echo) -> None:
    echo.pause_after = 3
    frames = [frame(bytes([n])) for n in range(8)]
    async with await open_stream(echo) as stream:
        await stream.send(b"".join(frames))
        assert await read_exactly(stream, 27) == b"".join(frames[:3])
        await stream.send(frame(b"later"))
        for _ in range(10):
            await anyio.lowlevel.checkpoint()
        assert len(echo.frames) == 3
        echo.server.resume()
        assert await read_exactly(stream, 9 * 5 + 13) == b"".join([*frames[3:], frame(b"later")])


async def test_unread_output_is_queued_up_to_a_limit(
    echo: Echo,
) -> None:
    echo.echo = False
    async with await open_stream(echo) as stream:
        await stream.send(frame(b"hello", 1))
        await until(lambda: echo.notifications)
        client = echo.notifications[0].client
        chunk = bytes(1 << 20)
        echo.notify(client, [chunk])
        (connection,) = echo.server.connections
        await until(lambda: 0 < connection.output_bytes < len(chunk))
        assert await read_exactly(stream, len(chunk)) == chunk
        await until(lambda: connection.output_bytes == 0)
        for _ in range(CLIENTS_OUTPUT_BYTES_MAX // len(chunk) + 1):
            echo.notify(client, [chunk])
        await until(lambda: len(echo.notifications) == 2)
        assert LogEvent.CLIENT_TOO_SLOW in echo.log_events


async def test_queued_small_messages_do_not_pin_their_datagrams(echo: Echo) -> None:
    echo.echo = False
    async with await open_stream(echo) as stream:
        await stream.send(frame(b"hello", 1))
        await until(lambda: echo.notifications)
        client = echo.notifications[0].client
        chunk = bytes(1 << 20)
        echo.notify(client, [chunk])
        (connection,) = echo.server.connections
        await until(lambda: connection.is_behind)
        datagram = bytearray(b"small, and much else")
        echo.notify(client, [memoryview(datagram)[:5]])
        datagram.clear()  # raises BufferError if a view is still held
        whole = await read_exactly(stream, len(chunk) + 5)
        assert whole[len(chunk) :] == b"small"
        await until(lambda: not connection.is_behind)


async def test_disconnect_flushes_pending_output_first(echo: Echo) -> None:
    async with await open_stream(echo) as stream:
        await stream.send(frame(b"", 1))
        await read_exactly(stream, 8)
        client = echo.notifications[0].client
        echo.notify(client, [b"goodbye"])
        echo.server.clients.disconnect(client, "said so")
        assert len(echo.notifications) == 1
        assert await read_exactly(stream, 7) == b"goodbye"
        with pytest.raises(anyio.EndOfStream):
            await read_exactly(stream, 1)
    assert echo.notifications[1] == ClientDisconnected(client)


async def test_event_with_many_small_pieces_is_sent_in_full(echo: Echo) -> None:
    async with await open_stream(echo) as stream:
        await stream.send(frame(b"", 1))
        await read_exactly(stream, 8)
        client = echo.notifications[0].client
        pieces = [bytes([n % 256]) * (n % 5) for n in range(5_000)]
        echo.notify(client, pieces)
        whole = b"".join(pieces)
        assert await read_exactly(stream, len(whole)) == whole


async def test_passed_descriptors_are_discarded(echo: Echo) -> None:
    before = set(os.listdir("/proc/self/fd"))
    left, right = socket.socketpair()
    left.close()
    async with await open_stream(echo) as stream:
        await stream.send(frame(b"", 1))
        await read_exactly(stream, 8)
        raw = stream.extra(anyio.abc.SocketAttribute.raw_socket)
        socket.send_fds(raw, [frame(b"take this")], [right.fileno()])
        await read_exactly(stream, 17)
        right.close()
        # Only the two ends of the connection and the client's pidfd may be new.
        assert len(set(os.listdir("/proc/self/fd")) - before) <= 3


@given(st.lists(st.binary(max_size=40), max_size=10), st.data())
def test_decoder_is_independent_of_chunk_boundaries(
    bodies: list[bytes], data: st.DataObject
) -> None:
    stream = b"".join(map(frame, bodies))
    decoder, frames, at = FrameDecoder(), [], 0
    while at < len(stream):
        step = data.draw(st.integers(1, 30))
        decoder.feed(stream[at : at + step])
        at += step
        while (decoded := decoder.next()) is not None:
            frames.append(bytes(decoded))
    assert frames == [frame(body) for body in bodies]


@given(st.binary(max_size=200))
def test_decoder_raises_only_wire_error_on_garbage(noise: bytes) -> None:
    decoder = FrameDecoder()
    decoder.feed(noise)
    try:
        while decoder.next() is not None:
            continue
    except WireError:
        return
