"""The asyncio connection to the AIS daemon.

`unisono.ais.client.sync.backend` provides the same names to the generated blocking client.
"""

from __future__ import annotations

import asyncio
import select
import threading
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from contextvars import ContextVar
from math import inf
from pathlib import Path
from typing import Any, Final, TypeAlias, TypeVar, TypeVarTuple

from unisono._base.errors import ClusterTimeout
from unisono._base.limits import CLIENT_UNSENT_BYTES_MAX
from unisono._os.leaks import call
from unisono._os.lease_host import lease_host
from unisono._os.socket_driver import RawSocket, SocketDriver, WatchedSocket
from unisono._os.waiters import resolve
from unisono.ais.client.core import Core
from unisono.ais.limits import AIS_REQUEST_WINDOW
from unisono.ais.paths import ais_endpoint
from unisono.engine.client.aio.clock import now
from unisono.engine.client.aio.retry import is_try_again, retry
from unisono.engine.client.discovery import connect_stream

__all__ = ["Call", "Connection", "Mutex", "current_owner", "now", "open_connection"]

Mutex = asyncio.Lock
_TIMER_SECONDS_MIN: Final = 0.001
_T = TypeVar("_T")
_Ts = TypeVarTuple("_Ts")
R = TypeVar("R")
Call: TypeAlias = Coroutine[Any, Any, R]

opener: Final[ContextVar[Callable[[Path | None], Awaitable[RawSocket]] | None]] = ContextVar(
    "unisono_ais_opener", default=None
)
"""A replacement for `connect_ais`, which the simulator sets. It must raise the same errors."""


def current_owner() -> object:
    """Return the calling task or, outside of any, the thread."""
    return (asyncio._get_running_loop() and asyncio.current_task()) or threading.current_thread()


_awaited: Final[set[Connection]] = set()
"""Connections with waiting tasks. The loop holds tasks weakly, so this keeps both alive."""


class Connection(SocketDriver[Core]):
    """An asyncio connection to the AIS daemon."""

    def __init__(self, stream: RawSocket) -> None:
        self.request_slots = asyncio.Semaphore(AIS_REQUEST_WINDOW)
        """Limits concurrent short requests to the number that the daemon accepts."""
        self._futures: dict[int, asyncio.Future[bool]] = {}
        """The future of each waiting task, by request number."""
        self._deadlines: dict[int, float] = {}
        self._timer: asyncio.TimerHandle | None = None
        """Fires no later than the earliest deadline. One timer is cheaper than one per request."""
        self._is_send_scheduled = False
        self._lease_timer: asyncio.TimerHandle | None = None
        self._lease_due = inf
        self._descriptor = None if opener.get() else stream.fileno()
        clock = asyncio.get_running_loop().time if opener.get() else lease_host.get().clock
        super().__init__(WatchedSocket(stream), Core(clock))

    def run_locked(self, operation: Callable[[*_Ts], _T], *arguments: *_Ts) -> _T:
        """Call `operation`, which may modify the core, and schedule any output that it produces."""
        result = operation(*arguments)
        if not self._is_send_scheduled and self.core.unsent_bytes:
            self._is_send_scheduled = True
            self._waiters.loop.call_soon(self._send)
        return result

    async def flush(self, deadline: float | None = None) -> None:
        """Wait until the unsent output is within its limit, or raise `ClusterTimeout`."""
        while self.core.unsent_bytes > CLIENT_UNSENT_BYTES_MAX:
            await self._waiters.wait(deadline)

    async def wait_for_response(self, number: int, deadline: float | None) -> None:
        """Wait until request `number` has a response or the connection is lost.

        Raises:
            ClusterTimeout: If neither happens before `deadline`.
        """
        if self.core.has_response(number) or self.core.lost is not None:
            return
        future = self._futures[number] = self._waiters.loop.create_future()
        _awaited.add(self)
        if deadline is not None:
            self._deadlines[number] = deadline
            if self._timer is None or deadline < self._timer.when():
                self._set_timer(deadline)
        try:
            in_time = await future
        finally:
            self._futures.pop(number, None)
            self._deadlines.pop(number, None)
            if not self._deadlines:
                self._set_timer(None)
            if not self._futures:
                _awaited.discard(self)
        if not in_time:
            raise ClusterTimeout

    async def wait_for_change(self, seen: int, deadline: float | None) -> None:
        """Wait until the core's version may differ from `seen`, or raise `ClusterTimeout`."""
        if self.core.version == seen:
            await self._waiters.wait(deadline)

    def read_now(self) -> None:
        """Notice a hang-up even if the event loop is blocked. Any thread may call this.

        Daemons that restart without their state know of no lease to wait for.
        """
        if self._descriptor is not None and self._is_open:
            poller = select.poll()
            poller.register(self._descriptor, select.POLLHUP)
            if poller.poll(0):
                self.core.has_hung_up = True

    def wake(self) -> None:
        """Wake all waiting tasks because of a local event."""
        self.core.version += 1
        self._waiters.wake()

    def close(self) -> None:
        """Close the connection. The daemon then releases the session's handles and locks."""
        self.core.close()
        self._end("closed")

    def _describe_leak(self) -> str:
        return "an AIS session was never closed"

    def _set_timer(self, when: float | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        callback = weakref.ref(self), Connection._on_timer
        self._timer = None if when is None else self._waiters.loop.call_at(when, call, *callback)

    def _on_timer(self) -> None:
        assert self._timer is not None
        due = self._timer.when()
        for number in [key for key, deadline in self._deadlines.items() if deadline <= due]:
            del self._deadlines[number]
            resolve(self._futures[number], False)
        self._set_timer(min(self._deadlines.values(), default=None))

    def _set_lease_timer(self, due: float) -> None:
        if self._lease_timer is not None:
            self._lease_timer.cancel()
        self._lease_timer, self._lease_due = None, due
        if due < inf:
            seconds = max(due - self.core.keeper.now(), _TIMER_SECONDS_MIN)
            callback = weakref.ref(self), Connection._on_lease_timer
            self._lease_timer = self._waiters.loop.call_later(seconds, call, *callback)

    def _on_lease_timer(self) -> None:
        seen, self._lease_due = self.core.version, inf
        self.core.tick()
        if self.core.version != seen:
            self._waiters.wake()
        self._send()

    def _on_readable(self) -> None:
        if not self._receive():
            return
        for number in self.core.completed:
            if future := self._futures.get(number):
                resolve(future, True)
        self.core.completed.clear()
        self._send()  # the core may have queued confirmations and releases

    def _on_writable(self) -> None:
        self._send()
        self._waiters.wake()

    def _send(self) -> None:
        self._is_send_scheduled = False
        self._write()
        if self._is_open and self.core.lost is not None:
            self._end("closed")
        elif self._is_open and self.core.keeper.due < self._lease_due:
            self._set_lease_timer(self.core.keeper.due)

    def _end(self, reason: str) -> None:
        self.core.on_disconnect(reason)
        for future in self._futures.values():
            resolve(future, True)
        self._set_lease_timer(inf)
        self._close_socket()


async def open_connection(directory: Path | None, deadline: float) -> Connection:
    """Connect to the AIS daemon, retrying while its listen backlog is full.

    Raises:
        ClusterError: As raised by `connect_stream`.
    """

    async def attempt() -> Connection:
        connect = opener.get()
        stream = await connect(directory) if connect else connect_stream(ais_endpoint(directory))
        return Connection(stream)

    return await retry(attempt, is_try_again, deadline)
