"""Notifications of node list, quorum and expected votes changes for libvotequorum clients.

See votequorum_exec_send_*_notification in Corosync's exec/votequorum.c, and lib/votequorum.c.
"""

from collections.abc import Callable

from unisono._base.control import Credentials
from unisono._base.errors import CsError
from unisono._base.ids import ClientId, NodeId
from unisono.engine.services.quorum import Quorum
from unisono.engine.services.service import Connection, Service, ServiceContext
from unisono.engine.wire.ipc import votequorum as ipc
from unisono.engine.wire.ipc.qb import check_request, encode_status
from unisono.engine.wire.ipc.quorum import TRACK_CHANGES, TRACK_CHANGES_ONLY, TRACK_CURRENT
from unisono.engine.wire.ipc.votequorum import Response


class VotequorumClient(Connection):
    """A libvotequorum connection. `context` is an opaque value that is echoed in each event."""

    __slots__ = ("context", "is_tracking")

    def __init__(self, service: Service, client: ClientId, credentials: Credentials) -> None:
        super().__init__(service, client, credentials)
        self.is_tracking = False
        self.context = 0


class Trackers:
    """The connected clients and their subscriptions. `nodes` returns each known node's state."""

    __slots__ = ("_context", "_nodes", "clients")

    def __init__(
        self, context: ServiceContext, nodes: Callable[[], list[tuple[NodeId, int]]]
    ) -> None:
        self._context = context
        self._nodes = nodes
        self.clients: dict[ClientId, VotequorumClient] = {}

    def start(self, client: VotequorumClient, message: memoryview) -> bytes:
        """Handle TRACKSTART. The current state is sent before the reply."""
        client_context, flags = ipc.decode_trackstart(message)
        if self._context.find(Quorum).is_in_doubt:
            return encode_status(Response.STATUS, CsError.TRY_AGAIN)
        if flags & (TRACK_CURRENT | TRACK_CHANGES):
            self._notify(client, self._nodelist(client_context))
            self._notify(client, self._quorum(client_context))
        if client.is_tracking:
            return encode_status(Response.STATUS, CsError.EXIST)
        if flags & (TRACK_CHANGES | TRACK_CHANGES_ONLY):
            client.is_tracking, client.context = True, client_context
        return encode_status(Response.STATUS, CsError.OK)

    def stop(self, client: VotequorumClient, message: memoryview) -> bytes:
        """Handle TRACKSTOP."""
        check_request(message, 16)
        error = CsError.OK if client.is_tracking else CsError.NOT_EXIST
        client.is_tracking = False
        return encode_status(Response.STATUS, error)

    def notify_nodelist(self) -> None:
        """Send the new ring's node list to all trackers."""
        self._notify_all(self._nodelist)

    def notify_quorum(self) -> None:
        """Send the quorum state to all trackers."""
        self._notify_all(self._quorum)

    def notify_expected(self, votes: int) -> None:
        """Send the new expected votes to all trackers."""
        self._notify_all(lambda client_context: ipc.encode_expectedvotes(client_context, votes))

    def _notify_all(self, event: Callable[[int], bytes]) -> None:
        for client in self.clients.values():
            if client.is_tracking:
                self._notify(client, event(client.context))

    def _notify(self, client: VotequorumClient, event: bytes) -> None:
        self._context.notify(client.client, event)

    def _nodelist(self, client_context: int) -> bytes:
        return ipc.encode_nodelist(client_context, self._context.ring, self._context.members)

    def _quorum(self, client_context: int) -> bytes:
        return ipc.encode_quorum(client_context, self._context.is_quorate, self._nodes())
