"""The accept loop shared by all servers.

A listening socket stays readable while `accept` fails for lack of file descriptors or memory, so an
event loop that kept watching it would spin. The acceptor backs off instead, and new connections
wait in the kernel's backlog in the meantime.

The acceptor also restores a Unix socket whose file has gone, since no client could reach it.
"""

import asyncio
import concurrent.futures.thread  # noqa: F401  # asyncio would import it on the running loop
import errno
import logging
import os
import socket
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any, Final

from unisono._os.exhaustion import EXHAUSTED
from unisono._os.linux.endpoint import peer_credentials
from unisono._os.linux.listen_socket import PathSocket
from unisono._os.peer_guard import PeerGuard

BATCH_MAX: Final = 16
"""Default number of connections accepted per event-loop iteration."""
BACKOFF_SECONDS: Final = 0.5
"""Time to wait before accepting again after `accept` has failed."""
_CONNECTION_ERRNOS: Final = frozenset({
    errno.ECONNABORTED, errno.ECONNRESET, errno.EHOSTDOWN, errno.EHOSTUNREACH, errno.ENETDOWN,
    errno.ENETUNREACH, errno.ENOPROTOOPT, errno.EPROTO, getattr(errno, "ENONET", errno.ENETDOWN),
})  # fmt: skip
"""Errors that affect only the connection being accepted; see accept(2)."""
PATH_CHECK_SECONDS: Final = 1.0

on_socket_lost: Final[ContextVar[Callable[[str, bool], None]]] = ContextVar(
    "unisono_on_socket_lost",
    default=lambda text, _is_restored: logging.getLogger("unisono").warning("%s", text),
)
"""Receives a message about a socket whose file has gone, and whether the socket is restored."""


def name_peer(stream: socket.socket, address: Any) -> object:
    """Return what a log line calls the peer of a new connection."""
    if isinstance(address, tuple):
        return address[0]
    return peer_credentials(stream) if hasattr(socket, "SO_PEERCRED") else "a local process"


class Acceptor:
    """An accept loop on a non-blocking listening socket.

    The caller owns the socket and must call `stop` before closing it.

    Args:
        listener: The listening socket.
        on_accept: Called with each new non-blocking socket and its peer address. The callback takes
            ownership of the socket, unless it raises an exception.
        batch_max: Maximum number of connections to accept per event-loop iteration.
        on_backoff: Called with the error, typically EMFILE, whenever the acceptor backs off.
        loop: The event loop to use. Defaults to the running loop.
        watches_path: Whether to restore the file of a `PathSocket` until the socket is closed.
    """

    __slots__ = (
        "_backoff_timer", "_batch_max", "_is_reading", "_listener", "_loop", "_on_accept",
        "_on_backoff", "_remaining",
    )  # fmt: skip

    def __init__(
        self,
        listener: socket.socket,
        on_accept: Callable[[socket.socket, Any], None],
        *,
        batch_max: int = BATCH_MAX,
        on_backoff: Callable[[OSError], None] | None = None,
        loop: asyncio.AbstractEventLoop | None = None,
        watches_path: bool = True,
    ) -> None:
        self._listener = listener
        self._on_accept = on_accept
        self._batch_max = batch_max
        self._on_backoff = on_backoff
        self._loop = loop or asyncio.get_running_loop()
        self._is_reading = False
        self._remaining: int | None = None
        self._backoff_timer: asyncio.TimerHandle | None = None
        if watches_path and isinstance(listener, PathSocket) and listener.path:
            _PathWatch(listener, self.adopt, self._loop).schedule()

    def adopt(self, new: socket.socket) -> None:
        """Make the listening socket a duplicate of `new`."""
        if self._is_reading:
            self._loop.remove_reader(self._listener)
        os.dup2(new.fileno(), self._listener.fileno(), inheritable=False)
        if self._is_reading:
            self._loop.add_reader(self._listener, self._on_readable)

    def start(self, limit: int | None = None) -> None:
        """Start or resume accepting connections.

        Args:
            limit: Number of connections after which to stop until the next call. None means no
                limit.
        """
        assert limit is None or limit > 0
        self._cancel_backoff()
        self._remaining = limit
        if not self._is_reading:
            self._loop.add_reader(self._listener, self._on_readable)
            self._is_reading = True

    def stop(self) -> None:
        """Stop accepting connections. This is idempotent and may be called from a callback."""
        self._cancel_backoff()
        if self._is_reading:
            self._is_reading = False
            self._loop.remove_reader(self._listener)

    def _on_readable(self) -> None:
        for _ in range(self._batch_max):
            if not self._is_reading:
                return
            try:
                stream, address = self._listener.accept()
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno not in _CONNECTION_ERRNOS:
                    self._back_off(error)
                return
            stream.setblocking(False)
            if self._remaining is not None:
                self._remaining -= 1
                if not self._remaining:
                    self.stop()
            with PeerGuard(name_peer(stream, address), stream.close):
                self._on_accept(stream, address)

    def _back_off(self, error: OSError) -> None:
        self.stop()
        self._backoff_timer = self._loop.call_later(BACKOFF_SECONDS, self.start, self._remaining)
        if self._on_backoff is not None:
            self._on_backoff(error)

    def _cancel_backoff(self) -> None:
        if self._backoff_timer is not None:
            self._backoff_timer.cancel()
            self._backoff_timer = None


class _PathWatch:
    def __init__(
        self,
        listener: PathSocket,
        adopt: Callable[[socket.socket], None],
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self._listener = listener
        self._adopt = adopt
        self._loop = loop
        self._problem = ""
        self._task: asyncio.Task[None] | None = None

    def schedule(self, *, was_lost: bool = False) -> None:
        tick = round(self._loop.time() / PATH_CHECK_SECONDS) + 1  # all sockets share one wake-up
        self._loop.call_at(tick * PATH_CHECK_SECONDS, self._check, was_lost)

    def _check(self, was_lost: bool) -> None:
        if self._listener.fileno() < 0:
            return
        try:
            result = self._loop.run_in_executor(None, self._listener.is_lost)
        except RuntimeError:  # no thread can start at the moment
            self.schedule()
        else:
            result.add_done_callback(partial(self._on_checked, was_lost))

    def _on_checked(self, was_lost: bool, result: asyncio.Future[bool]) -> None:
        is_lost = not result.cancelled() and result.result() and self._listener.fileno() >= 0
        if is_lost and was_lost:  # a recursive removal has had time to finish
            self._task = self._loop.create_task(self._restore())
        else:
            self.schedule(was_lost=is_lost)

    async def _restore(self) -> None:
        report, subject = on_socket_lost.get(), f"The socket {self._listener.path}"
        try:
            await self._listener.restore(self._adopt)
        except RuntimeError:  # no thread can start at the moment
            pass
        except OSError as error:
            problem = f"{subject} has gone and cannot be restored: {error.strerror}"
            if error.errno not in {*EXHAUSTED, errno.EBADF} and problem != self._problem:
                self._problem = problem
                report(problem, False)
        else:
            self._problem = ""
            report(f"{subject} had gone, and is restored", True)
        self.schedule()
