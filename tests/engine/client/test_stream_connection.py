"""Tests of the asyncio stream connection on a socket pair whose other end the test controls."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import TypeAlias
from unittest.mock import Mock, call

import pytest

from tests.engine.client.test_stream_core import ME, OTHER, RING
from tests.engine.client.waiting import until
from unisono._base.errors import ClusterError, ConnectionLost, CsError
from unisono._base.limits import CLIENT_UNSENT_BYTES_MAX
from unisono._os.socket_driver import WatchedSocket
from unisono._os.waiters import Waiters
from unisono.engine.client.aio.stream import StreamConnection
from unisono.engine.client.core import CLIENT_INBOX_BYTES_MAX, State
from unisono.engine.values import Batch, View
from unisono.engine.wire import stream_protocol
from unisono.engine.wire.stream_protocol import decode_batch, encode_batch

SocketPair: TypeAlias = tuple[StreamConnection, socket.socket]
LARGE = bytes(range(256)) * 400
ITERATIONS_MAX = 10_000


@pytest.fixture
async def pair() -> AsyncIterator[SocketPair]:
    """A joined connection and the daemon's end of its socket."""
    client_socket, peer = socket.socketpair()
    client_socket.setblocking(False)
    peer.setblocking(False)
    connection = StreamConnection(WatchedSocket(client_socket))
    core = connection.core
    peer.send(stream_protocol.encode_welcome(1, 100, RING))
    await until(lambda: core.state is State.READY)
    connection.run_locked(lambda: core.join(b"g", rings=False))
    await connection.flush()
    assert peer.recv(4096) == stream_protocol.encode_join(b"g")
    peer.send(
        stream_protocol.encode_reply(stream_protocol.Kind.JOIN)
        + stream_protocol.encode_view([ME], [ME], [])
    )
    await until(lambda: core.state is State.JOINED)
    assert isinstance(core.take(), View)
    yield connection, peer
    connection.close()
    peer.close()


def batch(*payloads: bytes) -> bytes:
    return stream_protocol.encode_batch_frame(OTHER.node_id, OTHER.pid, encode_batch(payloads))


def take_payloads(connection: StreamConnection) -> list[bytes]:
    """Remove all events from the inbox and return their payloads."""
    received: list[bytes] = []
    while (item := connection.core.take()) is not None:
        assert isinstance(item, Batch)
        received += item.payloads
    return received


def recv_available(peer: socket.socket, bytes_max: int = 1 << 20) -> bytes:
    """Return the data that is available on the socket, which may be none."""
    try:
        return peer.recv(bytes_max)
    except BlockingIOError:
        return b""


def decode_payloads(stream: bytes) -> list[bytes]:
    """Decode the payloads in a sequence of complete SEND frames."""
    frames, used = stream_protocol.split_frames(memoryview(stream))
    assert used == len(stream)
    received: list[bytes] = []
    for frame in frames:
        send = stream_protocol.decode_to_daemon(frame)
        assert isinstance(send, stream_protocol.Send)
        received += decode_batch(bytes(send.batch))
    return received


async def fill_send_buffer(connection: StreamConnection) -> int:
    """Send until back-pressure sets in, and return the number of messages queued."""
    count = 0
    while connection.flush_soon():
        count += connection.add_many([LARGE] * 10, 0)
        await asyncio.sleep(0)
    return count


async def test_frames_arriving_byte_by_byte_are_decoded(pair: SocketPair) -> None:
    connection, peer = pair
    received: list[bytes] = []
    for byte in batch(b"one", b"two") + batch(b"three"):
        peer.send(bytes([byte]))
        await asyncio.sleep(0)
        received += take_payloads(connection)
    for _ in range(ITERATIONS_MAX):
        received += take_payloads(connection)
        if len(received) == 3:
            break
        await asyncio.sleep(0)
    assert received == [b"one", b"two", b"three"]


async def test_partial_frame_wakes_no_waiter(pair: SocketPair) -> None:
    connection, peer = pair
    waiting = asyncio.ensure_future(connection.wait_for_change(connection.core.version, None))
    data = batch(b"one")
    peer.send(data[:-1])
    for _ in range(10):
        await asyncio.sleep(0)
    assert not waiting.done()
    peer.send(data[-1:])
    await waiting
    assert take_payloads(connection) == [b"one"]


async def test_partial_writes_preserve_stream(
    pair: SocketPair,
) -> None:
    connection, peer = pair
    messages = [b"%d" % number + LARGE[number:] for number in range(16)]
    stream = b""

    async def read() -> None:
        nonlocal stream
        while len(stream) < sum(map(len, messages)) + 16 * len(messages):
            # An odd size makes most writes end within a buffer.
            stream += recv_available(peer, 7_777)
            await asyncio.sleep(0)

    reading = asyncio.ensure_future(read())
    start = 0
    while start < len(messages):
        start = connection.add_many(messages, start)
        await connection.flush()
    connection.flush_soon()
    await reading
    assert decode_payloads(stream) == messages


async def test_flush_waits_until_a_quarter_of_the_limit_remains(
    pair: SocketPair,
) -> None:
    connection, peer = pair
    core = connection.core
    count = await fill_send_buffer(connection)
    assert core.unsent_bytes >= CLIENT_UNSENT_BYTES_MAX
    assert connection.add_many([LARGE], 0) == 0, "the unsent limit was exceeded"
    waiting = asyncio.ensure_future(connection.flush())
    for _ in range(20):
        await asyncio.sleep(0)
    assert not waiting.done()
    stream = b""
    while not waiting.done():
        stream += recv_available(peer, 10_000)
        await asyncio.sleep(0)
    assert core.unsent_bytes <= CLIENT_UNSENT_BYTES_MAX // 4
    assert connection.flush_soon()
    while core.unsent_bytes:
        stream += recv_available(peer)
        await asyncio.sleep(0)
    assert decode_payloads(stream + recv_available(peer)) == [LARGE] * count


async def test_full_inbox_pauses_reading_without_loss(
    pair: SocketPair,
) -> None:
    connection, peer = pair
    core, stream, written = connection.core, memoryview(batch(LARGE) * 100), 0

    def write() -> bool:
        """Write as much as fits, and return False if the socket is full."""
        nonlocal written
        try:
            written += peer.send(stream[written:])
        except BlockingIOError:
            return False
        return True

    for _ in range(ITERATIONS_MAX):
        if not write() and core.inbox_bytes > CLIENT_INBOX_BYTES_MAX:
            break
        await asyncio.sleep(0)
    assert written < len(stream)
    before = core.inbox_bytes
    for _ in range(20):
        await asyncio.sleep(0)
    assert core.inbox_bytes == before, "reading was not paused"
    received = take_payloads(connection)
    for _ in range(ITERATIONS_MAX):
        write()
        with suppress(ClusterError):
            await connection.wait_for_change(core.version, asyncio.get_running_loop().time())
        received += take_payloads(connection)
        if len(received) == 100:
            break
    assert received == [LARGE] * 100


async def test_eof_within_frame_keeps_complete_frames(pair: SocketPair) -> None:
    connection, peer = pair
    peer.send(batch(b"whole") + batch(b"half")[:-1])
    peer.close()
    await until(lambda: connection.core.state is State.LOST)
    assert take_payloads(connection) == [b"whole"]
    with pytest.raises(ConnectionLost, match="closed"):
        await connection.flush()


@pytest.mark.parametrize("is_full", [False, True])
async def test_failed_write_still_delivers_earlier_events(pair: SocketPair, is_full: bool) -> None:
    connection, peer = pair
    if is_full:
        await fill_send_buffer(connection)
    for number in range(50):
        peer.send(batch(b"%d" % number, b"second"))
    peer.close()
    # Nothing has been read yet, so unless the socket is full the write detects the disconnect.
    connection.add_many([b"late"], 0)
    connection.core.finish()
    with pytest.raises(ConnectionLost):
        await connection.flush()
    assert take_payloads(connection)[::2] == [b"%d" % number for number in range(50)]


async def test_close_flushes_pending_messages(pair: SocketPair) -> None:
    connection, peer = pair
    connection.add(b"one", False)
    connection.add(b"two", False)
    connection.close()
    assert decode_payloads(peer.recv(4096)) == [b"one", b"two"]
    assert peer.recv(4096) == b""
    with pytest.raises(ConnectionLost, match="closed"):
        await connection.flush()


async def test_close_does_not_wait_for_full_socket(pair: SocketPair) -> None:
    connection, peer = pair
    count = await fill_send_buffer(connection)
    flushing = asyncio.ensure_future(connection.flush())
    await asyncio.sleep(0)
    connection.close()
    with pytest.raises(ConnectionLost):
        await flushing
    stream = b""
    with suppress(BlockingIOError):
        while data := peer.recv(1 << 20):
            stream += data
    frames, _ = stream_protocol.split_frames(memoryview(stream))
    assert 0 < len(frames) < count


async def test_malformed_input_closes_socket(pair: SocketPair) -> None:
    connection, peer = pair
    peer.send(b"\xff" * 100)
    await until(lambda: connection.core.state is State.LOST)
    with pytest.raises(ConnectionLost, match="protocol"):
        await connection.flush()
    with pytest.raises(BrokenPipeError):
        peer.send(b"x")


async def test_waiters_wake_in_fifo_order() -> None:
    waiters = Waiters()
    order: list[int] = []

    async def wait(number: int) -> None:
        await waiters.wait(None)
        order.append(number)

    tasks = [asyncio.ensure_future(wait(number)) for number in range(5)]
    await asyncio.sleep(0)
    tasks[2].cancel()
    await asyncio.sleep(0)
    waiters.wake()
    await asyncio.wait(tasks)
    assert order == [0, 1, 3, 4]


async def test_waiters_time_out() -> None:
    waiters = Waiters()
    await waiters.wait(None, 0.001)
    await waiters.wait(waiters.loop.time() + 60, 0.001)
    for seconds in (None, 60):
        with pytest.raises(ClusterError) as caught:
            await waiters.wait(waiters.loop.time() + 0.001, seconds)
        assert caught.value.code is CsError.TIMEOUT


@pytest.mark.parametrize("answer", [b"", stream_protocol.RELAY_OFFER])
async def test_datagrams_are_sent_only_to_a_daemon_that_relays(
    pair: SocketPair, answer: bytes
) -> None:
    connection, peer = pair
    peer.send(stream_protocol.encode_answer(0, answer) + batch(b"x"))
    await until(lambda: bool(connection.core.inbox))
    for _ in range(50):
        connection.send_datagram((2, 7), bytes(60_000))
    assert bool(connection.core.unsent_bytes) == bool(answer)
    assert connection.core.unsent_bytes < 5 * CLIENT_UNSENT_BYTES_MAX


async def test_datagrams_bypass_the_inbox(pair: SocketPair) -> None:
    connection, peer = pair
    receiver = connection.receiver = Mock()
    frame = (
        stream_protocol.DATAGRAM_FRAME.pack(
            stream_protocol.DATAGRAM_FRAME.size + 1, stream_protocol.DATAGRAM_KIND, 2, 7
        )
        + b"d"
    )
    peer.send(
        stream_protocol.encode_answer(0, stream_protocol.RELAY_OFFER) + frame + batch(b"x") + frame
    )
    await connection.wait_for_change(connection.core.version, None)
    assert receiver.mock_calls == [*[call.on_datagram(b"d", (2, 7))] * 2, call.on_batch_end()]
    assert take_payloads(connection) == [b"x"]
