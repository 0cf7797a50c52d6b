"""A connection to a ring member on the same event loop, which needs no socket and no frames.

The member serves a request within the call that flushes it, and puts events straight into the
inbox. Requests wait only while the member applies back-pressure.
"""

from collections import deque
from collections.abc import Callable
from typing import Protocol, TypeVar

from unisono._base.limits import CLIENT_UNSENT_BYTES_MAX
from unisono._os import forks
from unisono._os.leaks import close_leaked
from unisono._os.waiters import Waiters
from unisono.engine.client.aio.stream import wait_until_settled
from unisono.engine.client.core import CLIENT_UNREAD_SECONDS_MAX, Commit, Core, State
from unisono.engine.client.stream import BatchingCore
from unisono.engine.wire import stream_protocol as stream
from unisono.engine.wire.stream_protocol import encode_batch

_T = TypeVar("_T")


class DirectCore(BatchingCore):
    """The state of a direct connection, which the client and the member share."""

    __slots__ = ("requests",)

    def __init__(self) -> None:
        super().__init__()
        self.requests: deque[stream.ToDaemon] = deque()

    def take_request(self) -> stream.ToDaemon:
        """Remove and return the oldest request."""
        request = self.requests.popleft()
        if type(request) is stream.Send:
            self.unsent_bytes -= len(request.batch)
        return request

    def receive(self, record: stream.ToClient) -> None:
        """Process a reply or an event, unless the connection has ended."""
        if self.state is not State.LOST:
            self._on_record(record)
            self.version += 1

    def start_handshake(self) -> None:
        """Ask for this process's identity."""
        self.requests.append(stream.Hello(stream.THIS_PROCESS))

    def _queue_query(self, request_id: int, what: int, argument: bytes) -> None:
        self.requests.append(stream.Query(request_id, what, argument))

    def _queue_join(self) -> None:
        self.requests.append(stream.Join(self.name, self._rings))

    def _queue_leave(self) -> None:
        self._close_batch()
        self.requests.append(stream.Leave())

    def _close_batch(self) -> None:
        self._space = -1
        if self._pending:
            batch = memoryview(encode_batch(self._pending))
            self.commits.sent += len(self._pending)
            self.unsent_bytes += len(batch)
            self._pending.clear()
            self.requests.append(stream.Send(batch, self._safe))

    def _take_unsent(self, previous: Core) -> None:
        raise AssertionError(f"cannot resume {previous.name!r}: an embedded node never reconnects")


class MemberEnd(Protocol):
    """The member's side of a direct connection."""

    core: DirectCore
    waiters: Waiters

    def serve(self) -> None:
        """Serve the core's requests, now or as soon as flow control allows."""

    def on_read(self) -> None:
        """Account for the events that have been taken from the inbox."""

    def hang_up(self) -> None:
        """Serve the remaining requests, then remove the client."""


class DirectConnection:
    """The client's side, with the interface of `StreamConnection`."""

    def __init__(self, member: MemberEnd) -> None:
        self._member = member
        self._process = forks.current()
        self._waiters = member.waiters
        self._is_flush_scheduled = False
        self.core = member.core
        self.add, self.add_many, self.resume = self.core.add, self.core.add_many, member.on_read
        forks.watch(self)

    def __del__(self) -> None:
        if self.core.state is not State.LOST and not self._process.is_ancestor():
            close_leaked(self.core.describe_leak(), self._waiters.loop, (), self._member.hang_up)

    def disown(self) -> None:
        """End the connection in a forked child, because the member belongs to the parent."""
        self.core.disown()

    def run_locked(self, operation: Callable[[], _T], _deadline: float | None = None) -> _T:
        """Call `operation`, which may modify the core. Under asyncio this needs no lock."""
        return operation()

    def flush_soon(self) -> bool:
        """Send now, or after this loop iteration if a message is in flight (Nagle, RFC 896).

        Return False if the caller must `flush`.
        """
        if not self._is_flush_scheduled:
            if self.core.commits.sent == self.core.commits.delivered:
                self._flush_all()
            else:
                self._is_flush_scheduled = True
                self._waiters.loop.call_soon(self._flush_all)
        return self.core.unsent_bytes < CLIENT_UNSENT_BYTES_MAX

    def _flush_all(self) -> None:
        self._is_flush_scheduled = False
        self.core.finish()
        self._member.serve()

    async def flush(self, deadline: float | None = None) -> None:
        """Send the closed batches, and wait while too many of them are held back."""
        core, loop = self.core, self._waiters.loop
        core.check()
        self._member.serve()
        taken, start = core.taken_bytes, loop.time()
        while core.unsent_bytes >= CLIENT_UNSENT_BYTES_MAX and core.state is not State.LOST:
            core.check_stalled(taken, loop.time() - start)
            self.resume()
            await self._waiters.wait(deadline, CLIENT_UNREAD_SECONDS_MAX)
        core.check()

    async def wait_for_change(self, seen: int, deadline: float | None) -> None:
        """Wait until the core's version may differ from `seen`, or raise ClusterTimeout."""
        self.resume()
        if self.core.version == seen:
            await self._waiters.wait(deadline)

    async def wait_for_commit(self, commit: Commit) -> None:
        """Wait until `commit` is settled. Raises ClusterTimeout if the inbox stays full."""
        await wait_until_settled(commit, self.core, self.resume)

    def close(self) -> None:
        """Close the connection. The messages that are already queued are still sent."""
        forks.check()
        if self.core.state is not State.LOST:
            self.core.finish()
            self.core.fail("closed")
            self._member.hang_up()
