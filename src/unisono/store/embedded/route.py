"""The route of a client to the `Server` in its own process."""

from __future__ import annotations

import socket
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing
from typing import TYPE_CHECKING, Final, TypeVar

from unisono._base.errors import (
    ClusterError,
    ConnectionLost,
    CsError,
    PermissionDenied,
    StorageError,
    UsageError,
)
from unisono._os import forks
from unisono._os.socket_driver import Socket, WatchedSocket
from unisono.engine.client.aio.node import Node
from unisono.store.client.aio.route import Route
from unisono.store.client.url import Destination
from unisono.store.embedded.preload import METRICS_MODULES, preload
from unisono.store.embedded.server import Server
from unisono.store.server.clients import ServeOptions

if TYPE_CHECKING:
    from unisono.store.client.remote.dial import Dial
    from unisono.store.server.gateway.server import Gateway
    from unisono.store.server.member import Member

T = TypeVar("T")
NO_DATA_DIR: Final = (
    "objects and locks need `data_dir`: pass embedded() a directory in which to store them"
)


class EmbeddedRoute(Route):
    """Runs the server while it is open."""

    node: Node

    def __init__(
        self, destination: Destination, server: Server, addresses: tuple[str, ...]
    ) -> None:
        """Wrap a server that is not running yet. It serves other clients at `addresses`."""
        super().__init__(destination, server.node)
        self._server = server
        server.addresses = addresses
        self._stack = AsyncExitStack()
        self._process = forks.current()
        self._gateway: Gateway

    async def _connect(self) -> None:
        """Start the server. Its client connects at the first call."""
        self._process = forks.current()
        self.session.bind()  # even if the first call comes from another thread
        server = await self._stack.enter_async_context(self._server)
        if server.member is None:
            return
        from unisono.store.server.gateway.server import Gateway

        self._gateway = self._stack.enter_context(closing(Gateway(server.member, is_public=False)))
        if server.addresses:
            await self._stack.enter_async_context(server.serve(ServeOptions(server.addresses)))
        self.member = server.member

    async def _disconnect(self) -> None:
        self.member = None
        if not self._process.is_ancestor():  # after a fork, the server belongs to the parent
            await self._stack.pop_all().aclose()

    @property
    def _running(self) -> Member:
        if self._server.options.data_dir is None:
            raise UsageError(NO_DATA_DIR)
        if self.member is None:
            raise UsageError(self.destination.explain_missing_member())
        if self._process.is_ancestor():
            raise UsageError("the member belongs to the parent process: use connect() after fork()")
        return self.member

    def _check_member(self) -> None:
        """Raise the error that has stopped the member, since its client has no other to turn to."""
        error = self._running.error
        if isinstance(error, ClusterError) and error.code is CsError.ACCESS:
            raise PermissionDenied(str(error)) from error
        if isinstance(error, StorageError):
            raise StorageError(str(error)) from error
        if error is not None:
            raise ConnectionLost(f"it has stopped: {error}") from error

    def _create_dial(self) -> Dial:
        return self._dial

    async def _dial(self, _label: str) -> Socket:
        self._check_member()
        return self._gateway.dial()

    async def accept(self, stream: socket.socket) -> None:
        """Serve a client in another thread through a duplicate of `stream`."""
        self._check_member()
        self._gateway.accept_own(WatchedSocket(stream.dup()))

    async def prepare_metrics(self) -> None:
        """Import the metrics in a thread, because the ring must not wait."""
        await preload(*METRICS_MODULES)

    async def call_member(self, work: Callable[[Member], Awaitable[T]]) -> T:
        """Await `work` with the member."""
        return await work(self._running)

    @asynccontextmanager
    async def serve(self, options: ServeOptions) -> AsyncGenerator[Gateway, None]:
        """Accept other clients during a block, and finish their requests at its end."""
        _ = self._running
        async with self._server.serve(options) as gateway:
            yield gateway
