"""The server side of a client connection, and the resources that it holds.

Every transport carries whole messages: requests from the client, and replies and events to it.
Replies stay in order, as do events, and the amount of unread output is bounded. The counterpart in
libqb is struct qb_ipcs_connection in lib/ipcs.c.

A `Connection` passes its requests to the `Handler` of its server. Its descriptors, including those
of libcpg's `ZeroCopyBuffers`, are charged to a `DescriptorBudget`.
"""

from __future__ import annotations

import asyncio
import os
import re
import resource
import select
import socket
import stat
from abc import ABC, abstractmethod
from collections import Counter, deque
from collections.abc import Iterable, Sequence
from contextlib import suppress
from operator import itemgetter
from pathlib import Path
from struct import error as StructError
from typing import ClassVar, Final, Protocol

from unisono._base.errors import CsError, WireError
from unisono._base.ids import Buffer, ClientId, Credentials
from unisono._base.limits import CLIENT_DESCRIPTORS_MAX, DESCRIPTORS_RESERVED
from unisono._base.log_events import Log, LogEvent
from unisono._os.peer_guard import PeerGuard
from unisono.engine.ipc.directory import SHARED_MEMORY
from unisono.engine.ipc.shm_ring import Message
from unisono.engine.ipc_interface import (
    CONTROL_SERVICES,
    ClientBehind,
    ClientEvent,
    ClientRequest,
    Service,
)
from unisono.engine.limits import (
    CLIENT_OUTPUT_BYTES_SLOW,
    CLIENTS_OUTPUT_BYTES_MAX,
    HANDSHAKES_PER_UID_MAX,
    UNAUTHORIZED_HANDSHAKES_MAX,
    ZERO_COPY_BUFFERS_MAX,
)
from unisono.engine.wire.ipc import cpg, qb
from unisono.engine.wire.ipc.qb import encode_status

COPIED_BYTES_MAX: Final = 16 * 1024
"""Size below which a backlogged message is copied out of its datagram.

A datagram has at most 64 KiB, so a larger message pins at most four times its own size.
"""
HANGUP_POLL_SECONDS: Final = 0.25
"""Interval at which a held client's socket is polled for a hang-up."""
REFUSED: Final = -1
"""Pseudo-uid charged for peers that will be rejected once their handshake completes."""
_ZERO_COPY_REQUESTS: Final = frozenset(
    (cpg.Request.ZC_ALLOC, cpg.Request.ZC_FREE, cpg.Request.ZC_EXECUTE)
)
_ZERO_COPY_FILE: Final = re.compile(rf"{SHARED_MEMORY}/corosync_zerocopy-[A-Za-z0-9]{{6}}")
_ZERO_COPY_REPLY: Final = 0
"""Message ID of the replies to ZC_ALLOC and ZC_FREE. libcpg ignores it."""
_ZERO_COPY_OPEN_FLAGS: Final = os.O_RDWR | os.O_NOFOLLOW | os.O_CLOEXEC | os.O_NONBLOCK
_message_length: Final = itemgetter(0)


class Connection(ABC):
    """The server side of one client's connection. `client` identifies it within the daemon."""

    __slots__ = ("_has_hung_up", "alive", "client", "credentials", "holds", "is_behind", "is_held",
                 "output_bytes", "owner", "taken_bytes")  # fmt: skip

    def __init__(self, owner: ConnectionOwner, client: ClientId, credentials: Credentials) -> None:
        self.owner = owner
        self.client = client
        self.credentials = credentials
        self.alive = True
        self.is_behind = False
        """Whether the last flush left output that the client had no room for."""
        self.is_held = False
        """Whether reading is suspended for this client, independently of the server's state."""
        self.holds = 0
        """The number of `HoldClient` effects that have not been released yet."""
        self._has_hung_up = False
        self.output_bytes = 0
        """Bytes queued for the client and not yet sent."""
        self.taken_bytes = 0
        """Total bytes sent to the client since it connected."""

    @abstractmethod
    def start(self) -> None:
        """Start or resume reading requests."""

    @abstractmethod
    def stop(self) -> None:
        """Stop reading requests."""

    @abstractmethod
    def reply(self, message: Buffer) -> None:
        """Send the reply to the oldest request, after any events that are already queued."""

    @abstractmethod
    def notify(self, pieces: Sequence[Buffer]) -> None:
        """Queue an event. The caller flushes it within the same event-loop iteration."""

    def notify_all(self, events: Sequence[tuple[Buffer, Buffer]]) -> None:
        """Queue several events, each given as a header and a payload."""
        for pieces in events:
            if self.alive:
                self.notify(pieces)

    @abstractmethod
    def flush(self) -> None:
        """Send as much queued output as possible without blocking.

        Raises:
            WireError: If the client has corrupted the transport.
            OSError: If the connection is broken.
        """

    @abstractmethod
    def close(self) -> None:
        """Release all resources, including files created for the client."""

    def flush_or_drop(self) -> None:
        """Flush queued output, and drop the client if that fails."""
        if self.alive:
            try:
                self.flush()
            except Exception as error:  # noqa: BLE001  the guard drops only this client
                self.guard().on_error(error)

    def fail(self, event: LogEvent, reason: str) -> None:
        """Drop this connection and log the reason."""
        self.owner.drop(self, event, reason)

    def guard(self) -> PeerGuard:
        """Return a context manager that drops this connection after any exception.

        Code that runs for every message calls its `on_error` instead, which saves five calls.
        """
        return _ConnectionGuard(self)

    def copy_if_backlogged(self, pieces: Sequence[Buffer], length: int) -> Sequence[Buffer]:
        """Return `pieces`, or a copy if they are small and likely to stay queued.

        A message is a view of the datagram that it arrived in and keeps the whole datagram alive.
        """
        is_copied = self.is_behind and length < COPIED_BYTES_MAX
        return (b"".join(pieces),) if is_copied else pieces

    def count_output(self, length: int) -> None:
        """Account for `length` bytes of new output, and drop the client if it exceeds its limit."""
        self.output_bytes += length
        if self.output_bytes > CLIENT_OUTPUT_BYTES_SLOW:
            self._check_output()

    def mark_behind(self) -> None:
        """Record that the client is not keeping up with its output, and notify the handler."""
        self.is_behind = True
        self.owner.handler.submit(ClientBehind(self.client))

    def _check_output(self) -> None:
        if self.owner.service in CONTROL_SERVICES:
            limit = CLIENT_OUTPUT_BYTES_SLOW  # These services never wait for slow readers.
        else:
            limit = CLIENTS_OUTPUT_BYTES_MAX
            self.owner.handler.submit(ClientBehind(self.client, is_slow=True))
        if self.output_bytes > limit:
            pid, size = self.credentials.pid, self.output_bytes
            text = f"pid {pid} left {size} bytes of messages unread (limit {limit})"
            self.fail(LogEvent.CLIENT_TOO_SLOW, text)

    def may_serve(self) -> bool:
        """Return True if a request may be submitted now.

        Submitting a request can change the result, so check before each one.
        """
        return self.alive and not self.owner.paused and not self.is_held

    def hold(self, is_held: bool) -> None:
        """Suspend or resume reading this client's requests. A paused server stays paused."""
        if is_held is self.is_held or self._has_hung_up:
            return
        self.is_held = is_held
        if is_held:
            self.stop()
        elif not self.owner.paused:
            self.start()

    def release_hold_permanently(self) -> None:
        """Release any hold for good, so that a departed client's remaining requests are served."""
        self.hold(False)
        self._has_hung_up = True


class _ConnectionGuard(PeerGuard):
    """A guard that expects a client to break the protocol or the connection."""

    def __init__(self, connection: Connection) -> None:
        super().__init__(connection.credentials)
        self._connection = connection

    def on_error(self, error: Exception) -> None:
        if not isinstance(error, WireError | OSError):
            super().on_error(error)
        event = LogEvent.CLIENT_MALFORMED if isinstance(error, WireError) else LogEvent.CLIENT_GONE
        self._connection.fail(event, str(error))


class SocketConnection(Connection):
    """A connection to a client in another process."""

    __slots__ = ("_timer", "stream")

    def __init__(
        self,
        owner: ConnectionOwner,
        stream: socket.socket,
        client: ClientId,
        credentials: Credentials,
    ) -> None:
        super().__init__(owner, client, credentials)
        self.stream = stream
        self._timer: asyncio.TimerHandle | None = None

    def hold(self, is_held: bool) -> None:
        """Suspend or resume reading, and poll for a hang-up while the socket is not being read."""
        super().hold(is_held)
        if self.is_held and self._timer is None:
            self._timer = self.owner.loop.call_later(HANGUP_POLL_SECONDS, self._poll_for_hangup)

    def _poll_for_hangup(self) -> None:
        self._timer = None
        if not (self.alive and self.is_held):
            return
        poll = select.poll()
        poll.register(self.stream, getattr(select, "POLLRDHUP", select.POLLHUP))
        if poll.poll(0):
            self.release_hold_permanently()
        else:
            self._timer = self.owner.loop.call_later(HANGUP_POLL_SECONDS, self._poll_for_hangup)

    def watch_writable(self, stream: socket.socket, wait: bool) -> None:
        """Start or stop waiting for `stream` to become writable in order to flush again."""
        if wait == self.is_behind:
            return
        if wait:
            self.mark_behind()
            self.owner.loop.add_writer(stream, self.flush_or_drop)
        else:
            self.is_behind = False
            self.owner.loop.remove_writer(stream)


class QbConnection(SocketConnection):
    """A libqb connection, which has separate channels for replies and events."""

    __slots__ = ("events", "message_bytes_max", "replies", "zero_copy")

    def __init__(
        self,
        owner: ConnectionOwner,
        stream: socket.socket,
        client: ClientId,
        credentials: Credentials,
        message_bytes_max: int,
    ) -> None:
        super().__init__(owner, stream, client, credentials)
        self.message_bytes_max = message_bytes_max
        self.zero_copy: ZeroCopyBuffers | None = None
        """The client's zero-copy buffers. Only CPG connections have them."""
        self.events: deque[Message] = deque()
        self.replies: deque[Message] = deque()

    descriptors: ClassVar[int]
    """Number of file descriptors that a connection of this type keeps open."""

    @property
    @abstractmethod
    def paths(self) -> tuple[bytes, bytes, bytes]:
        """The three path fields of the connect reply."""

    @property
    @abstractmethod
    def kind(self) -> int:
        """The connection type in the connect reply."""

    def reply(self, message: Buffer) -> None:
        length = len(message)
        self.replies.append((length, (message,)))
        self.count_output(length)
        self.flush_or_drop()

    def notify(self, pieces: Sequence[Buffer]) -> None:
        length = sum(map(len, pieces))
        if length > self.message_bytes_max:
            self.fail(
                LogEvent.CLIENT_MALFORMED,
                f"event too large: {length} bytes (negotiated maximum {self.message_bytes_max})",
            )
            return
        self.events.append((length, self.copy_if_backlogged(pieces, length)))
        self.count_output(length)

    def notify_all(self, events: Sequence[tuple[Buffer, Buffer]]) -> None:
        lengths = [len(header) + len(payload) for header, payload in events]
        if self.is_behind or max(lengths) > self.message_bytes_max:
            super().notify_all(events)
        else:
            self.events.extend(zip(lengths, events, strict=True))
            self.count_output(sum(lengths))

    def submit(self, message: memoryview, *, has_more: bool = False) -> None:
        """Validate a request's header and submit it, or drop the client if it is invalid."""
        length = len(message)
        try:
            message_id, size = qb.REQUEST_HEADER.unpack_from(message)
        except StructError:
            self.fail(
                LogEvent.CLIENT_MALFORMED,
                f"request too short: {length} bytes (minimum {qb.REQUEST_HEADER.size})",
            )
            return
        if size != length:
            if not qb.REQUEST_HEADER.size <= size < length:
                self.fail(
                    LogEvent.CLIENT_MALFORMED,
                    f"invalid size {size} in the header of a {length}-byte request",
                )
                return
            message = message[:size]
        if message_id == qb.DISCONNECT:
            self.fail(LogEvent.CLIENT_GONE, "client requested a disconnect")
            return
        if self.zero_copy is not None and message_id in _ZERO_COPY_REQUESTS:
            self._serve_zero_copy(self.zero_copy, message_id, message)
            return
        may_go_alone = not has_more and self.owner.service not in CONTROL_SERVICES
        self.owner.handler.submit(ClientRequest(self.client, message, may_go_alone))

    def _serve_zero_copy(
        self, buffers: ZeroCopyBuffers, message_id: int, message: memoryview
    ) -> None:
        try:
            if message_id == cpg.Request.ZC_EXECUTE:
                request = memoryview(buffers.read(message))
                self.owner.handler.submit(ClientRequest(self.client, request))
            else:
                operation = buffers.allocate if message_id == cpg.Request.ZC_ALLOC else buffers.free
                self.reply(operation(message))
        except (OSError, WireError):
            self.reply(qb.encode_status(cpg.Response.MCAST, CsError.INVALID_PARAM))

    def pop_sent(self, queue: deque[Message], count: int) -> None:
        """Remove the first `count` messages from `queue` and account for them as sent."""
        if count == len(queue):
            size = sum(map(_message_length, queue))
            queue.clear()
        else:
            size = sum(queue.popleft()[0] for _ in range(count))
        self.output_bytes -= size
        self.taken_bytes += size


# -- What a connection relies on -------------------------------------------------------------------


class ConnectionOwner(Protocol):
    """The server interface that a connection relies on."""

    handler: Handler
    loop: asyncio.AbstractEventLoop
    paused: bool
    service: Service

    def drop(self, connection: Connection, event: LogEvent, reason: str) -> None:
        """Close the connection. None of its methods is called afterwards."""
        ...

    def retry(self, connection: Connection) -> None:
        """Schedule another `flush` of the connection in a few milliseconds."""
        ...

    def end_batch(self) -> None:
        """Flush all connections with new events and tell the handler that the batch is complete."""
        ...

    def on_log(self, event: LogEvent, connection: Connection, reason: str) -> None:
        """Emit a log event about a client."""
        ...


class Handler(Protocol):
    """The owner of the servers, which admits clients and processes their requests.

    It corresponds to libqb's struct qb_ipcs_service_handlers. Each `ClientConnected` is matched by
    one `ClientDisconnected`.
    """

    def admit(self, service: Service, credentials: Credentials) -> int:
        """Return 0 to admit the client, or an errno (EAGAIN, EACCES, ENOSYS) to reject it."""
        ...

    def submit(self, request: ClientEvent) -> None:
        """Process one request. This may call back into the server for any client."""
        ...

    def submit_run(self, client: ClientId, messages: Iterable[memoryview]) -> int:
        """Process any number of the leading requests at once, and return that number.

        Their headers have not been validated. The server passes the other requests to `submit`.
        """
        ...

    def end_batch(self) -> None:
        """Signal that all requests from one read have been submitted."""
        ...


def ignore_log(_on_log: Log) -> None:
    """Discard a log event."""


# -- What a connection holds -----------------------------------------------------------------------


class DescriptorBudget:
    """The file descriptors available to clients, and each user's share of them.

    All servers of a daemon share one budget, which excludes the descriptors that the daemon needs
    for itself. A user may hold at most as many descriptors as remain free, so greedy users always
    leave room for the next one. Corosync has no equivalent.
    """

    __slots__ = ("_handshakes", "_held", "free", "limit")

    def __init__(self, limit: int = CLIENT_DESCRIPTORS_MAX) -> None:
        self.limit = limit
        """Maximum number of descriptors for all clients combined."""
        self.free = limit
        self._held: Counter[int] = Counter()
        self._handshakes: dict[int, dict[PendingHandshake, None]] = {}

    @classmethod
    def for_process(cls) -> DescriptorBudget:
        """Create a budget from RLIMIT_NOFILE, less a reserve for the daemon itself."""
        limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        if limit == resource.RLIM_INFINITY:
            return cls()
        return cls(min(limit - min(DESCRIPTORS_RESERVED, limit // 2), CLIENT_DESCRIPTORS_MAX))

    def can_acquire(self, uid: int, descriptors: int) -> bool:
        """Return True if `uid` may acquire this many additional descriptors."""
        return self._held[uid] + descriptors <= self.free - descriptors

    def acquire(self, uid: int, descriptors: int) -> bool:
        """Charge `descriptors` to `uid`, or return False if that would exceed its share."""
        if not self.can_acquire(uid, descriptors):
            return False
        self._held[uid] += descriptors
        self.free -= descriptors
        return True

    def release(self, uid: int, descriptors: int) -> None:
        """Return descriptors charged to `uid` to the budget."""
        self.free += descriptors
        self._held[uid] -= descriptors
        if not self._held[uid]:
            del self._held[uid]

    def add_handshake(self, handshake: PendingHandshake, uid: int) -> bool:
        """Register a pending handshake, or return False if `uid` has no descriptor left for it.

        The user's oldest pending handshakes are aborted to make room, so that idle peers cannot
        lock out new ones.
        """
        count_max, cost = _handshake_limits(uid)
        while (waiting := self._handshakes.get(uid)) and (
            len(waiting) >= count_max or not self.can_acquire(uid, cost)
        ):
            next(iter(waiting)).abort()
        if not self.acquire(uid, cost):
            return False
        self._handshakes.setdefault(uid, {})[handshake] = None
        return True

    def remove_handshake(self, handshake: PendingHandshake, uid: int) -> None:
        """Unregister a handshake that has completed or been aborted."""
        waiting = self._handshakes[uid]
        del waiting[handshake]
        if not waiting:
            del self._handshakes[uid]
        self.release(uid, _handshake_limits(uid)[1])


class PendingHandshake(Protocol):
    """A peer that has connected but not yet completed its handshake."""

    def abort(self) -> None:
        """Close the peer's socket and call `remove_handshake`."""


def _handshake_limits(uid: int) -> tuple[int, int]:
    """Return the maximum number of pending handshakes for `uid` and the cost of each."""
    return (UNAUTHORIZED_HANDSHAKES_MAX, 0) if uid == REFUSED else (HANDSHAKES_PER_UID_MAX, 1)


class ZeroCopyBuffers:
    """The zero-copy buffers of one libcpg client, which hold a message in a file until it is sent.

    This implements the CPG requests ZC_ALLOC, ZC_FREE and ZC_EXECUTE; see zcb_alloc in Corosync's
    exec/cpg.c and cpg_zcb_alloc in lib/cpg.c. Corosync removed the feature after 3.1.10.

    Only a file directly in /dev/shm that has libcpg's name format and belongs to the client's user
    is accepted. It is unlinked immediately, even if the request then fails. It is read rather than
    mapped, so a client that truncates it merely gets an error. Buffer tokens are valid for one
    client only.
    """

    __slots__ = ("_budget", "_files", "_uid")

    def __init__(self, uid: int, budget: DescriptorBudget) -> None:
        self._uid = uid
        self._budget = budget
        self._files: dict[int, int] = {}
        """Open file descriptors by buffer token."""

    def allocate(self, message: memoryview) -> bytes:
        """Handle ZC_ALLOC and return the reply. Raises WireError if the request is malformed."""
        map_bytes, path = cpg.decode_zc_alloc(message)
        error = CsError.INVALID_PARAM
        name = path.decode("ascii", "replace")
        if _ZERO_COPY_FILE.fullmatch(name):
            with suppress(OSError):
                error = self._claim_file(name, map_bytes)
        return encode_status(_ZERO_COPY_REPLY, error)

    def _claim_file(self, path: str, map_bytes: int) -> CsError:
        descriptor = os.open(path, _ZERO_COPY_OPEN_FLAGS)
        token = 0
        try:
            file_stat = os.fstat(descriptor)
            if not stat.S_ISREG(file_stat.st_mode) or file_stat.st_uid != self._uid:
                return CsError.ACCESS
            Path(path).unlink()
            if file_stat.st_size != map_bytes or map_bytes < cpg.ZC_MESSAGE_OFFSET:
                return CsError.INVALID_PARAM
            is_full = len(self._files) >= ZERO_COPY_BUFFERS_MAX
            if is_full or not self._budget.acquire(self._uid, 1):
                return CsError.NO_RESOURCES
            token = int.from_bytes(os.urandom(8)) >> 1 | 1
            self._files[token] = descriptor
            os.pwrite(descriptor, token.to_bytes(8, "little"), cpg.ZC_TOKEN_OFFSET)
            return CsError.OK
        finally:
            if token not in self._files:
                os.close(descriptor)

    def free(self, message: memoryview) -> bytes:
        """Handle ZC_FREE and return the reply. Raises WireError if the request is malformed."""
        is_known = self._close(cpg.decode_zc_free(message))
        return encode_status(_ZERO_COPY_REPLY, CsError.OK if is_known else CsError.NOT_EXIST)

    def read(self, message: memoryview) -> bytes:
        """Convert a ZC_EXECUTE request into one that contains the buffer's current message.

        Raises:
            WireError: If the buffer is unknown or its message is incomplete.
        """
        descriptor = self._files.get(cpg.decode_zc_execute(message))
        if descriptor is None:
            raise WireError("ZC_EXECUTE refers to an unknown zero-copy buffer")
        header = os.pread(descriptor, cpg.MCAST_HEADER_BYTES, cpg.ZC_MESSAGE_OFFSET)
        guarantee, payload_bytes = cpg.decode_zc_header(header)
        offset = cpg.ZC_MESSAGE_OFFSET + cpg.MCAST_HEADER_BYTES
        payload = os.pread(descriptor, payload_bytes, offset)
        if len(payload) != payload_bytes:
            raise WireError(
                f"truncated zero-copy buffer: got {len(payload)} bytes, expected {payload_bytes}"
            )
        return cpg.encode_zc_send(payload, guarantee)

    def close(self) -> None:
        """Release all buffers."""
        for token in list(self._files):
            self._close(token)

    def _close(self, token: int) -> bool:
        descriptor = self._files.pop(token, None)
        if descriptor is None:
            return False
        with suppress(OSError):
            os.close(descriptor)
        self._budget.release(self._uid, 1)
        return True
