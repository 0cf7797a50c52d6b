"""The implementation of `unisono.blocking.client`."""

from __future__ import annotations

from contextlib import suppress
from types import TracebackType
from typing import Self

from unisono._base.errors import ConnectionLost, UsageError
from unisono._client.remote import client as aio
from unisono._client.remote.dial import Credentials
from unisono._client.sync.loop_thread import LoopThread
from unisono._client.sync.object_api import ObjectApi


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
        A client that is not yet open.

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


class Client(ObjectApi):
    """The blocking version of `unisono.Client`. Open it with `with`. It is thread-safe."""

    def __init__(self, inner: aio.Client) -> None:
        self._inner = inner
        self._loop: LoopThread | None = None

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
        """Connect to a member, which need not have a majority yet.

        Raises:
            ConnectionLost: If no member answers within the client's timeout.
            ClusterError: With code ACCESS, SECURITY or VERSION, if authentication fails.
            ConfigError: If the credentials cannot be read, or the namespace is another one.
            UsageError: If the client is already open.
        """
        if self._loop is not None:
            raise UsageError("the client is already open")
        self._loop = LoopThread()
        try:
            self._loop.run(self._inner.open)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Release all locks, close all objects and disconnect. This is idempotent."""
        loop, self._loop = self._loop, None
        if loop is not None:
            try:
                with suppress(ConnectionLost):  # in a forked child there is nothing to close
                    loop.run(self._inner.close)
            finally:
                loop.close()

    @property
    def is_synced(self) -> bool:
        """Whether the client is connected to a member that can commit commands."""
        return self._inner.is_synced

    def _open_async_node(self) -> tuple[LoopThread, aio.Client]:
        if self._loop is None:
            raise UsageError("the client is not open: use `with` or call open() first")
        return self._loop, self._inner
