"""Notifications of node list, quorum and expected votes changes for libvotequorum clients.

See votequorum_exec_send_*_notification in Corosync's exec/votequorum.c, and lib/votequorum.c.
"""

from collections.abc import Callable

from unisono._base.errors import CsError
from unisono._base.ids import ClientId, NodeId
from unisono._base.ipc_interface import Credentials
from unisono._base.wire.ipc import votequorum as ipc
from unisono._base.wire.ipc.qb import check_request, encode_status
from unisono._base.wire.ipc.quorum import TRACK_CHANGES, TRACK_CHANGES_ONLY, TRACK_CURRENT
from unisono._base.wire.ipc.votequorum import Response
from unisono._engine.services.service import Connection, Service, ServiceContext


class VotequorumClient(Connection):
    """A libvotequorum connection. `context` is an opaque value that is echoed in each event."""

    __slots__ = ("context", "tracks")

    def __init__(self, service: Service, client: ClientId, credentials: Credentials) -> None:
        super().__init__(service, client, credentials)
        self.tracks = False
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
        number, flags = ipc.decode_trackstart(message)
        if flags & (TRACK_CURRENT | TRACK_CHANGES):
            self._notify(client, self._nodelist(number))
            self._notify(client, self._quorum(number))
        if client.tracks:
            return encode_status(Response.STATUS, CsError.EXIST)
        if flags & (TRACK_CHANGES | TRACK_CHANGES_ONLY):
            client.tracks, client.context = True, number
        return encode_status(Response.STATUS, CsError.OK)

    def stop(self, client: VotequorumClient, message: memoryview) -> bytes:
        """Handle TRACKSTOP."""
        check_request(message, 16)
        error = CsError.OK if client.tracks else CsError.NOT_EXIST
        client.tracks = False
        return encode_status(Response.STATUS, error)

    def tell_nodes(self) -> None:
        """Send the new ring's node list to all trackers."""
        self._tell(self._nodelist)

    def tell_quorum(self) -> None:
        """Send the quorum state to all trackers."""
        self._tell(self._quorum)

    def tell_expected(self, votes: int) -> None:
        """Send the new expected votes to all trackers."""
        self._tell(lambda number: ipc.encode_expectedvotes(number, votes))

    def _tell(self, event: Callable[[int], bytes]) -> None:
        for client in self.clients.values():
            if client.tracks:
                self._notify(client, event(client.context))

    def _notify(self, client: VotequorumClient, event: bytes) -> None:
        self._context.notify(client.client, event)

    def _nodelist(self, number: int) -> bytes:
        return ipc.encode_nodelist(number, self._context.ring, self._context.members)

    def _quorum(self, number: int) -> bytes:
        return ipc.encode_quorum(number, self._context.is_quorate, self._nodes())
