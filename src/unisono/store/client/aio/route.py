"""What a `Cluster` is connected to."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from typing import TYPE_CHECKING, TypeVar

from unisono._base.errors import ClusterError, ConnectionLost, CsError, UsageError
from unisono.store.client.aio.session import Session
from unisono.store.client.remote.dial import LoopDialer

if TYPE_CHECKING:
    from unisono.engine.client.aio.node import Node
    from unisono.store.client.remote.dial import Dial
    from unisono.store.client.url import Destination
    from unisono.store.server.clients import ServeOptions
    from unisono.store.server.member import Member

T = TypeVar("T")


class Route:
    """A session with the members, and a connection to the ring if there is one."""

    def __init__(self, destination: Destination, node: Node | None = None) -> None:
        self.destination = destination
        self.node = node
        self.member: Member | None = None
        """The member in this process, while there is one."""
        self.session = self._create_session()

    def _create_session(self) -> Session:
        to = self.destination
        return Session(to.addresses, self._create_dial(), **to.session_options)

    def _create_dial(self) -> Dial | LoopDialer:
        to = self.destination
        assert to.url is not None
        dialer = LoopDialer(to.credentials, to.url.member_uid)
        for address in to.addresses:
            dialer.check(address)
        return dialer

    async def open(self) -> None:
        """Connect to the daemon, or else to a member."""
        if self.session.is_closed:
            self.session = self._create_session()
        await self._connect()

    async def _connect(self) -> None:
        if self.node is None:
            await self.session.start()
        else:  # a program that only uses groups needs no member
            await self.reach_daemon()

    async def reach_daemon(self) -> bool:
        """Connect to the daemon. Return False if this client has only a member."""
        if self.node is None:
            return False
        try:
            await self.node.ensure_open()
        except ClusterError as error:
            url = self.destination.url
            is_absent = isinstance(error, ConnectionLost) or error.code is CsError.ACCESS
            if not (is_absent and url and url.may_lack_daemon):
                raise
            if absence := url.explain_absence():
                failure = ConnectionLost(absence)
                failure.add_note(f"For process groups: {error}")
                raise failure from None
            if reason := await self.session.try_members():
                error.args = (f"No member answered ({reason}), and no daemon either: {error}",)
                raise
            return False
        return True

    async def close(self) -> None:
        """Close the session and then the connection to the ring."""
        async with AsyncExitStack() as stack:
            stack.push_async_callback(self._disconnect)
            await self.session.close()

    async def _disconnect(self) -> None:
        if self.node is not None:
            self.node.close()

    # -- only with an event loop -------------------------------------------------------------------

    async def prepare_metrics(self) -> None:
        """Do what must precede the import of the metrics."""

    # -- the member in this process ----------------------------------------------------------------

    async def call_member(self, work: Callable[[Member], Coroutine[object, None, T]]) -> T:
        """Await `work` on the event loop of the member in this process."""
        raise UsageError(self.destination.explain_missing_member())

    def serve(self, options: ServeOptions) -> AbstractAsyncContextManager[object]:
        """Let the member in this process accept other clients during a block."""
        raise UsageError(self.destination.explain_missing_member())
