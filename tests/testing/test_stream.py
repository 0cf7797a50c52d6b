"""Tests for the simulated socket's buffering, readiness callbacks and shutdown."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from unisono._base.wire import stream_protocol
from unisono.testing.simulated_socket import SOCKET_BYTES, Direction, SimulatedSocket


class Wires:
    """A simulated socket and a record of its daemon's end. Nothing moves until `settle`."""

    def __init__(self) -> None:
        self.waiting: list[tuple[Callable[..., None], tuple[Any, ...]]] = []
        self.frames: list[bytes] = []
        self.hang_ups = 0
        there, back = Direction(self.at, lambda: 0), Direction(self.at, lambda: 0)
        self.stream = SimulatedSocket(there, back, self.frames.append, self.hang_up)

    def at(self, _moment: int, call: Callable[..., None], *arguments: Any) -> None:
        self.waiting.append((call, arguments))

    def hang_up(self) -> None:
        self.hang_ups += 1

    def settle(self) -> None:
        while self.waiting:
            call, arguments = self.waiting.pop(0)
            call(*arguments)

    def read(self) -> bytes:
        space = memoryview(bytearray(100))
        return bytes(space[: self.stream.recv_into(space)])

    def watch(self) -> list[bytes]:
        """Return a list that collects all further reads, ending with b"" at end of stream."""
        seen: list[bytes] = []

        def on_readable() -> None:
            seen.append(self.read())
            if not seen[-1]:
                self.stream.watch_input(None)

        self.stream.watch_input(on_readable)
        return seen


SEND = stream_protocol.encode_send(bytes(100_000))


def test_input_is_reported_only_while_watched() -> None:
    wires = Wires()
    wires.stream.send(b"early")
    wires.settle()
    assert wires.stream.unwanted_bytes == 5
    seen = wires.watch()
    assert seen == [], "told before the next turn"
    wires.settle()
    wires.stream.send(b"x" * 150)
    wires.settle()
    assert seen == [b"early", b"x" * 100, b"x" * 50]
    assert wires.stream.unwanted_bytes == 0
    with pytest.raises(BlockingIOError):
        wires.read()
    wires.stream.watch_input(None)
    wires.stream.send(b"late")
    wires.settle()
    assert len(seen) == 3


def test_full_socket_blocks_until_daemon_reads() -> None:
    spaces: list[bool] = []
    wires = Wires()
    stream = wires.stream
    sent = 0
    whole = memoryview(SEND * 5)
    with suppress(BlockingIOError):
        while sent < len(whole):
            sent += stream.sendmsg([whole[sent:]], (), 0)
    assert SOCKET_BYTES <= sent < len(whole)
    stream.watch_room(lambda: spaces.append(True))
    wires.settle()
    assert wires.frames == [SEND] * (sent // len(SEND))
    assert spaces == []
    for _ in wires.frames:
        stream.was_read(len(SEND))
    wires.settle()
    assert spaces
    stream.watch_room(None)
    while sent < len(whole):
        sent += stream.sendmsg([whole[sent:]], (), 0)
    wires.settle()
    assert wires.frames == [SEND] * 5


def test_partial_writes_are_reassembled_into_frames() -> None:
    wires = Wires()
    assert wires.stream.sendmsg([SEND[:3], SEND[3:50]], (), 0) == 50
    wires.settle()
    assert wires.frames == []
    wires.stream.sendmsg([SEND[50:], stream_protocol.encode_leave()], (), 0)
    wires.settle()
    assert wires.frames == [SEND, stream_protocol.encode_leave()]


def test_daemon_close_delivers_pending_data_and_fails_writes() -> None:
    wires = Wires()
    spaces: list[bool] = []

    def on_room() -> None:
        spaces.append(True)
        wires.stream.watch_room(None)

    while wires.stream.sendmsg([SEND], (), 0) == len(SEND):
        pass
    wires.stream.watch_room(on_room)
    seen = wires.watch()
    wires.settle()
    assert spaces == []
    wires.stream.send(b"last")
    wires.stream.end()
    wires.settle()
    assert seen == [b"last", b""]
    with pytest.raises(BrokenPipeError):
        wires.stream.sendmsg([SEND], (), 0)
    assert spaces == [True]


def test_client_close_reaches_daemon_after_pending_data() -> None:
    wires = Wires()
    wires.stream.sendmsg([SEND], (), 0)
    wires.stream.close()
    wires.stream.close()
    assert (wires.frames, wires.hang_ups) == ([], 0)
    wires.settle()
    assert (wires.frames, wires.hang_ups) == ([SEND], 1)
    wires.stream.send(b"nobody reads")
    assert wires.stream.unwanted_bytes == 0


def test_kill_signals_end_of_stream_immediately() -> None:
    wires = Wires()
    seen = wires.watch()
    wires.stream.send(b"unread")
    wires.stream.kill()
    assert seen == [b""]
    wires.settle()
    assert seen == [b""] and wires.hang_ups == 1
    assert wires.stream.unwanted_bytes == 0
