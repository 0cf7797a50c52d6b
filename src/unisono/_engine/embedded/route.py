"""A member of the store in this process, together with an ordinary client of it."""

from __future__ import annotations

import socket
from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from unisono._base.errors import (
    ClusterError,
    ConnectionLost,
    CsError,
    PermissionDenied,
    StorageError,
    UsageError,
)
from unisono._client.aio.node import Node
from unisono._client.aio.route import Route
from unisono._client.destination import Destination
from unisono._engine.embedded.node import EmbeddedNode
from unisono._engine.embedded.preload import (
    GATEWAY_MODULES,
    MEMBER_MODULES,
    METRICS_MODULES,
    RING_MODULES,
    preload,
)
from unisono._os import forks
from unisono._os.watched_socket import Socket, WatchedSocket
from unisono.replicated._client.member_options import MemberOptions
from unisono.replicated._server.serve_options import ServeOptions

if TYPE_CHECKING:
    from unisono.replicated._client.remote.dial import Dial
    from unisono.replicated._log.interfaces import MemberHost
    from unisono.replicated._server.gateway.server import Gateway
    from unisono.replicated._server.keyring import Keyring
    from unisono.replicated._server.member import Member

NO_DATA_DIR: Final = (
    "objects and locks need `data_dir`: pass embedded() a directory in which to store them"
)


class StoreSpec(NamedTuple):
    """The arguments of `embedded` that concern the store rather than the ring."""

    options: MemberOptions
    serve: ServeOptions
    """The addresses to serve from the start."""
    keyring: Keyring


class EmbeddedRoute(Route):
    """Runs the member while it is open."""

    node: Node

    def __init__(self, destination: Destination, node: Node, spec: StoreSpec) -> None:
        super().__init__(destination, node)
        self._spec = spec
        self._stack = AsyncExitStack()
        self._process = forks.current()
        self._gateway: Gateway
        self._is_serving = False

    async def _connect(self) -> None:
        """Start the member. Its client connects at the first call."""
        spec, node = self._spec, self.node
        await preload(*RING_MODULES, *(MEMBER_MODULES if spec.options.data_dir else ()))
        self._process = forks.current()
        self.session.bind()  # even if the first call comes from another thread
        await self._stack.enter_async_context(node)
        if spec.options.data_dir is None:
            return
        member = await self._start_member(spec.options.data_dir)
        self._stack.push_async_callback(member.close)
        self._gateway = self._stack.enter_context(closing(await self._create_gateway(member)))
        if spec.serve.addresses:
            await self._stack.enter_async_context(self._serve(member, spec.serve))
        self.member = member

    async def _start_member(self, data_dir: Path) -> Member:
        from unisono.replicated._server.member import Member

        _, namespace, voters = self._spec.options
        size = voters or await self.node._count_nodes()
        member = Member(await self._create_host(), data_dir, namespace)
        member.keyring = self._spec.keyring
        try:
            await member.start(size)
        except ClusterError as error:
            if error.code is not CsError.EXIST:
                raise
            raise UsageError(
                f"this process already runs a member of the namespace {namespace!r} on this "
                "daemon: share that connection, or let it serve a socket for connect()"
            ) from error
        return member

    async def _create_host(self) -> MemberHost:
        """Seal the log on a daemon's ring, which other users can join, if there is a key."""
        keyring = self._spec.keyring
        if isinstance(self.node, EmbeddedNode) or not keyring.source:
            return self.node
        from unisono._engine.embedded.sealed import SealedHost

        if self.node.protocol != "qb":  # fingerprints should match the daemon's
            keyring.cluster = (await self.node.status()).get("daemon", {}).get("cluster_name") or ""
        await self._stack.enter_async_context(keyring.follow_source())
        return SealedHost(self.node, keyring)

    async def _disconnect(self) -> None:
        self.member = None
        if not self._process.is_ancestor():  # after a fork, the member belongs to the parent
            await self._stack.pop_all().aclose()

    @property
    def _running(self) -> Member:
        if self._spec.options.data_dir is None:
            raise UsageError(NO_DATA_DIR)
        if self.member is None:
            raise UsageError(self.destination.explain_missing_member())
        if self._process.is_ancestor():
            raise UsageError("the member belongs to the parent process: use connect() after fork()")
        return self.member

    async def _create_gateway(self, member: Member) -> Gateway:
        from unisono.replicated._server.gateway.server import Gateway

        seconds = await self.node._failure_detection_seconds()
        return Gateway(member, await self.node._cluster_name(), seconds)

    def _check_member(self) -> None:
        """Raise the error that has stopped the member, since its client has no other to turn to."""
        session = self._running.session
        error = session.error
        if isinstance(error, ClusterError) and error.code is CsError.ACCESS:
            raise PermissionDenied(str(error)) from error
        if isinstance(error, StorageError):
            raise StorageError(str(error)) from error
        if error is not None or session.has_ended:
            raise ConnectionLost(f"it has stopped: {error or 'its ring is closed'}") from error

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

    async def call_member(self, work: Callable[[Member], Any]) -> Any:
        """Await `work` with the member."""
        return await work(self._running)

    @asynccontextmanager
    async def serve(self, options: ServeOptions) -> AsyncGenerator[Gateway, None]:
        """Accept other clients during a block, and finish their requests at its end."""
        async with self._serve(self._running, options) as gateway:
            yield gateway

    @asynccontextmanager
    async def _serve(self, member: Member, options: ServeOptions) -> AsyncGenerator[Gateway, None]:
        await preload(*GATEWAY_MODULES)
        from unisono.replicated._server.gateway.listeners import listen

        if self._is_serving:
            raise UsageError("this member already serves clients: pass all addresses in one call")
        self._is_serving = True
        try:
            async with AsyncExitStack() as stack:
                gateway = stack.enter_context(closing(await self._create_gateway(member)))
                member.count_clients = gateway.count_clients
                member.list_clients = gateway.list_clients
                await stack.enter_async_context(listen(gateway, options))
                stack.push_async_callback(gateway.drain)
                yield gateway
        finally:
            self._is_serving, member.count_clients, member.list_clients = False, dict, list
