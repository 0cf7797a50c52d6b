"""The asyncio primitives and connections on which `session`, `group` and `node` are built.

`unisono.engine.client.sync.backend` provides the same names to the generated blocking client. If
the application stops reading, the connection stops reading its socket, so memory use is bounded.
Only libqb's replies and send space are polled, because no descriptor signals them.
"""

from __future__ import annotations

import asyncio
import os
import weakref
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, Final, TypeAlias, TypeVar

from unisono._base.errors import ClusterTimeout, ConnectionLost, WireError
from unisono._base.ids import Buffer
from unisono._os import forks
from unisono._os.leaks import call, close_leaked
from unisono._os.linux.endpoint import Endpoint
from unisono._os.socket_driver import WatchedSocket
from unisono._os.waiters import Waiters
from unisono.engine.client import qb_client
from unisono.engine.client.aio.clock import now, sleep
from unisono.engine.client.aio.direct import DirectConnection
from unisono.engine.client.aio.stream import StreamConnection, wait_until_settled
from unisono.engine.client.core import (
    CLIENT_INBOX_BYTES_MAX,
    CLIENT_INBOX_BYTES_RESUME,
    AddResult,
    Commit,
    State,
)
from unisono.engine.client.cpg import CpgCore
from unisono.engine.client.discovery import connect_stream

__all__ = ["Connection", "Lock", "now", "open_blocking", "open_qb", "open_stream", "sleep"]

Lock = asyncio.Lock
_T = TypeVar("_T")

_EVENTS_PER_ITERATION_MAX: Final = 256
_POLL_SECONDS_MIN: Final = 0.0002
_POLL_SECONDS_MAX: Final = 0.01
"""The bounds of the exponential back-off used to poll libqb for replies and send space."""


class QbConnection:
    """An asyncio connection to the libqb CPG service."""

    __slots__ = (
        "__weakref__",
        "_client",
        "_descriptors",
        "_is_awaiting_reply",
        "_is_flush_scheduled",
        "_is_paused",
        "_process",
        "_reference",
        "_sending",
        "_waiters",
        "add",
        "add_many",
        "core",
    )

    def __init__(self, client: qb_client.QbClient) -> None:
        self.core = CpgCore(os.getpid())
        self.add: Callable[[Buffer, bool], AddResult] = self.core.add
        self.add_many: Callable[[Sequence[Buffer], int, bool], int] = self.core.add_many
        self._client = client
        self._process = forks.current()
        self._descriptors: tuple[int, ...] = ()
        self._reference = weakref.ref(self)
        self._waiters = Waiters()
        self._sending = asyncio.Lock()
        self._is_awaiting_reply = False
        self._is_flush_scheduled = False
        self._is_paused = True
        self._descriptors = events, liveness = (client.fileno(), client.liveness_fileno())
        self._pause(False)
        if liveness != events:
            self._waiters.loop.add_reader(liveness, call, self._reference, QbConnection._on_hang_up)
        forks.watch(self)

    def __del__(self) -> None:
        if self._descriptors and not self._process.is_ancestor():
            close_leaked(
                self.core.describe_leak(), self._waiters.loop, self._descriptors, self._client.close
            )

    def disown(self) -> None:
        """Release the descriptors in a forked child without touching the parent's event loop."""
        self.core.disown()
        self._descriptors = ()
        self._client.disown()

    # -- interface ---------------------------------------------------------------------------------

    def run_locked(self, operation: Callable[[], _T], _deadline: float | None = None) -> _T:
        """Call `operation`, which may modify the core. Under asyncio this needs no lock."""
        return operation()

    def flush_soon(self) -> bool:
        """Schedule a send for the next event-loop iteration. Always return True."""
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._waiters.loop.call_soon(self._send_some)
        return True

    async def flush(self, deadline: float | None = None) -> None:
        """Send all queued requests and wait for their replies.

        Raises:
            ClusterTimeout: If `deadline` passes, or the application has stopped reading.
            ConnectionLost: If the connection has ended.
        """
        pause, taken, start = _POLL_SECONDS_MIN, self.core.taken_bytes, now()
        try:
            async with self._sending:
                while self.core.output and self.core.state is not State.LOST:
                    if self._step():
                        pause = _POLL_SECONDS_MIN
                        continue
                    if deadline is not None and now() > deadline:
                        raise ClusterTimeout
                    self.core.check_stalled(taken, now() - start)
                    self.resume()
                    await sleep(pause)
                    pause = min(pause * 2, _POLL_SECONDS_MAX)
        finally:
            # Some requests may still have to be announced to the daemon.
            self.flush_soon()
        self.core.check()

    async def wait_for_change(self, seen: int, deadline: float | None) -> None:
        """Wait until the core's version may differ from `seen`, or raise ClusterTimeout."""
        self.resume()
        if self.core.version == seen:
            await self._waiters.wait(deadline)

    async def wait_for_commit(self, commit: Commit) -> None:
        """Wait until `commit` is settled. Raises ClusterTimeout if the inbox stays full."""
        await wait_until_settled(commit, self.core, self.resume)

    def close(self) -> None:
        """Send what can be sent without waiting, then close the connection."""
        if not self._sending.locked():
            self._send_some()
        self._end("closed")

    # -- sending -----------------------------------------------------------------------------------

    def _send_some(self) -> None:
        """Send requests that need no reply while there is space, unless `flush` is running."""
        forks.check()
        self._is_flush_scheduled = False
        if self._sending.locked() or self.core.state is State.LOST:
            return
        try:
            while self.core.output and not self.core.output[0].expects_reply:
                if not self._send_front():
                    self._send_later()
                    return
            if not self._client.announce():
                self._send_later()
        except (ConnectionLost, WireError) as reason:
            self._end(str(reason))

    def _send_later(self) -> None:
        self._is_flush_scheduled = True
        self._waiters.loop.call_later(_POLL_SECONDS_MAX, self._send_some)

    def _step(self) -> bool:
        """Send the first request or read its reply. Return False if the caller has to wait."""
        try:
            if not self._is_awaiting_reply:
                return self._send_front()
            reply = self._client.read_reply()
            if reply is None:
                return False
            self._is_awaiting_reply = False
            made_progress = self.core.handle_reply(reply)
        except (ConnectionLost, WireError) as reason:
            self._end(str(reason))
            return True
        self._waiters.wake()
        return made_progress

    def _send_front(self) -> bool:
        request = self.core.output[0]
        flow_control = self._client.flow_control
        if flow_control == 1 or (flow_control and request.multicast):
            return False
        if not self._client.try_send(request.pieces):
            return False
        if request.expects_reply:
            self._is_awaiting_reply = True
        else:
            self.core.sent()
        return True

    # -- receiving ---------------------------------------------------------------------------------

    def _on_readable(self) -> None:
        forks.check()
        if self._is_paused or self.core.state is State.LOST:
            return
        events: list[Buffer] = []
        ended = ""
        try:
            while len(events) < _EVENTS_PER_ITERATION_MAX:
                event = self._client.read_event()
                if event is None:
                    break
                events.append(event)
            else:
                # More events may be buffered even if the descriptor is no longer readable.
                self._waiters.loop.call_soon(self._on_readable)
        except ConnectionLost as reason:
            ended = str(reason)
        try:
            self.core.receive(events)
        except WireError as reason:
            ended = f"the daemon violated the protocol: {reason}"
        if ended:
            self._end(ended)
        elif self.core.inbox_bytes > CLIENT_INBOX_BYTES_MAX:
            self._pause(True)
        self._waiters.wake()

    def _on_hang_up(self) -> None:
        self._on_readable()
        self._end("the daemon closed the connection")

    def _pause(self, pause: bool) -> None:
        if self.core.state is State.LOST:
            return
        self._is_paused = pause
        if pause:
            self._waiters.loop.remove_reader(self._descriptors[0])
        else:
            operation = QbConnection._on_readable
            self._waiters.loop.add_reader(self._descriptors[0], call, self._reference, operation)

    def resume(self) -> None:
        """Resume reading if the application has consumed enough of the inbox."""
        if self._is_paused and self.core.inbox_bytes < CLIENT_INBOX_BYTES_RESUME:
            self._pause(False)
            self._on_readable()

    def _end(self, reason: str) -> None:
        forks.check()
        self.core.fail(reason)
        self._waiters.wake()
        # Unregister and close without yielding, so that no descriptor number is reused in between.
        for descriptor in self._descriptors:
            self._waiters.loop.remove_reader(descriptor)
        self._descriptors = ()
        self._client.close()


Connection: TypeAlias = StreamConnection | QbConnection | DirectConnection
opener: Final[ContextVar[Callable[[Endpoint], Awaitable[Connection]] | None]] = ContextVar(
    "unisono_opener", default=None
)
"""A replacement for the socket connect, which the simulator sets. It may raise ConnectionLost."""


async def open_stream(endpoint: Endpoint) -> Connection:
    """Open a stream-protocol connection. The exceptions are those of `connect_stream`."""
    connect = opener.get()
    if connect is not None:
        return await connect(endpoint)
    return StreamConnection(WatchedSocket(connect_stream(endpoint)))


async def open_qb(endpoint: Endpoint, deadline: float) -> Connection:
    """Open a libqb CPG connection. The handshake blocks, so it runs in a temporary thread."""
    connect = opener.get()
    if connect is not None:
        return await connect(endpoint)
    timeout = max(deadline - now(), 0.001)
    return QbConnection(
        await open_blocking(lambda: qb_client.connect(endpoint, timeout_seconds=timeout))
    )


async def open_blocking(connect: Callable[[], _T]) -> _T:
    """Call `connect` in a temporary thread, and close its result if the caller is cancelled."""
    executor = ThreadPoolExecutor(1, "unisono-connect")
    attempt = executor.submit(connect)
    executor.shutdown(wait=False)
    try:
        return await asyncio.wrap_future(attempt)
    except asyncio.CancelledError:
        attempt.add_done_callback(_discard)
        raise


def _discard(attempt: Future[Any]) -> None:
    """Close the connection that a cancelled `open_blocking` has produced."""
    if not attempt.cancelled():
        with suppress(Exception):
            attempt.result().close()
