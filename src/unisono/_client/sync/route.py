"""What a blocking `Cluster` is connected to. `aio.route` is the counterpart for asyncio.

Only an embedded member needs an event loop, which runs in a background thread.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, suppress
from typing import TYPE_CHECKING, Any

from unisono._base.errors import ClusterError, ConnectionLost, CsError, UsageError
from unisono._os import forks, native
from unisono.replicated._client.sync.dial import Dial, Dialer
from unisono.replicated._client.sync.session import Session

if TYPE_CHECKING:
    from unisono._client.aio.route import Route as AsyncRoute
    from unisono._client.destination import Destination
    from unisono._client.sync.node import Node
    from unisono._os.loop_thread import LoopThread
    from unisono.replicated._server.member import Member
    from unisono.replicated._server.serve_options import ServeOptions


class Route:
    """A session with the members, and a connection to the ring if there is one."""

    def __init__(self, destination: Destination, node: Node | None = None) -> None:
        self.destination = destination
        self.node = node
        self._background: tuple[LoopThread, AsyncRoute] | None = None
        self._start_lock = native.new_rlock()
        self.session = self._create_session()

    @property
    def member(self) -> Member | None:
        """The member in this process, while there is one. It belongs to the background loop."""
        return None if self._background is None else self._background[1].member

    def _create_session(self) -> Session:
        to = self.destination
        return Session(to.addresses, self._create_dial(), **to.session_options)

    def _create_dial(self) -> Dial:
        to = self.destination
        assert to.url is not None
        dialer = Dialer(to.credentials, to.url.member_uid)
        for address in to.addresses:
            dialer.check(address)
        return dialer

    def open(self) -> None:
        """Connect to the daemon, or else to a member."""
        if self.session.is_closed:
            self.session = self._create_session()
        self._connect()

    def _connect(self) -> None:
        if self.node is None:
            self.session.start()
        else:  # a program that only uses groups needs no member
            self.reach_daemon()

    def reach_daemon(self) -> bool:
        """Connect to the daemon. Return False if this client has only a member."""
        if self.node is None:
            return False
        try:
            self.node.ensure_open()
        except ClusterError as error:
            url = self.destination.url
            is_absent = isinstance(error, ConnectionLost) or error.code is CsError.ACCESS
            if not (is_absent and url and url.may_lack_daemon):
                raise
            if reason := self.session.try_members():
                error.args = (f"{error}; no member answered either ({reason})",)
                raise
            return False
        return True

    def close(self) -> None:
        """Close the session, the connection to the ring and the background loop."""
        with ExitStack() as stack:
            stack.callback(self._stop_background)
            if self.node is not None:
                stack.callback(self.node.close)
            self.session.close()

    def disown(self) -> None:
        """Replace the lock in a forked child, where the thread that holds it does not exist."""
        self._start_lock = native.new_rlock()

    def call_member(self, work: Callable[[Member], Any]) -> Any:
        """Await `work` on the event loop of the member in this process."""
        raise UsageError(self.destination.explain_missing_member())

    def serve(self, options: ServeOptions) -> AbstractContextManager[Any]:
        """Let the member in this process accept other clients during a block."""
        raise UsageError(self.destination.explain_missing_member())

    def _stop_background(self) -> None:
        forks.check()
        with self._start_lock:
            background, self._background = self._background, None
        if background is not None:
            loop, route = background
            try:
                with suppress(ConnectionLost):  # in a forked child there is nothing to close
                    loop.run(route.close)
            finally:
                loop.close()
