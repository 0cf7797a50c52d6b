"""Threads under the shared source: whoever waits reads the socket; the others wait for him.

Invariants:  one thread at a time reads; the core changes only while `_turn` is held; the socket is
             closed when nobody polls it.
See:         `unisono.ais._client.aio.backend` has the same names.
"""

from __future__ import annotations

import os
import select
import socket
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from time import monotonic as now
from time import sleep
from typing import Final, TypeVar

from unisono._base.errors import ClusterError, ConnectionLost, CsError
from unisono._client.discovery import connect_ais
from unisono._linux import forks
from unisono.ais._client.core import Core
from unisono.ais._limits import AIS_REQUEST_WINDOW

__all__ = ["Connection", "Turn", "now", "open_connection", "sleep"]

Turn = threading.Lock
READ_BYTES: Final = 1 << 18
POLL_SECONDS_MAX: Final = 1e6
"""poll(2) cannot wait longer."""
_T = TypeVar("_T")


class Connection:
    """A connection to the AIS daemon, for any number of threads."""

    def __init__(self, stream: socket.socket) -> None:
        self.core = Core()
        self.turns = threading.Semaphore(AIS_REQUEST_WINDOW)
        """For requests that are answered soon: the daemon takes only so many."""
        self._stream = stream
        self._turn = threading.Condition()
        self._has_reader = False
        self._pollers = 0
        self._waker = os.fdopen(os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC), "r+b", 0)
        """Ends the waiting of whoever reads."""
        forks.watch(self)

    def disown(self) -> None:
        """This process was forked: threads that had their turn exist in its parent only."""
        self._turn = threading.Condition()
        self.core.fail(ConnectionLost("This process was forked: connect again"), is_over=True)
        self._stream.close()
        self._waker.close()

    def order(self, do: Callable[[], _T]) -> _T:
        """Let the core do something, alone with it, and send what finds space."""
        with self._turn:
            done = do()
            self._send()
            return done

    def flush(self, deadline: float | None = None) -> None:
        """Wait until the daemon has taken all. ClusterError TIMEOUT."""
        with self._turn:
            while self.core.output:
                self._wait(deadline, select.POLLOUT)
                self._send()

    def answer(self, number: int, deadline: float | None) -> None:
        """Until the core has the answer, or the connection is lost. ClusterError TIMEOUT."""
        while True:
            seen = self.core.version
            if self.core.has_answer(number) or self.core.lost is not None:
                return
            self.progress(seen, deadline)

    def progress(self, seen: int, deadline: float | None) -> None:
        """Until the core's version differs from `seen`. ClusterError TIMEOUT."""
        with self._turn:
            while self.core.version == seen and self.core.lost is None:
                if self._has_reader:
                    if not self._turn.wait(_left(deadline)) and _left(deadline) == 0:
                        raise ClusterError(CsError.TIMEOUT)
                else:
                    self._wait(deadline)

    def wake(self) -> None:
        """Whoever waits for progress looks again: there is something that no daemon has sent."""
        with self._turn:
            if self.core.lost is None:
                self.core.version += 1
                self._waker.write((1).to_bytes(8, sys.byteorder))
                self._turn.notify_all()

    def fileno(self) -> int:
        """Of the socket, for programs that poll themselves."""
        return self._stream.fileno()

    def read_now(self) -> None:
        """Take what has come, without waiting."""
        with self._turn:
            if not self._has_reader and self.core.lost is None:
                self._read()
                self._send()
                self._turn.notify_all()

    def close(self) -> None:
        """End the connection, and with it all that the program has through it."""
        with self._turn:
            self.core.fail(ConnectionLost("This connection is closed"), is_over=True)
            self._end()

    def _wait(self, deadline: float | None, events: int = 0) -> None:
        """Until one of `events`, or something was read, unless that is for another thread."""
        left = _left(deadline)
        reads = not self._has_reader
        poll = select.poll()
        poll.register(self._stream, events | (select.POLLIN if reads else 0))
        if reads:
            poll.register(self._waker, select.POLLIN)
        stream, waker = self._stream.fileno(), self._waker.fileno()
        self._has_reader = True
        self._pollers += 1
        self._turn.release()
        try:
            found = dict(poll.poll(None if left is None else left * 1000))
        finally:
            self._turn.acquire()
            self._pollers -= 1
            if reads:
                self._has_reader = False
                self._turn.notify_all()  # somebody else may read now
            self._close_unused()
        if not found and deadline is not None and now() >= deadline:
            raise ClusterError(CsError.TIMEOUT)
        if reads and self.core.lost is None:
            if waker in found:
                self._waker.read(8)
            if found.get(stream, 0) & ~select.POLLOUT:
                self._read()
                self._send()

    def _read(self) -> None:
        try:
            self.core.receive(self._stream.recv(READ_BYTES))
        except BlockingIOError:
            pass
        except OSError:
            self.core.receive(b"")
        self.core.answered.clear()  # all who wait look themselves

    def _send(self) -> None:
        output = self.core.output
        try:
            while output:
                del output[: self._stream.send(output, socket.MSG_NOSIGNAL)]
        except BlockingIOError:
            pass
        except OSError:
            while self.core.lost is None:  # the daemon has gone, and may have said why
                self._read()
        if self.core.lost is not None:
            self._end()

    def _end(self) -> None:
        with suppress(OSError):
            self._stream.shutdown(socket.SHUT_RDWR)  # whoever polls wakes
        self._close_unused()
        self._turn.notify_all()

    def _close_unused(self) -> None:
        if self.core.lost is not None and not self._pollers:
            self._stream.close()
            self._waker.close()


def _left(deadline: float | None) -> float | None:
    return None if deadline is None else min(max(0.0, deadline - now()), POLL_SECONDS_MAX)


def open_connection(directory: Path | None, deadline: float) -> Connection:
    """Connect; waits while the daemon has no time for new programs. Errors of `connect_stream`."""
    while True:
        try:
            return Connection(connect_ais(directory))
        except ClusterError as reason:
            if reason.code is not CsError.TRY_AGAIN or now() > deadline:
                raise
        sleep(0.05)
