"""The socket in the data directory, on which every member serves its own user and root.

It has a gateway of its own, so that it works whether or not the member serves other clients, and
however many of those there are. `listeners` would make every embedded member load TLS.
"""

import asyncio
import os
import pwd
import socket
import sys
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, closing, suppress
from typing import Final

from unisono._base.errors import UnisonoError
from unisono._base.ids import Credentials, Pid
from unisono._os import forks
from unisono._os.linux.acceptor import Acceptor
from unisono._os.linux.control_server import OWNER
from unisono._os.linux.endpoint import peer_credentials, shorten_path
from unisono._os.linux.listen_socket import UNIX, Listener
from unisono._os.socket_driver import WatchedSocket
from unisono.replication.driver import LOG
from unisono.store.server.clients import Principal
from unisono.store.server.gateway.server import Gateway
from unisono.store.server.member import Member
from unisono.store.wire.addresses import OWNER_SOCKET
from unisono.store.wire.permissions import UNRESTRICTED

CONNECTIONS_MAX: Final = 64
"""A sixteenth of the usual limit on open files, which the other listeners leave unused."""


@asynccontextmanager
async def serve_owner(member: Member) -> AsyncGenerator[None, None]:
    """Serve for the duration of the block. A socket that cannot be created is only logged."""
    with closing(Gateway(member, is_public=False)) as gateway:
        gateway.connections_max = CONNECTIONS_MAX
        try:
            door = await asyncio.to_thread(_Door, gateway)
        except (UnisonoError, OSError) as error:
            LOG.warning("Cannot listen for commands in %s: %s", member.settings.data_dir, error)
            yield
            return
        acceptor, process = Acceptor(door.listener.socket, door.admit), forks.current()
        acceptor.start()
        try:
            yield
        finally:
            if not process.is_ancestor():  # a child has no threads, and must leave the socket
                acceptor.stop()
                try:
                    await asyncio.to_thread(door.listener.close)
                except RuntimeError:  # the interpreter is exiting, and starts no more threads
                    door.listener.close()


class _Door:
    """Only the constructor blocks."""

    def __init__(self, gateway: Gateway) -> None:
        self._gateway, self._names = gateway, {0: "root"}
        with suppress(KeyError):  # the user of a container may have no name
            self._names[os.geteuid()] = pwd.getpwuid(os.geteuid()).pw_name
        with shorten_path(gateway.member.settings.data_dir / OWNER_SOCKET) as path:
            self.listener = Listener(f"{UNIX}{path}", mode=OWNER.mode)
        self.listener.socket.listen(CONNECTIONS_MAX)
        forks.watch(self)

    def admit(self, stream: socket.socket, _address: object) -> None:
        own = Credentials(Pid(0), os.geteuid(), os.getegid())  # as the socket's mode ensures
        peer = peer_credentials(stream) if sys.platform == "linux" else own
        gateway, name = self._gateway, f"unix:{self._names.get(peer.uid, peer.uid)}"
        client = Principal(name, UNRESTRICTED, gateway.host_name, peer.pid, is_owner=True)
        if OWNER.admits(peer):
            gateway.accept(WatchedSocket(stream), client)
        else:
            reason = f"permission denied for user {peer.uid}: run this as the member's user or root"
            gateway.reject(WatchedSocket(stream), client, reason)

    def disown(self) -> None:
        self.listener.socket.close()
