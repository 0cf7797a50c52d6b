"""The blocking connection to the AIS daemon.

One of the waiting threads or greenlets, the reader, polls the socket, and the others follow. The
core only changes in a step, under a mutex that is never held while waiting. The socket is closed
once no thread polls it. While locks are in use, a thread of the operating system renews the lease.

A signal handler may raise an exception anywhere, so the mutex is one whose `with` runs no Python.

`unisono.ais.client.aio.backend` provides the same names for asyncio.
"""

from __future__ import annotations

import os
import select
import socket
import sys
import threading
from collections import deque
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from functools import partial
from math import inf
from pathlib import Path
from typing import Final, TypeVar, TypeVarTuple

from unisono._base.errors import ClusterError, ClusterTimeout, CsError, UsageError
from unisono._os import forks, native
from unisono._os.lease_host import lease_host
from unisono._os.portable import check_origin
from unisono.ais.client.core import Core
from unisono.ais.limits import AIS_REQUEST_WINDOW
from unisono.ais.paths import ais_endpoint
from unisono.engine.client.discovery import connect_stream
from unisono.engine.client.sync.clock import now
from unisono.engine.client.sync.driver import SocketDriver
from unisono.engine.client.sync.retry import is_try_again, retry

__all__ = ["Connection", "Mutex", "current_owner", "now", "open_connection"]

current_owner = threading.current_thread
POLL_SECONDS_MAX: Final = 1e6
"""An upper bound that keeps the timeout of poll(2) within a C int of milliseconds."""
FOLLOW_SECONDS_MAX: Final = 1.0
"""How soon a waiter notices that its wake-up was lost to a signal handler's exception."""
BESIDE_SECONDS_MAX: Final = 0.05
"""How soon a thread that polls beside the reader notices what that has read in its place."""
_ONE: Final = (1).to_bytes(8, sys.byteorder)
_T = TypeVar("_T")
_Ts = TypeVarTuple("_Ts")


def Mutex() -> AbstractContextManager[object]:  # noqa: N802  # it stands for `asyncio.Lock`
    """Return a lock, which is gevent's if that has patched `threading` by now."""
    return threading.Lock()


class _RequestSlots:
    """A semaphore that knows its holders, so that a signal handler's exception leaks no slot."""

    def __init__(self) -> None:
        self._holders: set[int] = set()
        self._waiters: deque[native.Wakeup] = deque()

    def __enter__(self) -> None:
        self._holders.add(caller := threading.get_ident())
        while len(self._holders) > AIS_REQUEST_WINDOW:
            self._waiters.append(wakeup := native.Wakeup())
            self._holders.discard(caller)
            try:
                if len(self._holders) >= AIS_REQUEST_WINDOW:
                    wakeup.wait(FOLLOW_SECONDS_MAX)
            finally:
                with suppress(ValueError):
                    self._waiters.remove(wakeup)
            self._holders.add(caller)

    def __exit__(self, *_error: object) -> None:
        self._holders.discard(threading.get_ident())
        if self._waiters:
            with suppress(IndexError):
                self._waiters.popleft().send()


class Connection(SocketDriver[Core]):
    """A thread-safe blocking connection to the AIS daemon."""

    def __init__(self, stream: socket.socket) -> None:
        super().__init__(stream, Core(lease_host.get().clock))
        self._waker = os.fdopen(os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC), "r+b", 0)
        """An eventfd that interrupts the reader's poll."""
        self.on_background_work: Callable[[], None] = lambda: None
        """Called, without the mutex, when the background thread may have changed the core."""
        self._reset()
        forks.watch(self)

    def _reset(self) -> None:
        """Create the state that belongs to one process."""
        self.request_slots = _RequestSlots()
        """Limits concurrent short requests to the number that the daemon accepts."""
        self._mutex = native.new_rlock()
        self._reader: object = None
        """Identifies the wait that polls on behalf of the followers."""
        self._reading_thread = 0
        self._pollers: set[object] = set()
        self._followers: dict[object, native.Wakeup] = {}
        self._is_stepping = self._is_woken = self._has_renewer = False
        self._ended = native.new_lock()
        """Is released when the connection ends."""
        self._ended.acquire()

    def disown(self) -> None:
        """Release the descriptors in a forked child, in which no thread can own the old mutex."""
        self._reset()
        self.core.disown()
        self._stream.close()
        self._waker.close()

    def run_locked(self, operation: Callable[[*_Ts], _T], *arguments: *_Ts) -> _T:
        """Take a step: call `operation` with exclusive access to the core, then send."""
        if not forks.IS_CHECKED[0]:
            forks.check()
        with self._mutex:
            if self._is_stepping:
                raise UsageError(
                    "a signal handler cannot use the session whose call it has interrupted: "
                    "set a flag or raise an exception instead"
                )
            core = self.core
            seen = core.version
            try:
                self._is_stepping = True
                result = operation(*arguments)
                if core.keeper.due < inf and not self._has_renewer and core.lost is None:
                    self._start_renewer()
                if core.unsent_bytes:
                    self._send()
                if core.lost is not None:
                    self._end("closed")
                elif core.version != seen:
                    self._notify()
            except BaseException:
                self._notify()  # a waiter continues with the frames that are left
                raise
            finally:
                self._is_stepping = False
            return result

    def flush(self, deadline: float | None = None) -> None:
        """Wait until all output has been sent, or raise `ClusterTimeout`."""
        core = self.core
        while core.unsent_bytes and core.lost is None:
            self._wait(core.version, deadline, select.POLLIN | select.POLLOUT)
            if core.unsent_bytes and _remaining(deadline) == 0:
                raise ClusterTimeout

    def wait_for_response(self, number: int, deadline: float | None) -> None:
        """Wait until request `number` has a response or the connection is lost.

        Raises:
            ClusterTimeout: If neither happens before `deadline`.
        """
        while True:
            seen = self.core.version
            if self.core.has_response(number) or self.core.lost is not None:
                return
            self.wait_for_change(seen, deadline)

    def wait_for_change(self, seen: int, deadline: float | None) -> None:
        """Wait until the core's version differs from `seen`, or raise `ClusterTimeout`."""
        core = self.core
        while core.version == seen and core.lost is None:
            self._wait(seen, deadline, select.POLLIN)
            if core.version == seen and _remaining(deadline) == 0:
                raise ClusterTimeout

    def wake(self) -> None:
        """Wake all waiting threads because of a local event."""
        with self._mutex:
            if self.core.lost is None:
                self.core.version += 1
                self._notify()

    def fileno(self) -> int:
        """Return the socket's file descriptor, for applications with their own poll loop."""
        return self._stream.fileno()

    def read_now(self) -> None:
        """Process any data that has arrived, without blocking."""
        self.run_locked(self._read)

    def close(self) -> None:
        """Close the connection. The daemon then releases the session's handles and locks."""
        with self._mutex:
            self.core.close()
            self._end("closed")

    # -- waiting -----------------------------------------------------------------------------------

    def _wait(self, seen: int, deadline: float | None, events: int) -> None:
        """Wait once, without the mutex, and handle what has arrived."""
        token = object()
        try:
            self.run_locked(self._begin_wait, token, seen, _remaining(deadline), events)()
            if token in self._pollers or token in self._followers:  # `_notify` dismisses followers
                self.run_locked(self._end_wait, token)
        except BaseException:
            with self._mutex:
                self._leave(token)
            raise

    def _begin_wait(
        self, token: object, seen: int, seconds: float, events: int
    ) -> Callable[[], object]:
        """Give the caller its role, and return the function with which it waits."""
        core = self.core
        if core.has_frames:
            self._read()
        if core.version != seen or core.lost is not None:
            return bool
        if self._reader is None:
            self._pollers.add(token)
            self._reader, self._reading_thread = token, threading.get_ident()
            return partial(self._poll, events, seconds, self._waker.fileno())
        # In the reader's own thread, the caller is a signal handler that has interrupted it.
        if events & select.POLLOUT or self._reading_thread == threading.get_ident():
            self._pollers.add(token)
            return partial(self._poll, events, min(seconds, BESIDE_SECONDS_MAX))
        wakeup = self._followers[token] = native.Wakeup()
        return partial(wakeup.wait, min(seconds, FOLLOW_SECONDS_MAX))

    def _end_wait(self, token: object) -> None:
        if token in self._pollers:
            self._read()
        self._leave(token)

    def _leave(self, token: object) -> None:
        """End a wait. This is idempotent, since a signal handler may interrupt it."""
        self._pollers.discard(token)
        self._followers.pop(token, None)
        if self._reader is token:
            self._reader = None
            if self._is_woken:
                self._is_woken = False
                self._waker.read(8)
        if self._followers and self._reader is None:
            self._notify()  # one of them becomes the reader
        if self.core.lost is not None:
            self._close_if_unused()

    def _notify(self) -> None:
        """End all waits."""
        while self._followers:
            self._followers.pop(next(iter(self._followers))).send()
        if self._reader is not None:
            self._is_woken = True
            self._waker.write(_ONE)

    # -- the background thread ---------------------------------------------------------------------

    def _start_renewer(self) -> None:
        try:
            native.start_thread(self._keep_lease, "unisono-ais-lease")
            self._has_renewer = True
        except RuntimeError as error:
            text = f"cannot start the thread that renews the lease of locks: {error}"
            self.core.fail(ClusterError(CsError.NO_RESOURCES, text))

    def _keep_lease(self) -> None:
        token = object()
        while wait := self.run_locked(self._renew, token):
            self.on_background_work()
            wait()
        self.on_background_work()

    def _renew(self, token: object) -> Callable[[], object] | None:
        """Return how to wait for the next turn, if there is one.

        The thread is never the reader, so that requests are not slowed by a hand-over. Nor does it
        rely on the reader, which may be a greenlet that does not get to run.
        """
        core, keeper = self.core, self.core.keeper
        self._leave(token)
        self._read()
        core.tick()
        seconds = max(keeper.due - keeper.now(), 0.0)
        self._has_renewer = core.lost is None and seconds < inf
        if not self._has_renewer:
            return None
        if not keeper.is_owed:
            return partial(self._ended.acquire, timeout=seconds)
        self._pollers.add(token)
        poll = native.original("select", "poll")()
        poll.register(self._stream, select.POLLIN)
        return partial(poll.poll, 1000 * min(seconds, BESIDE_SECONDS_MAX))

    # -- the socket --------------------------------------------------------------------------------

    def _read(self) -> None:
        try:
            if self.core.lost is None:
                self._receive()
        except OSError as error:
            self._end(str(check_origin(error)))
        self.core.completed.clear()  # each waiting thread checks for its own response

    def _send(self) -> None:
        try:
            self._write()
        except OSError as error:
            check_origin(error)
            # The daemon may have sent a GOODBYE frame that explains why it disconnected.
            while self.core.lost is None and (self.core.has_frames or self._poll(select.POLLIN, 0)):
                self._read()
            self._end(str(error))

    def _end(self, reason: str) -> None:
        self.core.on_disconnect(reason)
        if self._ended.locked():
            self._ended.release()
        self._hang_up()
        self._notify()
        self._close_if_unused()

    def _close_if_unused(self) -> None:
        if not self._pollers and self._reader is None:
            self._stream.close()
            self._waker.close()


def _remaining(deadline: float | None) -> float:
    if deadline is None:
        return POLL_SECONDS_MAX
    return min(max(0.0, deadline - now()), POLL_SECONDS_MAX)


def open_connection(directory: Path | None, deadline: float) -> Connection:
    """Connect to the AIS daemon, retrying while its listen backlog is full.

    Raises:
        ClusterError: As raised by `connect_stream`.
    """
    endpoint = ais_endpoint(directory)
    return retry(lambda: Connection(connect_stream(endpoint)), is_try_again, deadline)
