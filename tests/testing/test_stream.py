"""Tests for the simulated socket's buffering, readiness callbacks and shutdown."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from unisono.engine.wire import stream_protocol
from unisono.testing.ipc_server import SOCKET_BYTES, Direction, SimulatedSocket


class SocketHarness:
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
                self.stream.watch_readable(None)

        self.stream.watch_readable(on_readable)
        return seen


SEND = stream_protocol.encode_send(bytes(100_000))


def test_input_is_reported_only_while_watched() -> None:
    harness = SocketHarness()
    harness.stream.send(b"early")
    harness.settle()
    assert harness.stream.pending_read_bytes == 5
    seen = harness.watch()
    assert seen == [], "told before the next turn"
    harness.settle()
    harness.stream.send(b"x" * 150)
    harness.settle()
    assert seen == [b"early", b"x" * 100, b"x" * 50]
    assert harness.stream.pending_read_bytes == 0
    with pytest.raises(BlockingIOError):
        harness.read()
    harness.stream.watch_readable(None)
    harness.stream.send(b"late")
    harness.settle()
    assert len(seen) == 3


@pytest.mark.parametrize("data", [b"unread", None])
def test_reader_that_takes_nothing_lets_the_loop_run_before_it_is_called_again(
    data: bytes | None,
) -> None:
    harness, calls = SocketHarness(), []

    def on_readable() -> None:
        calls.append(True)
        if len(calls) == 3:
            harness.stream.close()

    harness.stream.watch_readable(on_readable)
    harness.stream.arrive(data)
    assert len(calls) == 1
    harness.settle()
    assert len(calls) == 3


def test_full_socket_blocks_until_daemon_reads() -> None:
    wakeups: list[bool] = []
    harness = SocketHarness()
    stream = harness.stream
    sent = 0
    whole = memoryview(SEND * 5)
    with suppress(BlockingIOError):
        while sent < len(whole):
            sent += stream.sendmsg([whole[sent:]], (), 0)
    assert SOCKET_BYTES <= sent < len(whole)
    stream.watch_writable(lambda: wakeups.append(True))
    harness.settle()
    assert harness.frames == [SEND] * (sent // len(SEND))
    assert wakeups == []
    for _ in harness.frames:
        stream.release_space(len(SEND))
    harness.settle()
    assert wakeups
    stream.watch_writable(None)
    while sent < len(whole):
        sent += stream.sendmsg([whole[sent:]], (), 0)
    harness.settle()
    assert harness.frames == [SEND] * 5


def test_partial_writes_are_reassembled_into_frames() -> None:
    harness = SocketHarness()
    assert harness.stream.sendmsg([SEND[:3], SEND[3:50]], (), 0) == 50
    harness.settle()
    assert harness.frames == []
    harness.stream.sendmsg([SEND[50:], stream_protocol.encode_leave()], (), 0)
    harness.settle()
    assert harness.frames == [SEND, stream_protocol.encode_leave()]


def test_daemon_close_delivers_pending_data_and_fails_writes() -> None:
    harness = SocketHarness()
    wakeups: list[bool] = []

    def on_writable() -> None:
        wakeups.append(True)
        harness.stream.watch_writable(None)

    while harness.stream.sendmsg([SEND], (), 0) == len(SEND):
        pass
    harness.stream.watch_writable(on_writable)
    seen = harness.watch()
    harness.settle()
    assert wakeups == []
    harness.stream.send(b"last")
    harness.stream.end()
    harness.settle()
    assert seen == [b"last", b""]
    with pytest.raises(BrokenPipeError):
        harness.stream.sendmsg([SEND], (), 0)
    assert wakeups == [True]


def test_client_close_reaches_daemon_after_pending_data() -> None:
    harness = SocketHarness()
    harness.stream.sendmsg([SEND], (), 0)
    harness.stream.close()
    harness.stream.close()
    assert (harness.frames, harness.hang_ups) == ([], 0)
    harness.settle()
    assert (harness.frames, harness.hang_ups) == ([SEND], 1)
    harness.stream.send(b"nobody reads")
    assert harness.stream.pending_read_bytes == 0


def test_kill_signals_end_of_stream_immediately() -> None:
    harness = SocketHarness()
    seen = harness.watch()
    harness.stream.send(b"unread")
    harness.stream.kill()
    assert seen == [b""]
    harness.settle()
    assert seen == [b""] and harness.hang_ups == 1
    assert harness.stream.pending_read_bytes == 0
