"""The sockets on which a member accepts clients, and the authentication of those clients."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import ExitStack, asynccontextmanager
from functools import partial

from unisono._base.errors import ConfigError, CsError, UsageError
from unisono._client.aio.watched_socket import WatchedSocket
from unisono._client.gateway.server import Gateway
from unisono._client.remote.dial import check_address
from unisono._linux.acceptor import Acceptor
from unisono._linux.credentials import peer_credentials
from unisono._linux.listen_socket import Listener, ListenError
from unisono.replicated._aio.member import Member


@asynccontextmanager
async def serve(
    get_member: Callable[[], Awaitable[Member]], addresses: Sequence[str]
) -> AsyncGenerator[Gateway, None]:
    """Accept clients on `addresses` for the duration of the block."""
    for address in addresses:
        check_address(address)
    member = await get_member()
    seconds = await member.failure_detection_seconds()
    if isinstance(previous := member.catalog.feed, Gateway):
        if not previous.is_internal:
            raise UsageError("this node already serves clients: pass all addresses in one call")
        previous.close()
    with ExitStack() as stack:
        gateway = Gateway(member, seconds)
        stack.callback(gateway.close)
        for address in addresses:
            try:
                listener = await asyncio.to_thread(Listener, address)
            except ListenError as error:
                raise ConfigError(f"cannot listen on {error}") from error
            stack.callback(listener.close)
            listener.socket.listen(socket.SOMAXCONN)
            acceptor = Acceptor(listener.socket, partial(_accept_local, gateway))
            stack.callback(acceptor.stop)
            acceptor.start()
        yield gateway


def _accept_local(gateway: Gateway, stream: socket.socket, _address: object) -> None:
    peer = peer_credentials(stream)
    connection = gateway.accept(WatchedSocket(stream), peer.pid)
    if peer.uid not in {0, os.geteuid()}:
        gateway.counters["rejected_clients"] += 1
        connection.refuse(CsError.ACCESS, f"user {peer.uid} may not use this member")
