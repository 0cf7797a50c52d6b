"""Program: one connection to a program of this node, from its first frame to its end.

Interface:   frames of `unisono.ais._wire.stream` in, calls of its `Owner` out; `answer`, `tell`,
             `end`.
Invariants:  whoever writes is the process that connected, by the kernel's word for every read; a
             program that does not read, or sends rubbish, costs itself alone: its events wait in a
             queue with a bound, its requests are not read, and finally it is disconnected.
"""

import asyncio
import socket
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, Final, Protocol

from unisono._base.errors import CsError, WireError
from unisono._base.limits import HANDSHAKE_SECONDS_MAX, STREAM_FRAME_BYTES_MAX
from unisono._linux.credentials import receive_with_credentials
from unisono.ais._limits import (
    AIS_GUESSES_MAX,
    AIS_REQUESTS_PER_CONNECTION_MAX,
    AIS_UNREAD_BYTES_MAX,
    AIS_UNREAD_BYTES_PER_USER_MAX,
    AIS_UNREAD_BYTES_SLOW,
)
from unisono.ais._services.delivery_queue import Backlog, DeliveryQueue
from unisono.ais._services.requests import TOGETHER
from unisono.ais._wire.evt import EventDelivered, Unsubscribe
from unisono.ais._wire.identity import ConnectionId, Principal
from unisono.ais._wire.messages import NUMBERS, decode_message
from unisono.ais._wire.objects import Answer, Close, Closed
from unisono.ais._wire.stream import (
    RUN,
    VERSION,
    Frame,
    FrameKind,
    FrameReader,
    Goodbye,
    Welcome,
    decode_body,
    encode_delivery,
    encode_frame,
    encode_results,
)

HELLO_BYTES_MAX: Final = 64
READ_BYTES: Final = 64 * 1024
"""Most that is read from one program before others have their turn."""
TURN_SECONDS: Final = 0.02
"""The same in time, after which it has to wait for another turn."""
EVENT_BYTES: Final = 64 * 1024
"""Unread output above which events wait in their queue, where important ones overtake."""
PIECES_MAX: Final = 512
"""Pieces of one gathering write."""
_ENDING: Final = frozenset(NUMBERS[kind] for kind in (Close, Unsubscribe))
"""How requests begin after which some events are not wanted any more."""


class Owner(Protocol):
    """Whom a program talks to."""

    def welcome(self, program: "Program") -> None:
        """It has said hello."""

    def request(self, program: "Program", sequence: int, body: bytes) -> None:
        """It asks for something."""

    def request_run(self, program: "Program", sequence: int, count: int, run: bytes) -> None:
        """The same for several small things."""

    def confirm(self, program: "Program", sequence: int) -> None:
        """It has all answers up to this one."""

    def may_read(self, program: "Program") -> bool:
        """Whether it may ask for more now; `read_on` says when it may again."""

    def caught_up(self, program: "Program") -> None:
        """It has read what it was told."""

    def refused(self, program: "Program", reason: str) -> None:
        """It has done what only an attacker does."""

    def gone(self, program: "Program", reason: str) -> None:
        """The connection has ended."""


class Program:
    """Of this node."""

    def __init__(
        self,
        stream: socket.socket,
        who: Principal,
        ident: ConnectionId,
        owner: Owner,
        backlog: Backlog,
    ) -> None:
        """`backlog` is that of all programs of its user."""
        self.who = who
        self.ident = ident
        self._stream = stream
        self._owner = owner
        self._loop = asyncio.get_running_loop()
        self._reader = FrameReader(HELLO_BYTES_MAX)
        self._frames: Iterator[Frame] = iter(())
        """What was read and not yet looked at."""
        self._turn: asyncio.Handle | None = None
        """When it goes on with them, if others had to have their turn."""
        self._output: deque[bytes | memoryview] = deque()
        self.unread_bytes = 0
        self._backlog = backlog
        self._events = DeliveryQueue(backlog=backlog)
        self._ending: dict[int, Close | Unsubscribe] = {}
        """By the sequence of the request."""
        self._guesses = 0
        """Requests with a handle that it does not have."""
        self._last = 0
        """Sequence of its last request."""
        self._is_welcome = False
        self._is_reading = False
        self._will_flush = False
        self._was_slow = False
        self.is_open = True
        self._greeting = self._loop.call_later(HANDSHAKE_SECONDS_MAX, self._on_silence)
        self.read_on()

    @property
    def is_slow(self) -> bool:
        """Whether it does not read what it is told."""
        return self.unread_bytes > AIS_UNREAD_BYTES_SLOW

    # -- what it says ------------------------------------------------------------------------------

    def read_on(self) -> None:
        """It may ask for more."""
        is_idle = self.is_open and not self._is_reading and self._turn is None
        if is_idle and self._owner.may_read(self):
            self._is_reading = True
            self._loop.add_reader(self._stream, self._on_readable)

    def _pause(self) -> None:
        if self._is_reading:
            self._is_reading = False
            self._loop.remove_reader(self._stream)

    def _on_readable(self) -> None:
        try:
            self._read()
        except BaseException:  # ours: it must not come again with the next byte
            self._close("an error in this daemon: its log has more")
            raise

    def _read(self) -> None:
        try:
            data, writer = receive_with_credentials(self._stream, READ_BYTES)
        except BlockingIOError:
            return
        except OSError as reason:
            self._close(reason.strerror or "connection lost")
            return
        if not data:
            self._close("closed its connection")
        elif writer is None or (writer.pid, writer.uid, writer.gid) != (
            self.who.pid,
            self.who.uid,
            self.who.gid,
        ):
            self._refuse_writer()
        else:
            self._hear(data)

    def _refuse_writer(self) -> None:
        """The connection was handed on, or the program is set-uid: who is it then?"""
        reason = (
            "the process that writes is not the one that connected, or its real user is another"
        )
        self._owner.refused(self, reason)
        self.end(CsError.ACCESS, reason)

    def _hear(self, data: bytes) -> None:
        self._frames = self._reader.feed(data)
        self._go_on()

    def _go_on(self) -> None:
        """Take its frames, for some time; then others have their turn."""
        end = self._loop.time() + TURN_SECONDS
        try:
            for frame in self._frames:
                self._on_frame(frame)
                if not self.is_open:
                    return
                if self._loop.time() > end:
                    self._pause()
                    self._turn = self._loop.call_soon(self._take_turn)
                    return
        except WireError as reason:
            self._owner.refused(self, str(reason))
            self.end(CsError.MESSAGE_ERROR, str(reason))
            return
        if not self._owner.may_read(self):
            self._pause()

    def _take_turn(self) -> None:
        self._turn = None
        if self.is_open:
            self._go_on()
            self.read_on()

    def _on_frame(self, frame: Frame) -> None:
        if not self._is_welcome:
            self._on_hello(frame)
        elif frame.kind == RUN:
            self._check_sequence(frame)
            self._owner.request_run(self, frame.sequence, frame.requests, frame.body)
        elif frame.kind == FrameKind.REQUEST:
            self._check_sequence(frame)
            if frame.body[:2] in _ENDING:
                with suppress(WireError):  # the answer will say so
                    self._ending[frame.sequence] = decode_message(frame.body)
            self._owner.request(self, frame.sequence, frame.body)
        elif frame.kind == FrameKind.CONFIRMED:
            decode_body(frame)
            if frame.sequence > self._last:
                raise WireError(f"answer {frame.sequence} confirmed after request {self._last}")
            self._owner.confirm(self, frame.sequence)
        else:
            raise WireError(f"a frame of kind {frame.kind} from a program")

    def _check_sequence(self, frame: Frame) -> None:
        if frame.sequence != self._last + 1:
            raise WireError(f"request {frame.sequence} came after {self._last}")
        self._last += frame.requests

    def _on_hello(self, frame: Frame) -> None:
        if frame.kind != FrameKind.HELLO:
            raise WireError(f"the first frame is of kind {frame.kind}, and not HELLO")
        version = decode_body(frame).version
        if version != VERSION:
            text = f"protocol version {version}: this daemon speaks {VERSION}; install the same"
            self.end(CsError.VERSION, text)
            return
        self._greeting.cancel()
        self._is_welcome = True
        self._reader.bytes_max, self._reader.together = STREAM_FRAME_BYTES_MAX, TOGETHER
        welcome = Welcome(VERSION, self.ident, self.who.node)
        self._send(encode_frame(FrameKind.WELCOME, welcome))
        self._owner.welcome(self)

    def _on_silence(self) -> None:
        self.end(CsError.TIMEOUT, f"no HELLO within {HANDSHAKE_SECONDS_MAX} seconds")

    # -- what it is told ---------------------------------------------------------------------------

    def answer(self, sequence: int, answer: Answer) -> None:
        """The answer to a request."""
        if self._ending:
            ended = self._ending.pop(sequence, None)
            if ended is not None and answer.code == CsError.OK:
                self._events.forget(ended.handle, getattr(ended, "subscription", None))
        self._send(encode_results(sequence, (answer,)))
        if answer.code == CsError.BAD_HANDLE and answer.reason:  # without: it waited there
            self._guesses += 1
            if self._guesses > AIS_GUESSES_MAX:
                reason = f"{self._guesses} requests had handles that this connection does not have"
                self._owner.refused(self, reason)
                self.end(CsError.ACCESS, reason)

    def answer_all(self, sequence: int, answers: Iterable[Answer]) -> None:
        """The answers to requests that were carried out together, from this one on."""
        self._send(encode_results(sequence, answers))

    def tell(self, value: Any) -> None:
        """Something that it did not ask for."""
        if isinstance(value, EventDelivered):
            self._events.put(value)
            self._flush_soon()
            return
        if isinstance(value, Closed):
            if not value.handle:
                self.end(CsError.BAD_HANDLE, value.reason.decode())
                return
            self._events.forget(value.handle)
            self._guesses -= AIS_REQUESTS_PER_CONNECTION_MAX  # it may have asked for more already
        self._send(encode_frame(FrameKind.NOTICE, value))

    def _send(self, data: bytes) -> None:
        if not self.is_open:
            return
        self._output.append(data)
        self._count(len(data))
        self._flush_soon()
        if self.is_slow:
            self._was_slow = True
            total = self._backlog.output_bytes
            if self.unread_bytes > AIS_UNREAD_BYTES_MAX or total > AIS_UNREAD_BYTES_PER_USER_MAX:
                self._close(f"did not read {self.unread_bytes} bytes, its user {total}")

    def _count(self, size: int) -> None:
        self.unread_bytes += size
        self._backlog.output_bytes += size

    def _flush_soon(self) -> None:
        if not self._will_flush and self.is_open:
            self._will_flush = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._will_flush = False
        if not self.is_open:
            return
        try:
            while self._fill():
                self._write()
        except BlockingIOError:
            self._loop.add_writer(self._stream, self._on_writable)
            return
        except OSError as reason:
            self._close(reason.strerror or "connection lost")
            return
        if self._was_slow:
            self._was_slow = False
            self._owner.caught_up(self)

    def _on_writable(self) -> None:
        self._loop.remove_writer(self._stream)
        self._flush()

    def _fill(self) -> bool:
        """Let events follow what goes before them; whether there is anything to write."""
        while self.unread_bytes < EVENT_BYTES and (event := self._events.take()) is not None:
            frame = encode_delivery(event)
            self._output.append(frame)
            self._count(len(frame))
        return bool(self._output)

    def _write(self) -> None:
        count = self._stream.sendmsg(
            list(islice(self._output, PIECES_MAX)), (), socket.MSG_NOSIGNAL
        )
        self._count(-count)
        while self._output and count >= len(self._output[0]):
            count -= len(self._output.popleft())
        if count:
            self._output[0] = memoryview(self._output[0])[count:]

    # -- the end -----------------------------------------------------------------------------------

    def end(self, code: CsError, reason: str) -> None:
        """Say why, if the program can be told at once, and close the connection."""
        if self.is_open:
            goodbye = encode_frame(FrameKind.GOODBYE, Goodbye(code, reason.encode()))
            self._output.append(goodbye)
            self._count(len(goodbye))
            with suppress(OSError):
                while self._output:
                    self._write()
            self._close(reason)

    def _close(self, reason: str) -> None:
        if self.is_open:
            self.is_open = False
            self._greeting.cancel()
            self._pause()
            self._loop.remove_writer(self._stream)
            self._stream.close()
            self._output.clear()
            self._count(-self.unread_bytes)
            self._events.clear()
            self._owner.gone(self, reason)
