"""The sockets on which a member accepts clients. The simulator substitutes its own `listener`."""

from __future__ import annotations

import asyncio
import os
import resource
import socket
import ssl
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, closing
from contextvars import ContextVar
from pathlib import Path
from typing import Any, Final, TypeAlias

from unisono._base.errors import ConfigError, UsageError
from unisono._linux.acceptor import Acceptor
from unisono._linux.credentials import peer_credentials, peer_groups
from unisono._linux.listen_socket import Listener, ListenError
from unisono._os import forks
from unisono._os.watched_socket import Socket, WatchedSocket
from unisono.replicated._client.remote.addresses import TcpAddress, parse_address
from unisono.replicated._client.remote.tls import check_context
from unisono.replicated._log.driver import LOG
from unisono.replicated._server.gateway import access, limits
from unisono.replicated._server.gateway.handshakes import Handshakes
from unisono.replicated._server.gateway.server import Gateway
from unisono.replicated._server.serve_options import ServeOptions

Listen: TypeAlias = Callable[[Gateway, ServeOptions], AbstractAsyncContextManager[None]]
listener: Final[ContextVar[Listen | None]] = ContextVar("unisono_listener", default=None)


def listen(gateway: Gateway, options: ServeOptions) -> AbstractAsyncContextManager[None]:
    """Pass new clients to `gateway` for the duration of a block."""
    if not [*map(parse_address, options.addresses)]:
        raise UsageError("no address given: pass unix:PATH or HOST:PORT")
    return (listener.get() or _listen)(gateway, options)


@asynccontextmanager
async def _listen(gateway: Gateway, options: ServeOptions) -> AsyncGenerator[None, None]:
    # Clients must leave enough descriptors for the ring, the store and the application.
    descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    gateway.connections_max = min(limits.CONNECTIONS_MAX, descriptors * 5 // 8)
    handshakes_max = min(limits.HANDSHAKES_MAX, descriptors // 8)
    targets = {address: parse_address(address) for address in options.addresses}
    async with AsyncExitStack() as stack:
        await _listen_locally(gateway, options, targets, stack)
        if remote := [each for each in targets.values() if isinstance(each, TcpAddress)]:
            door = _TlsDoor(gateway)
            context = await stack.enter_async_context(door.open(options))
            handshakes = Handshakes(context, door.admit, gateway.counters, handshakes_max)
            stack.callback(handshakes.close)
            for target in remote:
                for stream in await _bind_tcp(target, stack):
                    stack.enter_context(closing(_Accepting(stream, handshakes.accept)))
        yield


async def _listen_locally(
    gateway: Gateway,
    options: ServeOptions,
    targets: Mapping[str, str | TcpAddress],
    stack: AsyncExitStack,
) -> None:
    door = await asyncio.to_thread(_UnixDoor, gateway, options)
    paths = {address: each for address, each in targets.items() if isinstance(each, str)}
    for number, (address, path) in enumerate(paths.items()):
        try:
            bound = await asyncio.to_thread(Listener, address, mode=door.mode)
        except ListenError as error:
            raise ConfigError(f"cannot listen on {error}") from error
        stack.enter_context(closing(_Accepting(bound.socket, door.admit, bound.close)))
        if not number and gateway.member.data_dir is None:  # no client has been accepted yet
            stack.enter_context(gateway.member.expiry.record_horizon(Path(f"{path}.leases")))


class _Accepting:
    """A listening socket. A forked child closes its copy, which would strand new clients."""

    def __init__(
        self,
        stream: socket.socket,
        on_accept: Callable[[socket.socket, Any], None],
        release: Callable[[], None] = lambda: None,
    ) -> None:
        self._stream, self._release = stream, release
        stream.listen(socket.SOMAXCONN)
        self._acceptor = Acceptor(stream, on_accept)
        self._acceptor.start()
        forks.watch(self)

    def close(self) -> None:
        if self._stream.fileno() >= 0:
            self._acceptor.stop()
            self._release()

    def disown(self) -> None:
        self._stream.close()


async def _bind_tcp(target: TcpAddress, stack: AsyncExitStack) -> list[socket.socket]:
    streams = []
    try:
        found = await asyncio.get_running_loop().getaddrinfo(*target, type=socket.SOCK_STREAM)
        for family, address in dict.fromkeys((each[0], each[-1]) for each in found):
            streams.append(stack.enter_context(socket.create_server(address, family=family)))
            streams[-1].setblocking(False)
    except (OSError, UnicodeError) as error:
        raise ConfigError(f"cannot listen on {target.host} port {target.port}: {error}") from error
    return streams


class _UnixDoor:
    """Admits local processes by the credentials that the kernel reports."""

    def __init__(self, gateway: Gateway, options: ServeOptions) -> None:
        self._gateway = gateway
        users = access.resolve_users(options.users)
        self._groups = access.resolve_groups(options.groups)
        self._users = users | {0, os.geteuid()}
        self.mode = 0o666 if users or self._groups else 0o600

    def admit(self, stream: socket.socket, _address: object) -> None:
        peer, watched = peer_credentials(stream), WatchedSocket(stream)
        if peer.uid in self._users or self._groups & {peer.gid, *peer_groups(stream)}:
            self._gateway.accept(watched, f"uid {peer.uid}", peer.pid)
        else:
            self._gateway.reject(watched, f"user {peer.uid} may not use this member")


class _TlsDoor:
    """Admits the holders of certificates whose names have not been revoked."""

    def __init__(self, gateway: Gateway) -> None:
        self._gateway = gateway
        self._revoked: frozenset[str] = frozenset()

    @asynccontextmanager
    async def open(self, options: ServeOptions) -> AsyncGenerator[ssl.SSLContext, None]:
        """Yield the TLS context, and follow the list of revoked names."""
        context = await asyncio.to_thread(_create_context, options)
        file = options.revoked_file or (
            options.key_file and access.revoked_path(Path(options.key_file))
        )
        if not file:
            yield context
            return
        path = Path(await asyncio.to_thread(os.path.abspath, file))
        self._revoked = await asyncio.to_thread(access.read_revoked, path)
        task = asyncio.create_task(self._follow(path))
        try:
            yield context
        finally:
            task.cancel()
            await asyncio.wait([task])

    def admit(self, stream: Socket, name: str, expiry_ns: int) -> None:
        if name in self._revoked:
            self._gateway.reject(stream, _explain_revocation(name))
        else:
            self._gateway.accept(stream, f"certificate {name}", expiry_ns=expiry_ns)

    async def _follow(self, path: Path) -> None:
        problem = ""
        while True:
            await asyncio.sleep(limits.REVOCATION_POLL_SECONDS)
            try:
                revoked = await asyncio.to_thread(access.read_revoked, path)
            except (ConfigError, RuntimeError) as error:  # RuntimeError: no thread can start
                if problem != (problem := str(error)):
                    LOG.warning("Keeping the previous list of revoked clients: %s", error)
                continue
            for name in revoked - self._revoked:
                self._gateway.expel(f"certificate {name}", _explain_revocation(name))
            self._revoked, problem = revoked, ""


def _explain_revocation(name: str) -> str:
    return f"the credentials of {name!r} have been revoked"


def _create_context(options: ServeOptions) -> ssl.SSLContext:
    if options.tls is not None:
        check_context(options.tls)
        return options.tls
    if options.key_file is not None:
        return access.create_member_context(access.read_cluster_key(Path(options.key_file)))
    if options.key is not None:
        return access.create_member_context(options.key)
    raise UsageError("serving clients over TCP requires a key: pass `key_file` or `tls`")
