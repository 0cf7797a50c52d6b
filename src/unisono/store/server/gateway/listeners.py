"""The sockets on which a member accepts clients. The simulator substitutes its own `listener`."""

from __future__ import annotations

import asyncio
import os
import resource
import socket
import sys
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, closing
from contextvars import ContextVar
from typing import Any, Final, TypeAlias

from unisono._base.control import Credentials
from unisono._base.errors import ConfigError, UsageError
from unisono._base.ids import Pid
from unisono._os import forks
from unisono._os.linux.acceptor import Acceptor
from unisono._os.linux.endpoint import peer_credentials, peer_groups
from unisono._os.linux.listen_socket import Listener, ListenError, PathSocket
from unisono._os.socket_driver import WatchedSocket
from unisono.store.server.clients import Principal, ServeOptions
from unisono.store.server.gateway import access, limits
from unisono.store.server.gateway.handshakes import Handshakes
from unisono.store.server.gateway.local_socket import SocketKeeper, outlast_holders
from unisono.store.server.gateway.server import Gateway
from unisono.store.server.gateway.tls_door import TlsDoor
from unisono.store.wire.addresses import TcpAddress, parse_address
from unisono.store.wire.permissions import Permissions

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
            door = TlsDoor(gateway)
            await door.open(options, stack)
            handshakes = Handshakes(door.choose_context, door.admit, gateway, handshakes_max)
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
    for address in (name for name, each in targets.items() if isinstance(each, str)):
        try:
            bound = await asyncio.to_thread(Listener, address, mode=door.mode)
        except ListenError as error:
            raise ConfigError(f"cannot listen on {error}") from error
        accepting = _Accepting(bound.socket, door.admit, bound.close)
        stack.callback(accepting.close)
        assert isinstance(bound.socket, PathSocket)
        keeper = await asyncio.to_thread(SocketKeeper, gateway, bound.socket)
        stack.callback(keeper.close)
        task = asyncio.create_task(keeper.run(accepting.acceptor.adopt))
        stack.push_async_callback(asyncio.wait, [task])
        stack.callback(task.cancel)
    stack.push_async_callback(outlast_holders, gateway)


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
        self.acceptor = Acceptor(
            stream, on_accept, batch_max=limits.ACCEPTS_PER_TURN_MAX, watches_path=False
        )
        self.acceptor.start()
        forks.watch(self)

    def close(self) -> None:
        if self._stream.fileno() >= 0:
            self.acceptor.stop()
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
    """Admits local processes by the credentials that the kernel reports.

    Without SO_PEERCRED, the socket must be private. Its mode then shows that a client runs as the
    member's user or as root, who have the same permissions.
    """

    def __init__(self, gateway: Gateway, options: ServeOptions) -> None:
        self._gateway = gateway
        self._accounts = access.UnixAccounts(options.users, options.groups)
        self.mode = 0o600 if self._accounts.is_private else 0o666
        # OpenBSD has the option too, but with the group in the place of the user.
        self._knows_peers = sys.platform == "linux" and hasattr(socket, "SO_PEERCRED")
        if not (self._knows_peers or self._accounts.is_private):
            raise ConfigError("admitting other users on a Unix socket needs Linux: use TLS")

    def admit(self, stream: socket.socket, _address: object) -> None:
        if self._knows_peers:
            peer, groups = peer_credentials(stream), peer_groups(stream)
        else:
            peer, groups = Credentials(Pid(0), os.geteuid(), os.getegid()), []
        gateway, watched = self._gateway, WatchedSocket(stream)
        granted = self._accounts.find_permissions(peer.uid, {peer.gid, *groups})
        name = self._accounts.name(peer.uid)
        client = Principal(name, granted or Permissions(), gateway.host_name, peer.pid)
        client = client._replace(is_owner=peer.uid in {0, os.geteuid()})
        if granted is None:
            gateway.reject(watched, client, f"user {peer.uid} may not use this member")
        else:
            gateway.accept(watched, client)
