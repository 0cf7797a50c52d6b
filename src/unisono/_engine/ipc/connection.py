"""One client of a server: what every transport has in common.

Interface:   requests up, replies and events down, each a whole message.
Corosync:    libqb lib/ipcs.c, struct qb_ipcs_connection.
Invariants:  replies in order, events in order; unread output is bounded in bytes.
"""

import asyncio
import select
import socket
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Sequence
from typing import ClassVar, Final, Protocol

from unisono._base.errors import CsError, WireError
from unisono._base.ids import ClientId
from unisono._base.ipc_interface import (
    ANSWERING,
    ClientBehind,
    ClientRequest,
    Credentials,
    Service,
)
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Buffer
from unisono._base.wire.ipc import cpg, qb
from unisono._engine.ipc.handler import Handler
from unisono._engine.ipc.zero_copy import ZeroCopyBuffers
from unisono._engine.limits import CLIENT_OUTPUT_BYTES_MAX, CLIENT_OUTPUT_BYTES_SLOW
from unisono._linux.qb.ring import Message

COPIED_BYTES_MAX: Final = 16 * 1024
"""What is longer keeps at most four times its size: a datagram has 64 kB (ours)."""
HELD_SECONDS: Final = 0.25
"""How often the stream of a client that is held is looked at (ours)."""
_ZERO_COPY: Final = frozenset((cpg.Request.ZC_ALLOC, cpg.Request.ZC_FREE, cpg.Request.ZC_EXECUTE))


class Owner(Protocol):
    """What a connection needs of its server."""

    handler: Handler
    loop: asyncio.AbstractEventLoop
    paused: bool
    service: Service

    def drop(self, connection: "Connection", event: LogEvent, reason: str) -> None:
        """End the connection; nothing of it is called afterwards."""
        ...

    def retry(self, connection: "Connection") -> None:
        """Call `flush` again in some milliseconds."""
        ...

    def end_turn(self) -> None:
        """Flush every connection that has new events, and tell the handler."""
        ...

    def on_log(self, event: LogEvent, connection: "Connection", reason: str) -> None:
        """Tell the recorder about a client."""
        ...


class Connection(ABC):
    """A connected client. `client` is its number for the rest of the daemon."""

    __slots__ = ("_is_ending", "alive", "client", "credentials", "is_behind", "is_held",
                 "output_bytes", "owner", "taken_bytes")  # fmt: skip

    def __init__(self, owner: Owner, client: ClientId, credentials: Credentials) -> None:
        self.owner = owner
        self.client = client
        self.credentials = credentials
        self.alive = True
        self.is_behind = False
        """Whether it had no space for all that it was offered last."""
        self.is_held = False
        """Whether no requests of this one are read, whatever holds for others."""
        self._is_ending = False
        self.output_bytes = 0
        """What the client has not taken yet."""
        self.taken_bytes = 0
        """What it has taken since it connected."""

    @abstractmethod
    def start(self) -> None:
        """Begin to read requests, or go on."""

    @abstractmethod
    def stop(self) -> None:
        """Stop reading requests."""

    @abstractmethod
    def reply(self, message: Buffer) -> None:
        """Answer the oldest request, after every event that was queued before."""

    @abstractmethod
    def notify(self, pieces: Sequence[Buffer]) -> None:
        """Queue an event; `flush` follows in this turn of the loop."""

    @abstractmethod
    def flush(self) -> None:
        """Hand as much output to the client as it takes now; WireError or OSError drops it."""

    @abstractmethod
    def close(self) -> None:
        """Release everything, the client's files too."""

    def flush_safely(self) -> None:
        """`flush`, and drop the client if it broke its side."""
        if not self.alive:
            return
        try:
            self.flush()
        except WireError as reason:
            self.fail(LogEvent.CLIENT_MALFORMED, str(reason))
        except OSError as reason:
            self.fail(LogEvent.CLIENT_GONE, str(reason))

    def fail(self, event: LogEvent, reason: str) -> None:
        """End this connection."""
        self.owner.drop(self, event, reason)

    def lasting(self, pieces: Sequence[Buffer], length: int) -> Sequence[Buffer]:
        """The same `length` bytes, copied if they are few and may have to wait for long.

        A message is a view of the datagram in which it came, and keeps all of that.
        """
        is_copied = self.is_behind and length < COPIED_BYTES_MAX
        return (b"".join(pieces),) if is_copied else pieces

    def queued(self, length: int) -> None:
        """Count `length` bytes of new output; drop the client that leaves too much unread."""
        self.output_bytes += length
        if self.output_bytes > CLIENT_OUTPUT_BYTES_SLOW:
            self._check_output()

    def fall_behind(self) -> None:
        """The client does not take all that it is offered."""
        self.is_behind = True
        self.owner.handler.submit(ClientBehind(self.client))

    def _check_output(self) -> None:
        if self.owner.service in ANSWERING:
            most = CLIENT_OUTPUT_BYTES_SLOW  # nobody who changes keys or votes waits for readers
        else:
            most = CLIENT_OUTPUT_BYTES_MAX
            self.owner.handler.submit(ClientBehind(self.client, is_slow=True))
        if self.output_bytes > most:
            text = f"it left {self.output_bytes} bytes of messages unread"
            self.fail(LogEvent.CLIENT_TOO_SLOW, text)

    def may_serve(self) -> bool:
        """Whether requests may be passed up now; look again after each, for its effects."""
        return self.alive and not self.owner.paused and not self.is_held

    def hold(self, is_held: bool) -> None:
        """Read no requests of this client, or go on as far as the server reads any."""
        if is_held is self.is_held or self._is_ending:
            return
        self.is_held = is_held
        if is_held:
            self.stop()
        elif not self.owner.paused:
            self.start()

    def let_end(self) -> None:
        """The client has ended: serve what is left, and do not wait for others before that."""
        self.hold(False)
        self._is_ending = True


class SocketConnection(Connection):
    """A client in another process."""

    __slots__ = ("_timer", "stream")

    def __init__(
        self, owner: Owner, stream: socket.socket, client: ClientId, credentials: Credentials
    ) -> None:
        super().__init__(owner, client, credentials)
        self.stream = stream
        self._timer: asyncio.TimerHandle | None = None

    def hold(self, is_held: bool) -> None:
        """Also look whether it ends meanwhile: nobody reads the stream, which would tell."""
        super().hold(is_held)
        if self.is_held and self._timer is None:
            self._timer = self.owner.loop.call_later(HELD_SECONDS, self._look_for_end)

    def _look_for_end(self) -> None:
        self._timer = None
        if not (self.alive and self.is_held):
            return
        poll = select.poll()
        poll.register(self.stream, select.POLLRDHUP)
        if poll.poll(0):
            self.let_end()
        else:
            self._timer = self.owner.loop.call_later(HELD_SECONDS, self._look_for_end)

    def wait_for_space(self, stream: socket.socket, wait: bool) -> None:
        """Flush again when the socket takes more; or there is nothing to wait for."""
        if wait == self.is_behind:
            return
        if wait:
            self.fall_behind()
            self.owner.loop.add_writer(stream, self.flush_safely)
        else:
            self.is_behind = False
            self.owner.loop.remove_writer(stream)


class QbConnection(SocketConnection):
    """A client that speaks libqb: replies and events travel apart, messages have libqb's header."""

    __slots__ = ("events", "message_bytes_max", "replies", "zero_copy")

    def __init__(
        self,
        owner: Owner,
        stream: socket.socket,
        client: ClientId,
        credentials: Credentials,
        message_bytes_max: int,
    ) -> None:
        super().__init__(owner, stream, client, credentials)
        self.message_bytes_max = message_bytes_max
        self.zero_copy: ZeroCopyBuffers | None = None
        """Of a client of CPG."""
        self.events: deque[Message] = deque()
        self.replies: deque[Message] = deque()

    descriptors: ClassVar[int]
    """How many files such a connection keeps open."""

    @property
    @abstractmethod
    def paths(self) -> tuple[bytes, bytes, bytes]:
        """The three path fields of the connect reply."""

    @property
    @abstractmethod
    def kind(self) -> int:
        """The connection type in the connect reply."""

    def reply(self, message: Buffer) -> None:
        """Answer the oldest request, after every event that was queued before."""
        length = len(message)
        self.replies.append((length, (message,)))
        self.queued(length)
        self.flush_safely()

    def notify(self, pieces: Sequence[Buffer]) -> None:
        """Queue an event; the server flushes at the end of its turn."""
        length = sum(map(len, pieces))
        if length > self.message_bytes_max:
            self.fail(
                LogEvent.CLIENT_MALFORMED, f"event of {length} bytes, agreed maximum is smaller"
            )
            return
        self.events.append((length, self.lasting(pieces, length)))
        self.queued(length)

    def submit(self, message: memoryview) -> None:
        """Check the header of one request and pass it up, or drop the client."""
        length = len(message)
        if length < qb.REQUEST_HEADER.size:
            self.fail(LogEvent.CLIENT_MALFORMED, f"request of {length} bytes")
            return
        ident, size = qb.REQUEST_HEADER.unpack_from(message)
        if size != length:
            if not qb.REQUEST_HEADER.size <= size < length:
                self.fail(LogEvent.CLIENT_MALFORMED, f"request of {length} bytes claims {size}")
                return
            message = message[:size]
        if ident == qb.DISCONNECT:
            self.fail(LogEvent.CLIENT_GONE, "asked to be disconnected")
            return
        if self.zero_copy is not None and ident in _ZERO_COPY:
            self._serve_zero_copy(self.zero_copy, ident, message)
            return
        self.owner.handler.submit(ClientRequest(self.client, message))

    def _serve_zero_copy(self, buffers: ZeroCopyBuffers, ident: int, message: memoryview) -> None:
        try:
            if ident == cpg.Request.ZC_EXECUTE:
                whole = memoryview(buffers.read(message))
                self.owner.handler.submit(ClientRequest(self.client, whole))
            else:
                do = buffers.allocate if ident == cpg.Request.ZC_ALLOC else buffers.free
                self.reply(do(message))
        except (OSError, WireError):
            self.reply(qb.encode_status(cpg.Response.MCAST, CsError.INVALID_PARAM))

    def sent(self, queue: deque[Message], count: int) -> None:
        """The first `count` messages of a queue are with the client now."""
        size = sum(queue.popleft()[0] for _ in range(count))
        self.output_bytes -= size
        self.taken_bytes += size
