"""Tests that interrupt blocking calls with an exception at every point where a signal could."""

import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

from tests.engine.client.test_blocking import joined_pair
from tests.engine.client.test_reconnect import run_dropping_daemon
from tests.engine.client.waiting import block_until
from tests.support.tracing import collector_paused
from unisono import blocking
from unisono._base.errors import ClusterError, UsageError
from unisono.engine.values import Batch
from unisono.engine.wire import stream_protocol
from unisono.engine.wire.stream_protocol import decode_batch, encode_batch

PACKAGE = str(Path(blocking.__file__).parents[1])
PEER_ADDRESSES_MAX = 1_000
SIGNAL_EVENTS = ("call", "return", "c_return")
"""The interpreter handles signals on entry to a function and after a call returns."""


class Alarm(Exception):
    """The exception that the simulated signal handler raises."""


@contextmanager
def alarm_at(point: int) -> Iterator[list[int]]:
    """Raise Alarm at the given interruption point, and yield a count of the points reached."""
    passed = [0]

    def profile(frame: FrameType, event: str, _: Any) -> None:
        if event in SIGNAL_EVENTS and frame.f_code.co_filename.startswith(PACKAGE):
            passed[0] += 1
            if passed[0] == point:
                raise Alarm

    before = sys.getprofile()
    with collector_paused():
        sys.setprofile(profile)
        try:
            yield passed
        finally:
            sys.setprofile(before)


def interrupt_at_every_point(
    action: Callable[[int], None], between: Callable[[], None] = int
) -> int:
    """Repeat `action`, interrupting it one point later each time. Return the number of runs."""
    for point in range(1, PEER_ADDRESSES_MAX):
        between()
        with alarm_at(point) as passed, suppress(Alarm):
            action(point)
        if passed[0] < point:
            return point
    raise AssertionError("the action never ran to completion")


class Drain:
    """Reads everything from a socket in a background thread."""

    def __init__(self, stream: socket.socket) -> None:
        self.stream = stream
        self.data = bytearray()
        self.thread = threading.Thread(target=self.run)
        self.thread.start()

    def run(self) -> None:
        while part := self.stream.recv(10_000):
            self.data += part

    def messages(self) -> list[bytes]:
        """Wait for the peer to close the socket, and return the messages that it sent."""
        self.thread.join(60)
        frames, used = stream_protocol.split_frames(memoryview(self.data))
        assert used == len(self.data), "the stream ends in the middle of a frame"
        sent = [stream_protocol.decode_to_daemon(frame) for frame in frames]
        return [
            payload
            for frame_value in sent
            if isinstance(frame_value, stream_protocol.Send)
            for payload in payloads_of(frame_value)
        ]


def payloads_of(sent: stream_protocol.Send) -> list[bytes]:
    return [bytes(message) for message in decode_batch(bytes(sent.batch))]


@pytest.mark.parametrize("size", [10, 5_000, 40_000])
def test_interrupted_send_is_atomic(
    size: int,
) -> None:
    connection, peer = joined_pair()
    returned: list[int] = []
    with peer:
        drain = Drain(peer)

        def send(number: int) -> None:
            connection.add(b"%6d" % number + bytes(size), False)
            connection.flush()
            returned.append(number)

        count = interrupt_at_every_point(send)
        send(count + 1)
        connection.close()
        received = [int(message[:6]) for message in drain.messages()]
    assert received == sorted(set(received)), "duplicated or reordered"
    assert set(returned) <= set(received)
    assert count > 30


def test_interrupted_read_loses_nothing() -> None:
    connection, peer = joined_pair()
    core = connection.core
    frames = [
        stream_protocol.encode_batch_frame(2, 9, encode_batch([b"%d" % number]))
        + stream_protocol.encode_batch_frame(2, 9, encode_batch([b"%d again" % number] * 2))
        for number in range(PEER_ADDRESSES_MAX)
    ]
    received: list[bytes] = []

    def take() -> None:
        while (item := core.take()) is not None:
            assert isinstance(item, Batch)
            received.extend(item.payloads)

    def read(number: int) -> None:
        peer.sendall(frames[number])
        connection.wait_for_change(core.version, None)

    with peer:
        count = interrupt_at_every_point(read)
        peer.sendall(stream_protocol.encode_batch_frame(2, 9, encode_batch([b"end"])))
        while not received or received[-1] != b"end":
            seen = core.version
            take()
            if not received or received[-1] != b"end":
                connection.wait_for_change(seen, time.monotonic() + 60)
        connection.close()
    expected = b"".join(b"%d %d again %d again " % (n, n, n) for n in range(1, count + 1))
    assert b" ".join(received) == expected + b"end"
    assert count > 30


def test_interrupted_libqb_call_never_duplicates_a_message(tmp_path: Path) -> None:
    returned: list[int] = []
    received: list[int] = []
    with run_dropping_daemon(tmp_path, "qb", 1), blocking.connect(tmp_path, protocol="qb") as node:
        with node.group("g") as group:
            connection = group._connection
            assert connection is not None
            core = connection.core

            def send(number: int) -> None:
                connection.add(b"%6d" % number + bytes(40_000), False)
                connection.flush()
                returned.append(number)

            def read(seconds: float) -> None:
                connection.wait_for_change(core.version, time.monotonic() + seconds)

            def take() -> None:
                while (item := core.take()) is not None:
                    if isinstance(item, Batch):
                        received.extend(int(message[:6]) for message in item.payloads)

            last = interrupt_at_every_point(send, take)
            for number in range(last + 1, last + 100):
                send(number)
                with alarm_at(number - last), suppress(Alarm, ClusterError):
                    read(0.01)
                take()
            while last + 99 not in received:
                read(60)
                take()
    assert received == sorted(set(received)), "duplicated or reordered"
    assert set(returned) <= set(received)


def test_reentrant_signal_handler_gets_usage_error() -> None:
    connection, peer = joined_pair()
    refused: list[str] = []

    is_handled = False

    def handle(*_: object) -> None:
        nonlocal is_handled
        if is_handled:
            return
        is_handled = True
        for use in (
            lambda: connection.wait_for_change(connection.core.version, None),
            connection.flush,
        ):
            with suppress(UsageError):
                use()
                continue
            refused.append("refused")
        connection.close()

    def interrupt_reader() -> None:
        block_until(lambda: connection._read_lock.is_taken)
        # Repeat, because a signal that arrives just before poll(2) does not interrupt it.
        block_until(lambda: is_handled or signal.pthread_kill(reader, signal.SIGUSR1))

    before, reader = signal.signal(signal.SIGUSR1, handle), threading.get_ident()
    interrupter = threading.Thread(target=interrupt_reader)
    interrupter.start()
    try:
        with peer:
            connection.wait_for_change(connection.core.version, time.monotonic() + 60)
            assert peer.recv(1) == b""
    finally:
        interrupter.join()
        signal.signal(signal.SIGUSR1, before)
    assert refused == ["refused"], "only reading was interrupted"
    assert connection._stream.fileno() == -1
