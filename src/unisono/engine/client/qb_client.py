"""The client side of libqb IPC, over shared memory or datagram sockets.

This corresponds to libqb's lib/ipcc.c, ipc_setup.c, ipc_shm.c, ipc_socket.c and ringbuffer.c, and
works with both Corosync and unisonod. `connect` returns the `QbClient` for the transport that the
server chooses. The server must run as root or as the current user, because the client maps the
files that it names; the kernel supplies its credentials.

Only one call may be in flight. Replies carry no request ID, so a call that times out closes the
connection.

A Python signal handler can raise an exception after any call, so the shared-memory rings change
their state in atomic steps, as described in `unisono.engine.client.core`. If one of their methods
is interrupted, calling it again completes the work.
"""

from __future__ import annotations

import os
import select
import socket
import time
import warnings
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from errno import EACCES, EAGAIN, ENOSYS
from typing import Final

from unisono._base.errors import (
    ClusterError,
    ClusterTimeout,
    ConnectionLost,
    CsError,
    UsageError,
    WireError,
)
from unisono._base.ids import Buffer, Credentials
from unisono._base.limits import IPC_MESSAGE_BYTES_MAX, IPC_MESSAGE_BYTES_MIN
from unisono._os import forks
from unisono._os.linux.endpoint import (
    Endpoint,
    abstract_address,
    datagram_socket,
    pass_credentials,
    receive_with_credentials,
)
from unisono._os.portable import SEND_FLAGS, check_origin
from unisono.engine.ipc.shm_ring import (
    ADD_MAX,
    Consumer,
    Producer,
    Ring,
    RingBroken,
    Semaphore,
    open_ring,
)
from unisono.engine.wire.ipc import qb
from unisono.engine.wire.ipc.qb import (
    CONTROL_FILE,
    CONTROL_FLOW_OFFSET,
    FLOW_CLOSED,
    FLOW_OFFSET,
    READ_OFFSET,
    SEMAPHORE_OFFSET,
)

CONNECT_SECONDS: Final = 5.0
"""The default timeout for the handshake."""
CALL_SECONDS: Final = 30.0
"""The default timeout for a reply. libcpg waits indefinitely."""
_LIVENESS_CHECK_SECONDS: Final = 0.25
"""The interval at which a waiting call checks that the daemon is still alive."""
_EVENTS_PER_READ_MAX: Final = (256,)
_CONNECTED: Final = 2
"""The reference count that libqb requires of a ring before it uses it."""
_NO_ANCILLARY: Final = ((),)
_SEND_FLAGS: Final = (SEND_FLAGS,)
_REFUSALS: Final = {
    EAGAIN: CsError.TRY_AGAIN,
    EACCES: CsError.ACCESS,
    ENOSYS: CsError.NOT_SUPPORTED,
}
_TRUNCATED: Final = "the ring buffer's header file is truncated"


def connect(
    endpoint: Endpoint,
    *,
    message_bytes_max: int = IPC_MESSAGE_BYTES_MAX,
    timeout_seconds: float = CONNECT_SECONDS,
) -> QbClient:
    """Connect to a libqb server, blocking for up to `timeout_seconds`.

    Raises:
        ConnectionLost: If no daemon responds.
        ClusterError: With code TRY_AGAIN, ACCESS or NOT_SUPPORTED if the server refuses the
            connection, or SECURITY if it does not run as root or as the current user.
    """
    try:
        stream = endpoint.connect(timeout_seconds)
    except OSError as reason:
        raise endpoint.not_running_error() from reason
    try:
        reply, server = _handshake(stream, message_bytes_max, timeout_seconds)
        endpoint.check_server(server.uid)
        if reply.error:
            raise _refusal_error(abs(reply.error))
        stream.setblocking(False)
        client = _open_transport(stream, reply, server)
    except (OSError, WireError) as reason:
        stream.close()
        raise ConnectionLost(f"Cannot connect to the daemon at {endpoint}: {reason}") from reason
    except BaseException:
        stream.close()
        raise
    forks.watch(client)
    return client


def _handshake(
    stream: socket.socket, message_bytes_max: int, timeout_seconds: float
) -> tuple[qb.ConnectReply, Credentials]:
    """Send the connection request, and return the reply and the server's credentials."""
    deadline = time.monotonic() + timeout_seconds
    server: Credentials | None = None
    pass_credentials(stream, True)
    stream.sendall(qb.encode_connect_request(max(message_bytes_max, IPC_MESSAGE_BYTES_MIN)))
    data = b""
    while len(data) < qb.CONNECT_REPLY.size:
        stream.settimeout(max(deadline - time.monotonic(), 0.001))
        part, sender = receive_with_credentials(
            stream, bytearray(qb.CONNECT_REPLY.size - len(data))
        )
        if not part:
            raise WireError("the daemon closed the connection")
        if sender is None or sender != (server or sender):
            raise ClusterError(
                CsError.SECURITY,
                "Refusing to connect: the handshake reply did not come from a single "
                "identifiable process",
            )
        server = sender
        data += part
    pass_credentials(stream, False)
    assert server is not None
    return qb.decode_connect_reply(memoryview(data)), server


def _refusal_error(code: int) -> ClusterError:
    """Return the exception for a connection that the daemon refused with this errno."""
    if code in _REFUSALS:
        return ClusterError(_REFUSALS[code])
    return ClusterError(CsError.LIBRARY, f"The daemon refused the connection: {os.strerror(code)}")


def _open_transport(stream: socket.socket, reply: qb.ConnectReply, server: Credentials) -> QbClient:
    size = reply.message_bytes_max
    if not IPC_MESSAGE_BYTES_MIN <= size <= 64 * IPC_MESSAGE_BYTES_MAX:
        raise WireError(
            f"invalid message size limit {size}: expected {IPC_MESSAGE_BYTES_MIN} to "
            f"{64 * IPC_MESSAGE_BYTES_MAX} bytes"
        )
    if reply.kind == qb.SHM:
        return ShmClient(stream, reply, server)
    if reply.kind == qb.SOCKET:
        return SocketClient(stream, reply, server)
    raise ClusterError(
        CsError.NOT_SUPPORTED,
        f"Unsupported libqb IPC type {reply.kind}: expected shared memory or socket",
    )


class QbClient(ABC):
    """A libqb connection, which must be closed explicitly or used as a context manager.

    One thread may send requests and read replies while another calls `fetch`. Any thread may call
    `hang_up`, but `close` requires that no other thread is using the connection. The I/O methods
    raise ConnectionLost once the connection has ended.
    """

    __slots__ = (
        "__weakref__",
        "_closed",
        "_process",
        "_released",
        "_stream",
        "events",
        "message_bytes_max",
        "server",
    )

    def __init__(self, stream: socket.socket, reply: qb.ConnectReply, server: Credentials) -> None:
        self._stream = stream
        self._process = forks.current()
        self._closed = False
        self._released = False
        self.message_bytes_max = reply.message_bytes_max
        self.events: deque[Buffer] = deque()
        """The events that `fetch` has received, oldest first."""
        self.server = server
        """The server's credentials, as reported by the kernel."""

    # -- interface ---------------------------------------------------------------------------------

    @abstractmethod
    def fileno(self) -> int:
        """Return the descriptor to poll for events. When it is readable, drain `read_event`."""

    def liveness_fileno(self) -> int:
        """Return the descriptor that reports POLLHUP and end of file when the daemon exits."""
        return self._stream.fileno()

    @property
    @abstractmethod
    def sent(self) -> int:
        """The number of requests sent. It is accurate even if `try_send` was interrupted."""

    @abstractmethod
    def try_send(self, pieces: Sequence[Buffer]) -> bool:
        """Send one request, or return False if there is no space for it.

        Raises:
            UsageError: If the request exceeds `message_bytes_max`.
        """

    def announce(self) -> bool:
        """Notify the daemon of all sent requests. Return False if this has to be retried."""
        return True

    @abstractmethod
    def fetch(self) -> None:
        """Append available events to `events` without blocking.

        If this is interrupted, the next call resumes without losing or repeating an event.
        """

    @property
    def has_more(self) -> bool:
        """Whether events are pending that polling the descriptor would not reveal."""
        return bool(self.events)

    def read_event(self) -> bytes | None:
        """Return the next event, or None if none is available.

        This also retries pending announcements, so only the sending thread may call it.
        """
        forks.check()
        if not self.events:
            self._check_open()
            self.announce()
            self.fetch()
        return bytes(self.events.popleft()) if self.events else None

    @abstractmethod
    def read_reply(self, timeout_seconds: float = 0.0) -> bytes | None:
        """Return the reply to the oldest request, or None if it does not arrive in time."""

    @property
    @abstractmethod
    def flow_control(self) -> int:
        """The flow control state: 0 is open, 1 blocks all requests, 2 blocks multicasts."""

    def send_request(self, pieces: Sequence[Buffer]) -> None:
        """Send one request without waiting for a reply.

        Raises:
            ClusterError: With code TRY_AGAIN, if there is no space or flow control is closed.
        """
        if self.flow_control == FLOW_CLOSED or not self.try_send(pieces):
            raise ClusterError(CsError.TRY_AGAIN)

    def call(self, request: Buffer, timeout_seconds: float = CALL_SECONDS) -> bytes:
        """Send a request and block until its reply arrives.

        Raises:
            ClusterTimeout: If no reply arrives in time. The connection is then closed, because a
                late reply would be mistaken for that of the next call.
        """
        self.send_request((request,))
        reply = self.read_reply(timeout_seconds)
        if reply is None:
            self.close()
            raise ClusterTimeout
        return reply

    def hang_up(self) -> None:
        """Shut the connection down and wake waiting threads. `close` must still be called."""
        forks.check()
        self._closed = True
        with suppress(OSError):
            self._stream.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the connection and release its resources. This is idempotent."""
        forks.check()
        if not self._released:
            self.hang_up()
            self._remove_files()
            self.disown()

    def disown(self) -> None:
        """Release this process's resources without affecting the parent's connection."""
        if not self._released:
            self._closed = self._released = True
            self._release()
            self._stream.close()

    @property
    def closed(self) -> bool:
        """Whether either side has ended the connection."""
        return self._closed

    def __del__(self) -> None:
        if self._process.is_ancestor():
            self.disown()  # the collector may have removed it from the watch list
        elif not self._released:
            text = f"unclosed connection to {self.server}"
            warnings.warn(text, ResourceWarning, stacklevel=2, source=self)
            self.close()

    def __enter__(self) -> QbClient:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # -- for subclasses ----------------------------------------------------------------------------

    @abstractmethod
    def _release(self) -> None:
        """Release the transport's descriptors and mappings."""

    @abstractmethod
    def _remove_files(self) -> None:
        """Remove the files that the client is responsible for."""

    def _check_open(self) -> None:
        forks.check()
        if self._closed:
            raise ConnectionLost("the connection is closed")

    def _check_size(self, pieces: Sequence[Buffer]) -> int:
        length = sum(map(len, pieces))
        if length > self.message_bytes_max:
            raise UsageError(
                f"request too large: {length} bytes (maximum {self.message_bytes_max})"
            )
        return length

    def _disconnect(self, reason_text: str) -> ConnectionLost:
        self.hang_up()
        return ConnectionLost(reason_text)

    def _has_hung_up(self) -> bool:
        poll = select.poll()
        poll.register(self._stream, 0)
        return bool(poll.poll(0))

    def _check_alive(self) -> None:
        """Raise ConnectionLost if the daemon has closed the setup socket."""
        if self._has_hung_up():
            raise self._disconnect("the daemon closed the connection")


# -- Shared memory ---------------------------------------------------------------------------------


class ShmClient(QbClient):
    """A libqb connection over shared-memory rings."""

    __slots__ = (
        "_announced",
        "_replies",
        "_requests",
        "_ring",
        "_rings",
        "_semaphore",
        "_sent_counts",
        "_wakeups",
    )

    def __init__(self, stream: socket.socket, reply: qb.ConnectReply, server: Credentials) -> None:
        """Open the rings. Raises OSError or WireError if they do not match the handshake."""
        super().__init__(stream, reply, server)
        self._rings: list[Ring] = []
        try:
            for path in (reply.request, reply.response, reply.event):
                self._rings.append(open_ring(path.decode(), reply.message_bytes_max))
                self._rings[-1].set_reference_count(_CONNECTED)
        except (OSError, WireError):
            self.disown()
            raise
        request, response, event = self._rings
        self._requests = RequestRing(request)
        self._replies = Consumer(response)
        self._semaphore = Semaphore(response.words.address + SEMAPHORE_OFFSET)
        self._ring = EventRing(event)
        self._wakeups: list[bytes] = []
        self._announced = 0
        """The number of requests announced to the daemon. Only the sending thread accesses it."""
        self._sent_counts: list[int] = []

    def fileno(self) -> int:
        """Return the setup socket's descriptor, on which one byte arrives per event."""
        return self._stream.fileno()

    @property
    def flow_control(self) -> int:
        """The flow control state, read from the header of the request ring."""
        self._check_open()
        try:
            return self._rings[0].load(FLOW_OFFSET)
        except RingBroken as reason:
            raise self._disconnect(str(reason)) from reason

    def try_send(self, pieces: Sequence[Buffer]) -> bool:
        """Send one request, or return False if the ring or the setup socket is full."""
        self._check_open()
        length = self._check_size(pieces)
        if not self.announce():
            return False
        try:
            if not self._requests.put([(length, pieces)]):
                self._check_alive()
                return False
        except RingBroken as reason:
            raise self._disconnect(str(reason)) from reason
        self.announce()
        return True

    @property
    def sent(self) -> int:
        """The number of requests written to the ring."""
        return self._requests.committed

    def announce(self) -> bool:
        """Send one wake-up byte per unannounced request. Return False if the socket is full."""
        counts = self._sent_counts
        try:
            self._requests.publish()
            while counts or self._announced < self._requests.committed:
                if not counts:
                    wakeups = bytes(self._requests.committed - self._announced)
                    counts.extend(map(self._stream.send, (wakeups,), _SEND_FLAGS))
                self._announced += counts[0]
                counts.clear()
        except BlockingIOError:
            return False
        except (OSError, RingBroken) as reason:
            raise self._disconnect(str(check_origin(reason))) from reason
        return True

    def fetch(self) -> None:
        """Append the events for which a wake-up byte has arrived to `events`."""
        self._check_open()
        wakeups, ring = self._wakeups, self._ring
        try:
            if not wakeups and not ring.announced:
                wakeups.extend(map(self._stream.recv, _EVENTS_PER_READ_MAX))
            if wakeups:
                count = len(wakeups[0])
                if not count:
                    raise self._disconnect("the daemon closed the connection")
                ring.announced += count
                wakeups.clear()
            ring.fetch(self.events)
        except BlockingIOError:
            return
        except (OSError, RingBroken) as reason:
            raise self._disconnect(str(check_origin(reason))) from reason

    @property
    def has_more(self) -> bool:
        """Whether events are pending whose wake-up bytes have already been read."""
        return bool(self.events or self._wakeups or self._ring.announced)

    def read_reply(self, timeout_seconds: float = 0.0) -> bytes | None:
        """Wait on the response ring's semaphore and return the reply, or None on timeout."""
        self._check_open()
        self.announce()
        deadline = time.monotonic() + timeout_seconds
        while not self._semaphore.try_wait():
            if self._has_hung_up():
                if self._semaphore.try_wait():
                    break  # the daemon replied just before it disconnected
                raise self._disconnect("the daemon closed the connection")
            remaining = deadline - time.monotonic()
            if remaining <= 0:
                return None
            if self._semaphore.timed_wait(min(remaining, _LIVENESS_CHECK_SECONDS)):
                break
        try:
            return bytes(self._replies.take(1, counted=False)[0])
        except RingBroken as reason:
            raise self._disconnect(str(reason)) from reason

    def _release(self) -> None:
        for ring in self._rings:
            ring.close()
        self._rings.clear()

    def _remove_files(self) -> None:
        """Do nothing, because the daemon removes the ring files."""


class RequestRing(Producer):
    """The ring through which the client sends requests."""

    __slots__ = ("_semaphore", "committed")

    def __init__(self, ring: Ring) -> None:
        super().__init__(ring)
        self._semaphore = SharedCount(ring, SEMAPHORE_OFFSET)
        self.committed = 0
        """The total number of requests written."""

    def _commit(self, words: int, count: int) -> None:
        write = (self._write + words) % self._ring.word_size
        self._write = write
        self._free -= words
        self._semaphore.pending += count
        self.committed += count
        self.publish()

    def publish(self) -> None:
        """Publish all written requests to the daemon. Raises RingBroken if the ring is corrupt."""
        if self._semaphore.pending:
            self._publish()
            self._semaphore.publish()


class EventRing(Consumer):
    """The ring through which the client receives events."""

    __slots__ = ("_has_wrapped", "_index", "_semaphore", "announced")

    def __init__(self, ring: Ring) -> None:
        super().__init__(ring)
        self._semaphore = SharedCount(ring, SEMAPHORE_OFFSET)
        self._index = SharedCount(ring, READ_OFFSET)
        self._has_wrapped = False
        self.announced = 0
        """The number of events that the daemon has announced and the client has not fetched."""

    def fetch(self, events: deque[Buffer]) -> None:
        """Append all announced events to `events`. Raises RingBroken if the ring is corrupt."""
        self._publish_position()
        while self.announced:
            chunks, length = self._find(self.announced)
            count, steps, size = len(chunks), length // 4, self._ring.word_size
            read = self._read + steps
            has_wrapped = read >= size
            if has_wrapped:
                read = steps = read - size
            self._read = read
            self._has_wrapped = has_wrapped
            self._index.pending = steps
            self._semaphore.pending = -count
            self._chunk_bytes = length // count
            self.announced -= count
            events.extend(chunks)
            self._publish_position()

    def _publish_position(self) -> None:
        """Publish the read position. The daemon's copy may lag behind, but is never ahead."""
        if self._has_wrapped:
            if not self._ring.words.clear(READ_OFFSET):
                raise RingBroken(_TRUNCATED)
            self._has_wrapped = False
        self._index.publish()
        self._semaphore.publish()


class SharedCount:
    """A counter in the ring's header to which each increment is applied exactly once."""

    __slots__ = ("_offset", "_results", "_ring", "_step", "pending")

    def __init__(self, ring: Ring, offset: int) -> None:
        self.pending = 0
        """The amount that has not been applied yet."""
        self._ring = ring
        self._offset = offset
        self._step = 0
        self._results: list[int] = []

    def publish(self) -> None:
        """Apply the pending amount. Raises RingBroken if the header is inaccessible."""
        results = self._results
        while self.pending:
            if not results:
                self._step = max(-ADD_MAX, min(self.pending, ADD_MAX))
                self._ring.words.add_once(self._offset, self._step, results)
            if results[0] < 0:
                raise RingBroken(_TRUNCATED)
            self.pending -= self._step
            results.clear()


# -- Datagram sockets ------------------------------------------------------------------------------


class SocketClient(QbClient):
    """A libqb connection over Unix datagram sockets."""

    __slots__ = (
        "_control_fd",
        "_control_path",
        "_event_socket",
        "_request_socket",
        "_sent",
        "_sent_counts",
        "_sockets",
    )

    def __init__(self, stream: socket.socket, reply: qb.ConnectReply, server: Credentials) -> None:
        """Connect and bind the request and event sockets. Raises OSError on failure."""
        super().__init__(stream, reply, server)
        base = reply.response.decode()
        self._control_path = reply.request.decode()
        self._control_fd = -1
        self._sent = 0
        self._sent_counts: list[int] = []
        self._sockets: list[socket.socket] = []
        try:
            self._control_fd = os.open(self._control_path, os.O_RDWR | os.O_CLOEXEC)
            for _ in range(2):
                self._sockets.append(datagram_socket(reply.message_bytes_max))
            self._request_socket, self._event_socket = self._sockets
            # Connect before binding, so that only the daemon can ever send to these addresses.
            self._request_socket.connect(abstract_address(f"{base}-request"))
            self._request_socket.bind(abstract_address(f"{base}-response"))
            self._event_socket.connect(abstract_address(f"{base}-event-tx"))
            self._event_socket.bind(abstract_address(f"{base}-event"))
        except OSError:
            self.close()
            raise

    def fileno(self) -> int:
        """Return the event socket's descriptor, which does not report the daemon's exit."""
        return self._event_socket.fileno()

    @property
    def flow_control(self) -> int:
        """The flow control state, read from the control file."""
        self._check_open()
        raw = os.pread(self._control_fd, CONTROL_FILE.size, 0)
        if len(raw) < CONTROL_FILE.size:
            raise self._disconnect("the libqb control file is truncated")
        return int.from_bytes(raw[CONTROL_FLOW_OFFSET : CONTROL_FLOW_OFFSET + 4], "little")

    def try_send(self, pieces: Sequence[Buffer]) -> bool:
        """Send one request, or return False if the socket is full."""
        self._check_open()
        self._check_size(pieces)
        if self._sent_counts:
            self._sent += 1
            self._sent_counts.clear()
        try:
            sendmsg = self._request_socket.sendmsg
            self._sent_counts.extend(map(sendmsg, (pieces,), _NO_ANCILLARY, _SEND_FLAGS))
        except BlockingIOError:
            self._check_alive()
            return False
        except OSError as reason:
            raise self._disconnect(str(check_origin(reason))) from reason
        return True

    @property
    def sent(self) -> int:
        """The number of request datagrams sent."""
        return self._sent + len(self._sent_counts)

    def fetch(self) -> None:
        """Append the available event datagrams to `events`."""
        self._check_open()
        try:
            for _ in range(_EVENTS_PER_READ_MAX[0]):
                self.events.extend(map(self._event_socket.recv, (self.message_bytes_max,)))
        except BlockingIOError:
            if not self.events:
                self._check_alive()
        except OSError as reason:
            raise self._disconnect(str(check_origin(reason))) from reason

    def read_reply(self, timeout_seconds: float = 0.0) -> bytes | None:
        """Return the next reply datagram, or None on timeout."""
        self._check_open()
        reply = self._receive(self._request_socket)
        if reply is None and timeout_seconds > 0:
            poll = select.poll()
            poll.register(self._request_socket, select.POLLIN)
            poll.register(self._stream, 0)
            poll.poll(timeout_seconds * 1_000)
            reply = self._receive(self._request_socket)
        if reply is None:
            self._check_alive()
        return reply

    def _receive(self, sock: socket.socket) -> bytes | None:
        try:
            return sock.recv(self.message_bytes_max)
        except BlockingIOError:
            return None
        except OSError as reason:
            raise self._disconnect(str(check_origin(reason))) from reason

    def _release(self) -> None:
        for sock in self._sockets:
            sock.close()
        if self._control_fd >= 0:
            os.close(self._control_fd)

    def _remove_files(self) -> None:
        with suppress(OSError):
            os.unlink(self._control_path)
            os.rmdir(os.path.dirname(self._control_path))
