"""Opening an authenticated stream to a member. The simulator substitutes its own `dialer`."""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
import stat
import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from struct import Struct
from typing import Any, Final, TypeAlias

from unisono._base.errors import ClusterError, ConfigError, CsError, UsageError
from unisono._base.ring_interface import Buffer
from unisono._os.watched_socket import Socket, WatchedSocket
from unisono.replicated._client.remote.addresses import TcpAddress, parse_address
from unisono.replicated._client.remote.tls import (
    ACCEPTED,
    TlsStream,
    check_context,
    load_credentials,
)

Credentials: TypeAlias = str | os.PathLike[str] | ssl.SSLContext
Dial: TypeAlias = Callable[[str], Awaitable[Socket]]
"""Connects to an address. Raises OSError, ConfigError, or ClusterError if authentication fails."""

dialer: Final[ContextVar[Dial | None]] = ContextVar("unisono_dialer", default=None)
NEXT_ADDRESS_SECONDS: Final = 1.0
"""How long to wait for one address of a host that has others."""
_UCRED: Final = Struct("=iII")


class PlainStream:
    """A `RawSocket` that does not need `sendmsg`, which some platforms lack."""

    def __init__(self, stream: socket.socket) -> None:
        self._stream = stream
        self.recv_into, self.fileno, self.close = stream.recv_into, stream.fileno, stream.close

    def sendmsg(self, pieces: Sequence[Buffer], _ancillary: object, flags: int, /) -> int:
        """Send as much as possible of the first piece."""
        return self._stream.send(pieces[0], flags)


class Dialer:
    """The `Dial` for real sockets."""

    def __init__(self, credentials: Credentials | None, member_uid: int | None) -> None:
        if isinstance(credentials, ssl.SSLContext):
            check_context(credentials)
        elif credentials is not None:
            credentials = Path(credentials).absolute()
        self._credentials = credentials
        self._member_uid = member_uid
        self._turns: dict[TcpAddress, int] = {}
        """How many addresses of each host have been tried, so that the next attempt moves on."""

    def check(self, address: str) -> None:
        """Raise UsageError if `address` is malformed or cannot be used."""
        if isinstance(parse_address(address), str):
            if not hasattr(socket, "AF_UNIX"):
                raise UsageError(f"cannot use {address}: this platform has no Unix sockets")
        elif self._credentials is None and dialer.get() is None:
            raise UsageError(
                f"connecting to {address} requires credentials: create a file with `unisono "
                "credentials NAME`, and pass it as `credentials`"
            )

    async def __call__(self, address: str) -> Socket:
        """Connect to a member, and authenticate it."""
        if (simulated := dialer.get()) is not None:
            return await simulated(address)
        target = parse_address(address)
        return self._dial_unix(target) if isinstance(target, str) else await self._dial_tcp(target)

    def _dial_unix(self, path: str) -> Socket:
        with ExitStack() as stack:
            stream = stack.enter_context(socket.socket(socket.AF_UNIX))
            stream.setblocking(False)
            try:
                # A Unix socket connects immediately or not at all. asyncio would take the EAGAIN
                # of a full backlog for a connection in progress.
                stream.connect(path)
            except PermissionError as error:
                remedy = "the member has to admit this user, and its directory must be accessible"
                raise ClusterError(CsError.ACCESS, f"permission denied: {remedy}") from error
            self._check_owner(_find_owner(stream, Path(path)), Path(path).parent)
            stack.pop_all()
        return WatchedSocket(PlainStream(stream))

    def _check_owner(self, uid: int, directory: Path) -> None:
        """Refuse a socket that any local user could have put in the member's place."""
        if self._member_uid is not None:
            is_trusted = uid == self._member_uid
        else:
            is_trusted = uid in {0, os.geteuid()} or not directory.stat().st_mode & stat.S_IWOTH
        if not is_trusted:
            remedy = f"pass member_uid={uid} if that is the member's user"
            raise ClusterError(CsError.SECURITY, f"the socket belongs to user {uid}: {remedy}")

    async def _dial_tcp(self, target: TcpAddress) -> Socket:
        context, candidates = await asyncio.to_thread(self._prepare, target)
        stream = await self._connect(target, candidates)
        with ExitStack() as stack:
            stack.enter_context(stream)
            tls = TlsStream(stream, context, target.host)
            watched = WatchedSocket(tls)
            stack.callback(watched.close)
            await _authenticate(tls, watched)
            stack.pop_all()
        return watched

    def _prepare(self, target: TcpAddress) -> tuple[ssl.SSLContext, Sequence[Any]]:
        """Read the credentials and resolve the host, either of which may have changed."""
        context = self._credentials
        assert context is not None
        if not isinstance(context, ssl.SSLContext):
            context = load_credentials(context)
        try:
            return context, sorted(socket.getaddrinfo(*target, type=socket.SOCK_STREAM))
        except UnicodeError as error:
            raise ConfigError(f"invalid host name {target.host!r}") from error

    async def _connect(self, target: TcpAddress, candidates: Sequence[Any]) -> socket.socket:
        for remaining in range(len(candidates), 0, -1):
            turn = self._turns.get(target, 0)
            self._turns[target] = turn + 1
            family, *_, address = candidates[turn % len(candidates)]
            try:
                async with asyncio.timeout(NEXT_ADDRESS_SECONDS if remaining > 1 else None):
                    return await _connect_to(family, address)
            except OSError:
                if remaining == 1:
                    raise
        raise OSError(f"{target.host} has no address")


def _find_owner(stream: socket.socket, path: Path) -> int:
    """Return the user ID of the listening process, or failing that of the socket's file."""
    option = getattr(socket, "SO_PEERCRED", None) if sys.platform == "linux" else None
    if option is None:
        return path.stat().st_uid
    return int(_UCRED.unpack(stream.getsockopt(socket.SOL_SOCKET, option, _UCRED.size))[1])


async def _connect_to(family: int, address: Any) -> socket.socket:
    with ExitStack() as stack:
        stream = stack.enter_context(socket.socket(family))
        stream.setblocking(False)
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await asyncio.get_running_loop().sock_connect(stream, address)
        stack.pop_all()
    return stream


async def _authenticate(tls: TlsStream, watched: Socket) -> None:
    greeting = memoryview(bytearray(len(ACCEPTED)))
    try:
        await _complete(tls, watched, tls.handshake)
        await _complete(tls, watched, partial(tls.recv_into, greeting))
    except ssl.SSLCertVerificationError as error:
        problem = f"cannot verify the member ({error.verify_message})"
        remedy = "the credentials may be those of another cluster"
        raise ClusterError(CsError.SECURITY, f"{problem}: {remedy}") from error
    except ssl.SSLError as error:
        reason = (error.reason or str(error)).lower().replace("_", " ")
        raise ClusterError(CsError.SECURITY, f"the TLS handshake failed: {reason}") from error
    if bytes(greeting) != ACCEPTED:
        raise ConnectionError("the connection was not accepted")


async def _complete(tls: TlsStream, watched: Socket, step: Callable[[], object]) -> None:
    """Repeat `step` until it does not block."""
    ready = asyncio.Event()
    while True:
        try:
            step()
        except BlockingIOError:
            watch = watched.watch_writable if tls.is_write_blocked else watched.watch_readable
        else:
            return
        ready.clear()
        watch(ready.set)
        await ready.wait()
        watch(None)
