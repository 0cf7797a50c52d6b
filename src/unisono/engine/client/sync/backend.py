"""The blocking primitives and connections on which the generated modules are built.

`unisono.engine.client.aio.backend` provides the same names for asyncio. At most one thread reads
and one thread writes at a time. A writer that is blocked reads in the meantime, so that two full
socket buffers cannot deadlock. Closing a connection only shuts the socket down, which wakes the
other threads; the last thread to use the descriptor closes it.
"""

import os
import select
import socket
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Final, TypeVar, TypeVarTuple

from unisono._base.errors import (
    ClusterTimeout,
    ConnectionLost,
    UnisonoError,
    UsageError,
    WireError,
)
from unisono._base.ids import Buffer
from unisono._os import forks
from unisono._os.linux.endpoint import Endpoint
from unisono._os.portable import check_origin
from unisono.engine.client import qb_client
from unisono.engine.client.core import (
    CLIENT_INBOX_BYTES_MAX,
    CLIENT_UNREAD_SECONDS_MAX,
    AddResult,
    Commit,
    Core,
    State,
)
from unisono.engine.client.cpg import CpgCore
from unisono.engine.client.discovery import connect_stream
from unisono.engine.client.stream import StreamCore
from unisono.engine.client.sync.clock import now, sleep
from unisono.engine.client.sync.driver import SocketDriver

__all__ = ["Connection", "Lock", "now", "open_qb", "open_stream", "sleep"]

Lock = threading.RLock
_T = TypeVar("_T")
_Ts = TypeVarTuple("_Ts")

_POLL_SECONDS_MIN: Final = 0.0002
_POLL_SECONDS_MAX: Final = 0.01
"""The bounds of the exponential back-off used to poll libqb for replies and send space."""
_NON_BLOCKING: Final = (False,)
_BLOCKING: Final = (True,)


class IoLock:
    """A lock that detects re-entry by a signal handler, through the flag `is_taken`."""

    __slots__ = ("is_taken", "lock")

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.is_taken = False

    def try_call(self, operation: Callable[[], None]) -> bool:
        """Call `operation` under the lock if no thread holds it. Return True if it was called."""
        acquired: list[bool] = []
        try:
            # Acquire and record in one C call, so that a signal handler cannot leak the lock.
            acquired.extend(map(self.lock.acquire, _NON_BLOCKING))
            if True not in acquired or self.is_taken:
                return False
            self.is_taken = True
            try:
                operation()
            finally:
                self.is_taken = False
            return True
        finally:
            if True in acquired:
                self.lock.release()


class Connection(ABC):
    """The locking, waiting and shutdown logic shared by the stream and libqb connections."""

    __slots__ = ("__weakref__", "_close_lock", "_new_poll", "_read_lock", "_write_lock")
    core: Core

    def __init__(self) -> None:
        self._prepare_waits()
        forks.watch(self)

    def _prepare_waits(self) -> None:
        """Create all that callers wait on. This is repeated if gevent patches its kind later."""
        self._read_lock, self._write_lock, self._close_lock = IoLock(), IoLock(), threading.RLock()
        self._new_poll = select.poll

    def disown(self) -> None:
        """Release the descriptors in a forked child, in which no thread can own the old locks."""
        Connection._prepare_waits(self)
        self.core.disown()
        self._disown()

    # -- interface ---------------------------------------------------------------------------------

    def run_locked(self, operation: Callable[[], _T], deadline: float | None = None) -> _T:
        """Call `operation` under the write lock.

        Raises ClusterTimeout if the lock is not free in time.
        """
        forks.check()
        return self._locked_until(deadline, self._write_lock, operation)

    def add(self, data: Buffer, safe: bool) -> AddResult:
        """Queue one message under the write lock. The caller always has to flush.

        A signal handler may have ended the call that was to flush the earlier messages.
        """
        if not forks.IS_CHECKED[0]:
            forks.check()
        added = self._locked(self._write_lock, self.core.add, data, safe)
        return AddResult.FIRST if added is AddResult.BUFFERED else added

    def add_many(self, payloads: Sequence[Buffer], start: int, safe: bool) -> int:
        """Queue messages from index `start` under the write lock, and return the next index."""
        forks.check()
        return self._locked(self._write_lock, self.core.add_many, payloads, start, safe)

    def flush_soon(self) -> bool:
        """Send everything immediately, because there is no event loop to defer to. Return True."""
        self._check_waits()
        self._locked(self._write_lock, self._send_all, None)
        self.core.check()
        return True

    def flush(self, deadline: float | None = None) -> None:
        """Send all queued output. If a signal handler interrupts this, the next call resumes it.

        Raises:
            ClusterTimeout: If `deadline` passes, or the application has stopped reading.
            ConnectionLost: If the connection has ended.
        """
        self._check_waits()
        self._locked_until(deadline, self._write_lock, self._send_all, deadline)
        self.core.check()

    def wait_for_change(self, seen: int, deadline: float | None) -> None:
        """Read until the core's version differs from `seen`, or raise ClusterTimeout."""
        self._check_waits()
        self._locked_until(deadline, self._read_lock, self._read_until_change, seen, deadline)

    def resume(self) -> None:  # noqa: B027  asyncio's connections have something to do here
        """Do nothing, because a blocking connection only reads on demand."""

    def wait_for_commit(self, commit: Commit) -> None:
        """Wait until `commit` is settled. Raises ClusterTimeout if the application stops reading.

        This reads whenever no other thread does, but holds the read lock only briefly, so that
        other threads can meet their deadlines.
        """
        self._check_waits()
        settled = threading.Event()
        commit.on_settled = settled.set
        core, taken, start = self.core, -1, 0.0
        while not commit.is_settled:
            if core.taken_bytes != taken:
                taken, start = core.taken_bytes, now()
            core.check_stalled(taken, now() - start)
            if self._read_unless_full(self._read_briefly):
                settled.wait(_POLL_SECONDS_MIN)  # let a waiting thread take the read lock
            else:
                settled.wait(_POLL_SECONDS_MAX)
        if core.state is State.LOST:
            self._release_if_unused()

    def _read_briefly(self) -> None:
        if self._wait(_POLL_SECONDS_MAX):
            self._read()

    def close(self) -> None:
        """Close the connection and wake any thread that is waiting on it."""
        forks.check()
        self._end("closed")
        self._release_if_unused()

    # -- locking -----------------------------------------------------------------------------------

    def _check_waits(self) -> None:
        """Notice a fork or gevent's patching, before a call that may wait."""
        if not forks.IS_CHECKED[0]:
            forks.check()
        if select.poll is not self._new_poll and self.core.state is not State.LOST:
            self._prepare_waits()

    def _locked(self, io_lock: IoLock, operation: Callable[[*_Ts], _T], *arguments: *_Ts) -> _T:
        """Call `operation` under `io_lock`, then clean up if the connection has ended."""
        try:
            with io_lock.lock:
                if io_lock.is_taken:
                    raise UsageError(
                        "a signal handler cannot use the group whose call it has interrupted: "
                        "set a flag in the handler instead"
                    )
                io_lock.is_taken = True
                try:
                    return operation(*arguments)
                finally:
                    io_lock.is_taken = False
        finally:
            if self.core.state is State.LOST:
                self._release_if_unused()

    def _locked_until(
        self,
        deadline: float | None,
        io_lock: IoLock,
        operation: Callable[[*_Ts], _T],
        *arguments: *_Ts,
    ) -> _T:
        """Call `_locked`, but raise ClusterTimeout if the lock is not free by `deadline`."""
        if deadline is None:
            return self._locked(io_lock, operation, *arguments)
        acquired: list[bool] = []
        try:
            # Acquire and record in one C call, as in `IoLock.try_call`.
            acquired.extend(map(io_lock.lock.acquire, _BLOCKING, (max(deadline - now(), 0),)))
            if True not in acquired:
                raise ClusterTimeout
            return self._locked(io_lock, operation, *arguments)
        finally:
            if True in acquired:
                io_lock.lock.release()
            if self.core.state is State.LOST:
                self._release_if_unused()

    def _release_if_unused(self) -> None:
        """Close the descriptors of an ended connection, unless another thread is using them.

        Every thread calls this after it has used them. The calls are serialised, so the last one
        succeeds.
        """
        with self._close_lock:
            self._write_lock.try_call(self._release_unless_read)

    def _release_unless_read(self) -> None:
        self._read_lock.try_call(self._release)

    def _end(self, reason: str) -> None:
        """Mark the connection as lost and wake all waiting threads."""
        self.core.fail(reason)
        with self._close_lock:
            self._hang_up()

    # -- for subclasses ----------------------------------------------------------------------------

    def _send_all(self, deadline: float | None) -> None:
        self.core.check()
        try:
            self._send(deadline)
        except ClusterTimeout:  # an OSError too, but the connection remains usable
            raise
        except (OSError, WireError, ConnectionLost) as reason:
            self._end(str(check_origin(reason)))

    def _read_until_change(self, seen: int, deadline: float | None) -> None:
        core = self.core
        while core.version == seen and core.state is not State.LOST:
            remaining = None if deadline is None else deadline - now()
            if remaining is not None and remaining <= 0:
                raise ClusterTimeout
            if self._wait(remaining):
                self._read()

    def _read_unless_full(self, operation: Callable[[], None]) -> bool:
        """Try to call `operation` under the read lock, unless the inbox is full."""
        if self.core.inbox_bytes > CLIENT_INBOX_BYTES_MAX:
            return False
        try:
            return self._read_lock.try_call(operation)
        finally:
            if self.core.state is State.LOST:
                self._release_if_unused()

    def _read(self) -> None:
        """Read once, and end the connection on any error."""
        try:
            self._receive()
        except (OSError, ConnectionLost) as reason:
            self._end(str(check_origin(reason)))
        except WireError as reason:
            self._end(f"the daemon violated the protocol: {reason}")

    @abstractmethod
    def _send(self, deadline: float | None) -> None:
        """Send all queued output, blocking as necessary."""

    @abstractmethod
    def _wait(self, seconds: float | None) -> bool:
        """Wait until there is something to read. Return False if `seconds` pass first."""

    @abstractmethod
    def _receive(self) -> None:
        """Read once without blocking, and pass the data to the core."""

    @abstractmethod
    def _hang_up(self) -> None:
        """Shut the connection down, which wakes all waiting threads. This must be idempotent."""

    @abstractmethod
    def _disown(self) -> None:
        """Close a forked child's descriptors without affecting the connection."""

    @abstractmethod
    def _release(self) -> None:
        """Close the descriptors, which no thread is using any more. This must be idempotent."""


class StreamConnection(Connection, SocketDriver[StreamCore]):
    """A blocking connection that speaks the stream protocol."""

    core: StreamCore

    def __init__(self, stream: socket.socket) -> None:
        SocketDriver.__init__(self, stream, StreamCore())
        Connection.__init__(self)

    def _prepare_waits(self) -> None:
        super()._prepare_waits()
        self._read_poll = select.poll()
        """The reader's poll object. The descriptor stays open for as long as a thread reads."""
        self._read_poll.register(self._stream, select.POLLIN)

    _receive = SocketDriver._receive
    _hang_up = SocketDriver._hang_up

    def _send(self, deadline: float | None) -> None:
        core = self.core
        taken, start = core.taken_bytes, now()
        core.finish()
        while True:
            try:
                if self._write():
                    return
            except OSError as error:
                check_origin(error)
                self._read_lock.try_call(self._drain)
                raise
            core.check_stalled(taken, now() - start)
            self._wait_until_writable(deadline)

    def _wait_until_writable(self, deadline: float | None) -> None:
        """Wait until the socket is writable, reading in the meantime unless another thread does."""
        remaining = None if deadline is None else deadline - now()
        if remaining is not None and remaining <= 0:
            raise ClusterTimeout
        seconds = CLIENT_UNREAD_SECONDS_MAX if remaining is None else remaining

        def read_meanwhile() -> None:
            if self.core.has_frames or self._poll(select.POLLIN | select.POLLOUT, seconds):
                self._read()

        if not self._read_unless_full(read_meanwhile):
            self._poll(select.POLLOUT, seconds)

    def _drain(self) -> None:
        """Read whatever the daemon wrote before it disconnected."""
        while self.core.state is not State.LOST and self._wait(0):
            self._read()

    def _wait(self, seconds: float | None) -> bool:
        if self.core.has_frames:
            return True
        return bool(self._read_poll.poll(None if seconds is None else seconds * 1000))

    def _disown(self) -> None:
        self._stream.close()

    def _release(self) -> None:
        self._stream.close()


class QbConnection(Connection):
    """A blocking connection to the libqb CPG service."""

    __slots__ = ("_client", "_is_awaiting_reply", "core")
    core: CpgCore

    def __init__(self, client: qb_client.QbClient) -> None:
        super().__init__()
        self.core = CpgCore(os.getpid())
        self._client = client
        self._is_awaiting_reply = False

    def _send(self, deadline: float | None) -> None:
        pause, taken, start = _POLL_SECONDS_MIN, self.core.taken_bytes, now()
        while self.core.state is not State.LOST:
            if not self.core.output and self._client.announce():
                return
            if self.core.output and self._step(pause):
                pause = _POLL_SECONDS_MIN
                continue
            if deadline is not None and now() > deadline:
                raise ClusterTimeout
            self.core.check_stalled(taken, now() - start)
            self._read_meanwhile(pause)
            pause = min(pause * 2, _POLL_SECONDS_MAX)

    def _step(self, timeout: float) -> bool:
        """Send the first request or read its reply. Return False if the caller has to wait."""
        core, client = self.core, self._client
        request = core.output[0]
        if self._is_awaiting_reply:
            try:
                return self._read_reply(timeout)
            except UnisonoError:
                raise
            except BaseException:
                # The reply may or may not have been consumed, so later replies could be mismatched.
                self._end("interrupted while waiting for a reply")
                raise
        if client.sent == core.sent_count:  # otherwise an interrupted call has already sent it
            flow_control = client.flow_control
            if (
                flow_control == 1
                or (flow_control and request.multicast)
                or not client.try_send(request.pieces)
            ):
                return False
        if request.expects_reply:
            core.sent_count += 1
            self._is_awaiting_reply = True
        else:
            core.sent()
        return True

    def _read_reply(self, timeout: float) -> bool:
        reply = self._client.read_reply(timeout)
        if reply is None:
            return False
        self._is_awaiting_reply = False
        return self.core.handle_reply(reply)

    def _read_meanwhile(self, seconds: float) -> None:
        def read() -> None:
            if self._wait(seconds):
                self._read()

        if not self._read_unless_full(read):
            sleep(seconds)

    def _wait(self, seconds: float | None) -> bool:
        if self._client.has_more:
            return True
        poll = select.poll()
        poll.register(self._client.fileno(), select.POLLIN)
        poll.register(self._client.liveness_fileno(), select.POLLIN)
        return bool(poll.poll(None if seconds is None else seconds * 1000))

    def _receive(self) -> None:
        events = self._client.events
        if not events:
            self._client.fetch()
        if events:
            self.core.receive(events)

    def _hang_up(self) -> None:
        self._client.hang_up()

    def _disown(self) -> None:
        self._client.disown()

    def _release(self) -> None:
        self._client.close()


def open_stream(endpoint: Endpoint) -> Connection:
    """Open a stream-protocol connection. The exceptions are those of `connect_stream`."""
    return StreamConnection(connect_stream(endpoint))


def open_qb(endpoint: Endpoint, deadline: float) -> Connection:
    """Open a libqb CPG connection to unisonod or Corosync."""
    timeout = max(deadline - now(), 0.001)
    return QbConnection(qb_client.connect(endpoint, timeout_seconds=timeout))


def open_blocking(connect: Callable[[], _T]) -> _T:
    """Call `connect`, for which an event loop would need a thread."""
    return connect()
