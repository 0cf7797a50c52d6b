"""The implementation of `unisono.blocking.client`."""

from __future__ import annotations

import asyncio
import os
from contextlib import suppress
from types import TracebackType
from typing import Final, Self
from weakref import WeakSet

from unisono._base.errors import ConnectionLost, UsageError
from unisono._client.sync import locks, objects  # noqa: F401  # not lazily, during a fork
from unisono._client.sync.loop_thread import LoopThread
from unisono._client.sync.object_api import ObjectApi
from unisono._os import native  # not lazily, during a fork
from unisono.replicated._client.remote import client as aio
from unisono.replicated._client.remote.dial import Credentials


def client(
    *members: str,
    credentials: Credentials | None = None,
    namespace: str | None = None,
    member_uid: int | None = None,
    timeout: float = aio.TIMEOUT_SECONDS,
) -> Client:
    """Create a blocking client that uses a cluster's objects and locks through one of its members.

    Args:
        *members: The addresses of the members, in order of preference: `"unix:PATH"`, or
            `"HOST:PORT"` for TLS. The default is the list in the environment variable
            `UNISONO_MEMBERS`, or else the socket of the current user's `unisono member`.
        credentials: For TLS, the file from `unisono credentials`, which is read again for each
            connection, or an `ssl.SSLContext` for your own PKI. The default is the file that the
            environment variable `UNISONO_CREDENTIALS` names.
        namespace: The namespace that the members must serve. None accepts that of the first one.
        member_uid: The user that must own a Unix socket. None accepts this user, root, and anyone
            if the socket's directory is not world-writable.
        timeout: How long opening waits for a member to answer, in seconds.

    Returns:
        A client, which connects when it is opened or first used.

    Raises:
        UsageError: If an address is invalid, or needs credentials and there are none.
    """
    return Client(
        aio.client(
            *members,
            credentials=credentials,
            namespace=namespace,
            member_uid=member_uid,
            timeout=timeout,
        )
    )


class _Background:
    """The thread and the session of a client in one process."""

    def __init__(self, inner: aio.Client) -> None:
        self.inner = inner
        self.is_open = False
        self._opening: asyncio.Task[None] | None = None
        self.loop = LoopThread(inner.close)

    async def start_opening(self) -> asyncio.Task[None]:
        """Return the attempt to connect that all threads share, starting one if necessary."""
        if self._opening is None or (self._opening.done() and not self.is_open):
            self._opening = asyncio.create_task(self._open())
            self._opening.add_done_callback(lambda done: done.cancelled() or done.exception())
        return self._opening

    async def open(self) -> None:
        await asyncio.shield(await self.start_opening())

    async def _open(self) -> None:
        await self.inner.open()
        self.is_open = True


class Client(ObjectApi):
    """The blocking version of `unisono.Client`. It is thread-safe, and also works under gevent.

    The client connects on first use, or earlier with `with` or `open`. It says goodbye when the
    interpreter exits, so a client that lives as long as the process need not be closed.

    The client, its objects and its locks keep working in a forked child, which gets its own session
    on first use. The child holds none of the parent's locks or reservations. Iterators, and calls
    that were in progress at the fork, raise `ConnectionLost` in the child.

    Example:
        >>> client = blocking.client("unix:/run/shop/member.sock")
        >>> client.is_synced
        False
    """

    def __init__(self, template: aio.Client) -> None:
        self._template = template
        self._start_lock = native.new_rlock()
        self._background: _Background | None = None
        self._is_closed = False
        self._is_inherited = False
        """Whether a parent process had opened the client, and this one has not."""
        _clients.add(self)

    def __enter__(self) -> Self:
        self.open()
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

    def open(self) -> None:
        """Connect to a member, which need not have a majority yet. This is idempotent.

        Raises:
            ConnectionLost: If no member answers within the client's timeout.
            ClusterError: With code ACCESS, SECURITY or VERSION, if authentication fails.
            ConfigError: If the credentials cannot be read, or the namespace is another one.
        """
        self._is_closed = False
        try:
            self._open_async_node()
        except BaseException:
            self._stop()
            raise

    def close(self) -> None:
        """Release all locks, close all objects and disconnect. This is idempotent."""
        self._is_closed = True
        self._stop()

    def _after_fork(self) -> None:
        self._start_lock = native.new_rlock()
        self._is_inherited |= self._background is not None
        self._background = None

    @property
    def is_synced(self) -> bool:
        """Whether the client is connected to a member that can commit commands."""
        if self._is_inherited and not self._is_closed:  # a health check may be the child's only use
            started = self._start()
            started.loop.run(started.start_opening)
        return (background := self._background) is not None and background.inner.is_synced

    def _open_async_node(self) -> tuple[LoopThread, aio.Client]:
        background = self._background or self._start()
        if not background.is_open:
            background.loop.run(background.open)
        return background.loop, background.inner

    def _start(self) -> _Background:
        with self._start_lock:
            if self._is_closed:
                raise UsageError("the client has been closed: call open() to use it again")
            if self._background is None:
                self._background = _Background(self._template._duplicate())
            self._is_inherited = False
            return self._background

    def _stop(self) -> None:
        with self._start_lock:
            background, self._background = self._background, None
        if background is not None:
            try:
                with suppress(ConnectionLost):
                    background.loop.run(background.inner.close)
            finally:
                background.loop.close()


_clients: Final[WeakSet[Client]] = WeakSet()


def _leave_sessions_to_parent() -> None:
    for each in _clients:
        each._after_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_leave_sessions_to_parent)
