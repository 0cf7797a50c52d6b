"""The daemon's side of one client connection.

The kernel credentials of every read must match those of the process that connected. A client that
does not read its output affects only itself: its events wait in a bounded queue, the daemon stops
reading its requests, and eventually disconnects it. Notifications that other users can trigger are
merged, so that they cannot cause that. A protocol error closes the connection, and so does an
exception. Reading and writing are charged to the client's user, and wait while it is in debt.
"""

import asyncio
import socket
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, Final, Protocol

from unisono._base.errors import CsError, WireError
from unisono._base.levels import common, describe_mismatch
from unisono._base.limits import HANDSHAKE_SECONDS_MAX, STREAM_FRAME_BYTES_MAX
from unisono._os.linux.endpoint import receive_with_credentials
from unisono._os.peer_guard import PeerGuard
from unisono.ais.daemon.user_time import UserTime
from unisono.ais.limits import (
    AIS_INVALID_HANDLES_MAX,
    AIS_REQUESTS_PER_CONNECTION_MAX,
    AIS_UNREAD_BYTES_MAX,
    AIS_UNREAD_BYTES_PER_USER_MAX,
    AIS_UNREAD_BYTES_SLOW,
)
from unisono.ais.services.delivery_queue import Backlog, DeliveryQueue, MergedNotifications
from unisono.ais.services.requests import BATCHABLE
from unisono.ais.wire.evt import EventDelivered, Unsubscribe
from unisono.ais.wire.messages import NUMBERS, decode_message
from unisono.ais.wire.objects import END, Close, Closed, ConnectionId, Principal, Response
from unisono.ais.wire.stream import (
    RUN,
    Frame,
    FrameKind,
    FrameReader,
    Goodbye,
    Welcome,
    decode_body,
    encode_frame,
    encode_results,
)
from unisono.ais.wire.versions import CLIENT_LEVELS

HELLO_BYTES_MAX: Final = 128
READ_BYTES: Final = 64 * 1024
"""The maximum number of bytes read from one client before others are served."""
TURN_SECONDS: Final = 0.001
"""The time after which a client's remaining frames go to the end of its user's queue."""
EVENT_BYTES: Final = 64 * 1024
"""The amount of unread output above which events stay in the priority queue."""
IOV_MAX: Final = 512
"""The maximum number of buffers in one `sendmsg` call."""
_CLOSING_REQUESTS: Final = frozenset(NUMBERS[kind] for kind in (Close, Unsubscribe))
"""The prefixes of requests that make queued events obsolete."""


class ConnectionHandler(Protocol):
    """The callbacks through which a connection reports to the service."""

    def on_handshake(self, client: "ClientConnection") -> None:
        """Register a client that has completed the handshake."""

    def request(self, client: "ClientConnection", sequence: int, body: bytes) -> None:
        """Handle one request."""

    def request_run(
        self, client: "ClientConnection", sequence: int, count: int, run: bytes
    ) -> None:
        """Handle a run of `count` small requests."""

    def confirm(self, client: "ClientConnection", sequence: int) -> None:
        """Record that the client has received all responses up to `sequence`."""

    def renew(self, client: "ClientConnection", number: int) -> None:
        """Handle a renewal of the client's lease."""

    def on_requests_read(self) -> None:
        """Act on the requests so far, because this client's turn has ended."""

    def may_read(self, client: "ClientConnection") -> bool:
        """Return True if more requests may be read. If not, call `resume_reading` later."""

    def on_output_drained(self, client: "ClientConnection") -> None:
        """Resume serving a slow client that has read its output."""

    def on_violation(self, client: "ClientConnection", reason: str) -> None:
        """Report behaviour that indicates an attack."""

    def on_closed(self, client: "ClientConnection", reason: str) -> None:
        """Clean up after the connection has closed."""


class ClientConnection:
    """A connection to a local client."""

    def __init__(
        self,
        stream: socket.socket,
        principal: Principal,
        ident: ConnectionId,
        handler: ConnectionHandler,
        backlog: Backlog,
        user_time: UserTime,
    ) -> None:
        """Start the handshake. `backlog` is shared by all connections of the same user."""
        self.principal = principal
        self.ident = ident
        self._stream = stream
        self._handler = handler
        self._time = user_time
        self._loop = asyncio.get_running_loop()
        self._reader = FrameReader(HELLO_BYTES_MAX)
        self._frames: Iterator[Frame] | None = None
        """The frames that have been read but not yet processed."""
        self._is_waiting = False
        """Whether input is waiting for its turn in the user's queue."""
        self._output: deque[bytes | memoryview] = deque()
        self.unread_bytes = 0
        self._backlog = backlog
        self._events = DeliveryQueue(backlog=backlog)
        self._merged = MergedNotifications()
        self._closing_requests: dict[int, Close | Unsubscribe] = {}
        """The pending `Close` and `Unsubscribe` requests, by sequence number."""
        self._invalid_handles = 0
        """The number of requests that used an invalid handle."""
        self._last = 0
        """The sequence number of the last request."""
        self._is_handshake_done = False
        self._is_reading = False
        self._is_flush_scheduled = False
        self._was_slow = False
        self.is_open = True
        self.has_hung_up = False
        """Whether the client has closed its end, and so knows that it holds no locks."""
        self.resume_reading()
        self._start_handshake_timer()

    def __str__(self) -> str:
        return f"pid {self.principal.pid} uid {self.principal.uid}"

    @property
    def is_slow(self) -> bool:
        """Whether the client has fallen behind in reading its output."""
        return self.unread_bytes > AIS_UNREAD_BYTES_SLOW

    def guard(self) -> PeerGuard:
        """Return a context manager in which an exception closes only this connection."""
        return PeerGuard(self, self._abort)

    def _abort(self) -> None:
        self._close("internal daemon error; see the log")

    def _work(self, step: Callable[[], None]) -> None:
        """Run a step that the event loop has called for, at the user's expense."""
        if self.is_open:
            self._time.bill(self.principal.uid)
            with self.guard():
                step()
            self._time.bill(None)

    # -- Input -------------------------------------------------------------------------------------

    def resume_reading(self) -> None:
        """Resume reading requests, if the service permits it."""
        is_idle = self.is_open and not self._is_reading and not self._is_waiting
        if is_idle and self._handler.may_read(self):
            self._is_reading = True
            self._loop.add_reader(self._stream, self._on_readable)

    def _pause(self) -> None:
        if self._is_reading:
            self._is_reading = False
            self._loop.remove_reader(self._stream)

    def _on_readable(self) -> None:
        if self._time.must_wait(self.principal.uid):
            self._wait_for_turn()
        else:
            self._take_turn()

    def _wait_for_turn(self) -> None:
        self._pause()
        self._is_waiting = True
        self._time.wait(self.principal.uid, self._take_turn)

    def _take_turn(self) -> None:
        self._is_waiting = False
        self._work(self._serve_input)
        self._handler.on_requests_read()  # not guarded: an exception in the log must be fatal

    def _serve_input(self) -> None:
        if self._frames is not None:
            self._process_frames(self._frames)
        elif self._handler.may_read(self):
            self._read()
        else:
            self._pause()
        self.resume_reading()

    def _read(self) -> None:
        try:
            data, writer = receive_with_credentials(self._stream, bytearray(READ_BYTES))
        except BlockingIOError:
            return
        except OSError as reason:
            self._on_socket_error(reason)
            return
        if not data:
            self.has_hung_up = True
            self._close("closed by the client")
        elif writer is None or (writer.pid, writer.uid, writer.gid) != (
            self.principal.pid,
            self.principal.uid,
            self.principal.gid,
        ):
            self._reject_foreign_writer()
        else:
            self._on_data(data)

    def _reject_foreign_writer(self) -> None:
        """Disconnect a client whose socket was passed to another process, or that is setuid."""
        reason = "the sender's credentials differ from those of the process that connected"
        self._handler.on_violation(self, reason)
        self.end(CsError.ACCESS, reason)

    def _on_data(self, data: bytes) -> None:
        self._process_frames(self._reader.feed(data))

    def _process_frames(self, frames: Iterator[Frame]) -> None:
        self._frames, end = None, self._loop.time() + TURN_SECONDS
        try:
            for frame in frames:
                self._on_frame(frame)
                if not self.is_open:
                    return
                if self._loop.time() > end:
                    self._frames = frames
                    self._wait_for_turn()
                    return
        except WireError as reason:
            self._handler.on_violation(self, str(reason))
            self.end(CsError.MESSAGE_ERROR, str(reason))

    def _on_frame(self, frame: Frame) -> None:
        if not self._is_handshake_done:
            self._on_hello(frame)
        elif frame.kind == RUN:
            self._check_sequence(frame)
            self._handler.request_run(self, frame.sequence, frame.requests, frame.body)
        elif frame.kind == FrameKind.REQUEST:
            self._check_sequence(frame)
            if len(frame.body) < 2:
                raise WireError(f"request of {len(frame.body)} bytes has no message number")
            if frame.body[:2] in _CLOSING_REQUESTS:
                with suppress(WireError):  # reported when the request is executed
                    self._closing_requests[frame.sequence] = decode_message(frame.body)
            self._handler.request(self, frame.sequence, frame.body)
        elif frame.kind == FrameKind.CONFIRMED:
            decode_body(frame)
            if frame.sequence > self._last:
                raise WireError(
                    f"response {frame.sequence} was acknowledged, but the last request is "
                    f"{self._last}"
                )
            self._handler.confirm(self, frame.sequence)
        elif frame.kind == FrameKind.RENEW:
            decode_body(frame)
            if not 0 < frame.sequence <= END:
                raise WireError(f"invalid renewal number {frame.sequence}: expected 1 to {END}")
            self._handler.renew(self, frame.sequence)
        else:
            raise WireError(f"unexpected frame type {frame.kind} from a client")

    def _check_sequence(self, frame: Frame) -> None:
        if frame.sequence != self._last + 1:
            raise WireError(
                f"invalid request sequence number {frame.sequence}: expected {self._last + 1}"
            )
        self._last += frame.requests

    def _on_hello(self, frame: Frame) -> None:
        if frame.kind != FrameKind.HELLO:
            raise WireError(f"invalid first frame of type {frame.kind}: expected HELLO")
        levels, release = decode_body(frame)
        level = common([levels, CLIENT_LEVELS])
        if level is None:
            text = "unisono-aisd reports a " + describe_mismatch(
                "AIS client protocol", "the application", theirs=levels, ours=CLIENT_LEVELS,
                their_release=release.decode("latin-1"),
                remedy="Run both with the same or adjacent releases",
            )  # fmt: skip
            self.end(CsError.VERSION, text)
            return
        self._handshake_timer.cancel()
        self._is_handshake_done = True
        self._reader.bytes_max, self._reader.batchable = STREAM_FRAME_BYTES_MAX, BATCHABLE
        welcome = Welcome(level, self.ident, self.principal.node)
        self._send(encode_frame(FrameKind.WELCOME, welcome))
        self._handler.on_handshake(self)

    def _start_handshake_timer(self) -> None:
        self._handshake_timer = self._loop.call_later(
            HANDSHAKE_SECONDS_MAX, self._work, self._on_handshake_timeout
        )

    def _on_handshake_timeout(self) -> None:
        if self._is_waiting:  # the client has sent something, and the delay is ours
            self._start_handshake_timer()
        else:
            reason = f"handshake timed out: no HELLO within {HANDSHAKE_SECONDS_MAX} seconds"
            self.end(CsError.TIMEOUT, reason)

    # -- Output ------------------------------------------------------------------------------------

    def send_response(self, sequence: int, response: Response) -> None:
        """Send the response to a request."""
        if self._closing_requests:
            ended = self._closing_requests.pop(sequence, None)
            if ended is not None and response.code == CsError.OK:
                self._events.discard(ended.handle, getattr(ended, "subscription", None))
        self._send(encode_results(sequence, (response,)))
        if response.code == CsError.BAD_HANDLE and response.reason:  # no reason: an aborted wait
            self._invalid_handles += 1
            if self._invalid_handles > AIS_INVALID_HANDLES_MAX:
                reason = (
                    f"too many requests with invalid handles: {self._invalid_handles} (maximum "
                    f"{AIS_INVALID_HANDLES_MAX})"
                )
                self._handler.on_violation(self, reason)
                self.end(CsError.ACCESS, reason)

    def send_responses(self, sequence: int, responses: Iterable[Response]) -> None:
        """Send the responses to consecutive requests, starting at `sequence`."""
        self._send(encode_results(sequence, responses))

    def notify(self, value: Any) -> None:
        """Send a notification. Events pass through the delivery queue."""
        if isinstance(value, EventDelivered):
            self._events.put(value)
            self._flush_soon()
            return
        if isinstance(value, Closed):
            if not value.handle:
                self.end(CsError.BAD_HANDLE, value.reason.decode())
                return
            self._events.discard(value.handle)
            self._invalid_handles -= AIS_REQUESTS_PER_CONNECTION_MAX  # allow for requests in flight
        if (self.is_slow or self._merged) and self._merged.add(value):
            return
        self._send(encode_frame(FrameKind.NOTICE, value))

    def _send(self, data: bytes) -> None:
        if not self.is_open:
            return
        self._enqueue(data)
        self._flush_soon()
        if self.is_slow:
            self._was_slow = True
            total = self._backlog.output_bytes
            if self.unread_bytes > AIS_UNREAD_BYTES_MAX or total > AIS_UNREAD_BYTES_PER_USER_MAX:
                self._close(
                    f"too much unread output: {self.unread_bytes} bytes ({total} for its user)"
                )

    def _enqueue(self, data: bytes) -> None:
        self._output.append(data)
        self._count(len(data))

    def _count(self, size: int) -> None:
        self.unread_bytes += size
        self._backlog.output_bytes += size

    def _flush_soon(self) -> None:
        if not self._is_flush_scheduled and self.is_open:
            self._is_flush_scheduled = True
            self._loop.call_soon(self._on_writable)

    def _on_writable(self) -> None:
        if self._time.must_wait(self.principal.uid):
            self._time.wait(self.principal.uid, partial(self._work, self._flush))
        else:
            self._work(self._flush)

    def _flush(self) -> None:
        self._is_flush_scheduled = False
        try:
            while self._fill():
                self._write()
        except BlockingIOError:
            self._loop.add_writer(self._stream, self._on_unblocked)
            return
        except OSError as reason:
            self._on_socket_error(reason)
            return
        if self._was_slow:
            self._was_slow = False
            self._handler.on_output_drained(self)

    def _on_unblocked(self) -> None:
        self._loop.remove_writer(self._stream)
        self._flush_soon()

    def _fill(self) -> bool:
        """Move queued notifications to the output buffer, and return True if it is not empty."""
        while self._merged and not self.is_slow:
            self._enqueue(encode_frame(FrameKind.NOTICE, self._merged.take()))
        while self.unread_bytes < EVENT_BYTES and (event := self._events.take()) is not None:
            self._enqueue(encode_frame(FrameKind.NOTICE, event))
        return bool(self._output)

    def _write(self) -> None:
        count = self._stream.sendmsg(list(islice(self._output, IOV_MAX)), (), socket.MSG_NOSIGNAL)
        self._count(-count)
        while self._output and count >= len(self._output[0]):
            count -= len(self._output.popleft())
        if count:
            self._output[0] = memoryview(self._output[0])[count:]

    # -- Closing -----------------------------------------------------------------------------------

    def end(self, code: CsError, reason: str) -> None:
        """Send GOODBYE if that is possible without blocking, and close the connection."""
        if self.is_open:
            self._enqueue(encode_frame(FrameKind.GOODBYE, Goodbye(code, reason.encode())))
            with suppress(OSError):
                while self._output:
                    self._write()
            self._close(reason)

    def _on_socket_error(self, error: OSError) -> None:
        self.has_hung_up = isinstance(error, ConnectionError)
        self._close(error.strerror or "connection lost")

    def _close(self, reason: str) -> None:
        if self.is_open:
            self.is_open = False
            self._handshake_timer.cancel()
            self._pause()
            self._loop.remove_writer(self._stream)
            self._stream.close()
            self._output.clear()
            self._count(-self.unread_bytes)
            self._events.clear()
            self._handler.on_closed(self, reason)
