"""The implementation of `unisono.client`."""

from __future__ import annotations

import os
from collections.abc import Sequence
from copy import copy
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

from unisono._base.errors import UsageError
from unisono.replicated._client.lock_client import LockClient
from unisono.replicated._client.object_api import ObjectApi
from unisono.replicated._client.remote.default_address import default_members
from unisono.replicated._client.remote.dial import Credentials, Dial, Dialer
from unisono.replicated._client.remote.session import RemoteSession

if TYPE_CHECKING:
    from unisono.replicated._client.session import Session
    from unisono.replicated._state.replicated_object import Replicated

TIMEOUT_SECONDS: Final = 15.0
CREDENTIALS_VARIABLE: Final = "UNISONO_CREDENTIALS"


def client(
    *members: str,
    credentials: Credentials | None = None,
    namespace: str | None = None,
    member_uid: int | None = None,
    timeout: float = TIMEOUT_SECONDS,
) -> Client:
    """Create a client that uses a cluster's objects and locks through one of its members.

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
    if not members:
        members, owner = default_members()
        member_uid = owner if member_uid is None else member_uid
    dial = Dialer(credentials or os.environ.get(CREDENTIALS_VARIABLE) or None, member_uid)
    for address in members:
        dial.check(address)
    return Client([*dict.fromkeys(members)], dial, timeout, namespace)


class Client(ObjectApi):
    """A non-voting user of a cluster's objects and locks, created by `client`.

    Open it with `async with`. A client keeps a copy of each object that it has open, so reads are
    local, as they are on a member. If its member fails or loses the majority, the client moves to
    another one. Commands wait in the meantime, and each takes effect exactly once.

    This class is not thread-safe. Use it only from the event loop that opened it.

    Example:
        >>> async with node.serve("unix:shop.sock"), unisono.client("unix:shop.sock") as client:
        ...     visits = await client.replicated("visits", replicated.Counter)
        ...     await visits.add()
        1
    """

    __slots__ = ("_addresses", "_dial", "_namespace", "_running", "_timeout")

    def __init__(
        self, addresses: Sequence[str], dial: Dial, timeout: float, namespace: str | None = None
    ) -> None:
        super().__init__()
        self._namespace = namespace
        self._addresses = addresses
        self._dial = dial
        self._timeout = timeout
        self._running: tuple[RemoteSession, LockClient] | None = None

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self.close()

    async def open(self) -> None:
        """Connect to a member, which need not have a majority yet.

        Raises:
            ConnectionLost: If no member answers within the client's timeout.
            ClusterError: With code ACCESS, SECURITY or VERSION, if authentication fails.
            ConfigError: If the credentials cannot be read, or the namespace is another one.
            UsageError: If the client is already open.
        """
        if self._running is not None:
            raise UsageError("the client is already open")
        session = RemoteSession(self._addresses, self._dial, self._namespace)
        self._running = session, LockClient(session, self._failure_detection_seconds)
        try:
            await session.start(self._timeout)
        except BaseException:
            self._running = None
            raise

    async def close(self) -> None:
        """Release all locks, close all objects and disconnect. This is idempotent."""
        if self._running is None:
            return
        session, locks = self._running
        try:
            await locks.close()  # holders may need objects while they clean up
            await self._close_each_object()
        finally:
            self._running = None
            await session.close()

    @property
    def is_synced(self) -> bool:
        """Whether the client is connected to a member that can commit commands."""
        return self._running is not None and self._running[0].is_synced

    def _duplicate(self) -> Self:
        """Return a client with the same settings that is not open."""
        twin = copy(self)
        ObjectApi.__init__(twin)
        twin._running = None
        return twin

    @property
    def _open(self) -> tuple[RemoteSession, LockClient]:
        if self._running is None:
            raise UsageError("the client is not open: use `async with` or call open() first")
        return self._running

    async def _shared_session(self) -> Session:
        return self._open[0]

    async def _mergeable_session(
        self, name: bytes, cls: type[Replicated], *, verify_replay: bool
    ) -> Session:
        raise UsageError(
            "writes='always' needs a replica in this process: use connect() or embedded()"
        )

    async def _lock_client(self) -> LockClient:
        return self._open[1]

    async def _failure_detection_seconds(self) -> float:
        return self._open[0].status.failure_detection_seconds
