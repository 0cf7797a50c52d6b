"""Blocking calls that a signal handler ends by an exception, at every place where it can."""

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

from tests.client.test_blocking import joined_pair
from tests.client.test_reconnect import dropping
from unisono import blocking
from unisono._base.errors import ClusterError, UsageError
from unisono._base.values import Batch
from unisono._base.wire import stream_protocol
from unisono._base.wire.batch import decode_batch, encode_batch

PACKAGE = str(Path(blocking.__file__).parents[1])
PEER_ADDRESSES_MAX = 1_000
AFTER = ("call", "return", "c_return")
"""The interpreter looks for signals when a function begins, and when a call has returned."""


class Alarm(Exception):
    """What the handler raises."""


@contextmanager
def alarm_at(place: int) -> Iterator[list[int]]:
    """Raise Alarm at the place with this number; gives the number of places that were passed."""
    passed = [0]

    def look(frame: FrameType, event: str, _: Any) -> None:
        if event in AFTER and frame.f_code.co_filename.startswith(PACKAGE):
            passed[0] += 1
            if passed[0] == place:
                raise Alarm

    before = sys.getprofile()
    sys.setprofile(look)
    try:
        yield passed
    finally:
        sys.setprofile(before)


def at_every_place(act: Callable[[int], None], between: Callable[[], None] = int) -> int:
    """Do it again and again, interrupted a little later each time; how many times."""
    for place in range(1, PEER_ADDRESSES_MAX):
        between()
        with alarm_at(place) as passed, suppress(Alarm):
            act(place)
        if passed[0] < place:
            return place
    raise AssertionError("it never came to its end")


class Drain:
    """Reads all that comes through a socket, a little at a time."""

    def __init__(self, stream: socket.socket) -> None:
        self.stream = stream
        self.data = bytearray()
        self.thread = threading.Thread(target=self.run)
        self.thread.start()

    def run(self) -> None:
        while part := self.stream.recv(10_000):
            self.data += part

    def messages(self) -> list[bytes]:
        """All messages, once the other end is closed."""
        self.thread.join(10)
        frames, used = stream_protocol.split_frames(memoryview(self.data))
        assert used == len(self.data), "the stream ends in the middle of a frame"
        sent = [stream_protocol.decode_to_daemon(frame) for frame in frames]
        return [
            one for each in sent if isinstance(each, stream_protocol.Send) for one in each_of(each)
        ]


def each_of(sent: stream_protocol.Send) -> list[bytes]:
    return [bytes(message) for message in decode_batch(bytes(sent.batch))]


@pytest.mark.parametrize("size", [10, 5_000, 40_000])
def test_send_when_interrupted_anywhere_then_the_message_is_whole_or_was_never_sent(
    size: int,
) -> None:
    connection, theirs = joined_pair()
    returned: list[int] = []
    with theirs:
        drain = Drain(theirs)

        def send(number: int) -> None:
            connection.add(b"%6d" % number + bytes(size), False)
            connection.flush()
            returned.append(number)

        count = at_every_place(send)
        send(count + 1)
        connection.close()
        found = [int(message[:6]) for message in drain.messages()]
    assert found == sorted(set(found)), "twice, or out of order"
    assert set(returned) <= set(found)
    assert count > 30


def test_next_when_interrupted_anywhere_while_it_waits_or_reads_then_nothing_is_lost() -> None:
    connection, theirs = joined_pair()
    core = connection.core
    frames = [
        stream_protocol.encode_batch_frame(2, 9, encode_batch([b"%d" % number]))
        + stream_protocol.encode_batch_frame(2, 9, encode_batch([b"%d again" % number] * 2))
        for number in range(PEER_ADDRESSES_MAX)
    ]
    found: list[bytes] = []

    def take() -> None:
        while (item := core.take()) is not None:
            assert isinstance(item, Batch)
            found.extend(item.payloads)

    def read(number: int) -> None:
        theirs.sendall(frames[number])
        connection.wait_for_change(core.version, None)

    with theirs:
        count = at_every_place(read)
        theirs.sendall(stream_protocol.encode_batch_frame(2, 9, encode_batch([b"end"])))
        while not found or found[-1] != b"end":
            seen = core.version
            take()
            if not found or found[-1] != b"end":
                connection.wait_for_change(seen, time.monotonic() + 10)
        connection.close()
    wanted = b"".join(b"%d %d again %d again " % (n, n, n) for n in range(1, count + 1))
    assert b" ".join(found) == wanted + b"end"
    assert count > 30


def test_libqb_when_interrupted_anywhere_then_each_message_once_or_never(tmp_path: Path) -> None:
    returned: list[int] = []
    found: list[int] = []
    with dropping(tmp_path, "qb", 1), blocking.connect(tmp_path, protocol="qb") as node:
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
                        found.extend(int(message[:6]) for message in item.payloads)

            last = at_every_place(send, take)
            for number in range(last + 1, last + 100):
                send(number)
                with alarm_at(number - last), suppress(Alarm, ClusterError):
                    read(0.01)
                take()
            while last + 99 not in found:
                read(10)
                take()
    assert found == sorted(set(found)), "twice, or out of order"
    assert set(returned) <= set(found)


def test_handler_when_it_uses_the_group_it_interrupted_then_usage_error_and_no_deadlock() -> None:
    connection, theirs = joined_pair()
    refused: list[str] = []

    def handle(*_: object) -> None:
        for use in (
            lambda: connection.wait_for_change(connection.core.version, None),
            connection.flush,
        ):
            with suppress(UsageError):
                use()
                continue
            refused.append("refused")
        connection.close()

    before = signal.signal(signal.SIGALRM, handle)
    signal.setitimer(signal.ITIMER_REAL, 0.05)
    try:
        with theirs:
            connection.wait_for_change(connection.core.version, time.monotonic() + 10)
            assert theirs.recv(1) == b""
    finally:
        signal.signal(signal.SIGALRM, before)
    assert refused == ["refused"], "only reading was interrupted"
    assert connection._stream.fileno() == -1
