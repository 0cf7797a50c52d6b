"""The blocking connection to the AIS daemon.

One of the waiting threads reads the socket, and the others wait on a condition variable. The core
is only modified while that lock is held, and the socket is closed once no thread polls it. While
locks are in use, a background thread renews their lease.

`unisono.ais.client.aio.backend` provides the same names for asyncio.
"""

from __future__ import annotations

import os
import select
import socket
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final, TypeVar

from unisono._base.errors import ClusterError, ClusterTimeout, CsError
from unisono._os import forks
from unisono._os.lease_host import lease_host
from unisono.ais.client.core import Core
from unisono.ais.limits import AIS_REQUEST_WINDOW
from unisono.ais.paths import ais_endpoint
from unisono.engine.client.discovery import connect_stream
from unisono.engine.client.sync.clock import now
from unisono.engine.client.sync.driver import SocketDriver
from unisono.engine.client.sync.retry import is_try_again, retry

__all__ = ["Connection", "Mutex", "current_owner", "now", "open_connection"]

Mutex = threading.Lock
current_owner = threading.current_thread
POLL_SECONDS_MAX: Final = 1e6
"""An upper bound that keeps the timeout of poll(2) within a C int of milliseconds."""
_T = TypeVar("_T")


class Connection(SocketDriver[Core]):
    """A thread-safe blocking connection to the AIS daemon."""

    def __init__(self, stream: socket.socket) -> None:
        super().__init__(stream, Core(lease_host.get().clock))
        self.request_slots = threading.Semaphore(AIS_REQUEST_WINDOW)
        """Limits concurrent short requests to the number that the daemon accepts."""
        self._condition = threading.Condition()
        self._has_reader = False
        self._pollers = 0
        self._waker = os.fdopen(os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC), "r+b", 0)
        """An eventfd that interrupts the reading thread's poll."""
        self._is_woken = False
        self.on_background_work: Callable[[], None] = lambda: None
        """Called, without the lock, when the background thread may have changed the core."""
        self._has_renewer = False
        self._ended = threading.Event()
        forks.watch(self)

    def disown(self) -> None:
        """Release the descriptors in a forked child, in which no thread can own the old lock."""
        self.request_slots = threading.Semaphore(AIS_REQUEST_WINDOW)
        self._condition = threading.Condition()
        self._ended = threading.Event()
        self.core.disown()
        self._stream.close()
        self._waker.close()

    def run_locked(self, operation: Callable[[], _T]) -> _T:
        """Call `operation` with exclusive access to the core, then send without blocking."""
        forks.check()
        with self._condition:
            result = operation()
            if not self._has_renewer and self.core.keeper.due < inf and self.core.lost is None:
                self._start_renewer()
            self._send()
            return result

    def flush(self, deadline: float | None = None) -> None:
        """Wait until all output has been sent, or raise `ClusterTimeout`."""
        with self._condition:
            while self.core.unsent_bytes:
                self._wait(deadline, select.POLLOUT)
                self._send()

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
        with self._condition:
            while self.core.version == seen and self.core.lost is None:
                if not self._has_reader:
                    self._wait(deadline)
                elif not self._condition.wait(_remaining(deadline)) and _remaining(deadline) == 0:
                    raise ClusterTimeout

    def wake(self) -> None:
        """Wake all waiting threads because of a local event."""
        with self._condition:
            if self.core.lost is None:
                self.core.version += 1
                self._is_woken = True
                self._waker.write((1).to_bytes(8, sys.byteorder))
                self._condition.notify_all()

    def fileno(self) -> int:
        """Return the socket's file descriptor, for applications with their own poll loop."""
        return self._stream.fileno()

    def read_now(self) -> None:
        """Process any data that has arrived, without blocking."""
        with self._condition:
            if not self._has_reader and self.core.lost is None:
                self._read()
                self._send()
                self._condition.notify_all()

    def close(self) -> None:
        """Close the connection. The daemon then releases the session's handles and locks."""
        with self._condition:
            self.core.close()
            self._end("closed")

    def _start_renewer(self) -> None:
        try:
            threading.Thread(target=self._keep_lease, name="unisono-ais-lease", daemon=True).start()
            self._has_renewer = True
        except RuntimeError as error:
            text = f"cannot start the thread that renews the lease of locks: {error}"
            self.core.fail(ClusterError(CsError.NO_RESOURCES, text))

    def _keep_lease(self) -> None:
        """Wait on the socket only for renewals, so that requests are not slowed by a hand-over."""
        core, keeper = self.core, self.core.keeper
        is_needed = True
        while is_needed:
            with self._condition:
                self.read_now()
                seen = core.version
                self.run_locked(core.tick)
                if core.version != seen:
                    self.wake()
                seen, seconds = core.version, max(keeper.due - keeper.now(), 0.0)
                is_needed = self._has_renewer = core.lost is None and seconds < inf
                is_owed = keeper.is_owed
            self.on_background_work()
            if is_needed and is_owed:
                with suppress(ClusterTimeout):
                    self.wait_for_change(seen, now() + seconds)
            elif is_needed:
                self._ended.wait(seconds)

    def _wait(self, deadline: float | None, events: int = 0) -> None:
        """Wait for `events` with the lock released, and read unless another thread does."""
        is_reader = not self._has_reader
        is_readable = (is_reader and self.core.has_frames) or self._poll_unlocked(deadline, events)
        if is_reader and self.core.lost is None:
            if self._is_woken:
                self._waker.read(8)
                self._is_woken = False
            if is_readable:
                self._read()
                self._send()
        if not is_readable and self.core.lost is None and _remaining(deadline) == 0:
            raise ClusterTimeout

    def _poll_unlocked(self, deadline: float | None, events: int) -> bool:
        is_reader, seconds = not self._has_reader, _remaining(deadline)
        self._has_reader = True
        self._pollers += 1
        self._condition.release()
        try:
            if is_reader:
                return self._poll(events | select.POLLIN, seconds, self._waker.fileno())
            return self._poll(events, seconds)
        finally:
            self._condition.acquire()
            self._pollers -= 1
            if is_reader:
                self._has_reader = False
                self._condition.notify_all()  # another thread may become the reader
            self._close_if_unused()

    def _read(self) -> None:
        try:
            self._receive()
        except OSError as error:
            self._end(str(error))
        self.core.completed.clear()  # each waiting thread checks for its own response

    def _send(self) -> None:
        try:
            self._write()
        except OSError as error:
            # The daemon may have sent a GOODBYE frame that explains why it disconnected.
            while self.core.lost is None and (self.core.has_frames or self._poll(select.POLLIN, 0)):
                self._read()
            self._end(str(error))
        if self.core.lost is not None:
            self._end("closed")

    def _end(self, reason: str) -> None:
        self.core.on_disconnect(reason)
        self._ended.set()
        self._hang_up()
        self._close_if_unused()
        self._condition.notify_all()

    def _close_if_unused(self) -> None:
        if self.core.lost is not None and not self._pollers:
            self._stream.close()
            self._waker.close()


def _remaining(deadline: float | None) -> float | None:
    return None if deadline is None else min(max(0.0, deadline - now()), POLL_SECONDS_MAX)


def open_connection(directory: Path | None, deadline: float) -> Connection:
    """Connect to the AIS daemon, retrying while its listen backlog is full.

    Raises:
        ClusterError: As raised by `connect_stream`.
    """
    endpoint = ais_endpoint(directory)
    return retry(lambda: Connection(connect_stream(endpoint)), is_try_again, deadline)
