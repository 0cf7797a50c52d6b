"""The service behind libquorum, through which clients query and track quorum and membership.

Without a quorum provider, the partition is always quorate and the quorum type is "free". The
service sends no ring messages of its own, but has a synchronisation phase. See Corosync's
exec/vsf_quorum.c.
"""

from unisono._base.errors import CsError
from unisono._base.ids import NO_RING, ClientId, Credentials, NodeId, RingId
from unisono._base.log_events import QUORUM_TEXTS, LogEvent
from unisono.engine.ipc_interface import Service as ServiceId
from unisono.engine.ring_interface import LeaseChanged
from unisono.engine.services.service import Connection, Handler, Service, ServiceContext
from unisono.engine.wire.ipc import quorum as ipc
from unisono.engine.wire.ipc.qb import encode_status
from unisono.engine.wire.ipc.quorum import Request, Response


class QuorumClient(Connection):
    """A libquorum connection."""

    __slots__ = ("is_tracking", "model")

    def __init__(self, service: Service, client: ClientId, credentials: Credentials) -> None:
        super().__init__(service, client, credentials)
        self.is_tracking = False
        self.model = 0


class Quorum(Service):
    """The service that publishes the provider's quorum state and the membership."""

    id = ServiceId.QUORUM
    connection = QuorumClient
    has_phase = True

    def __init__(self, context: ServiceContext) -> None:
        super().__init__(context)
        self.clients: dict[ClientId, QuorumClient] = {}
        self.has_provider = context.settings.quorum.votequorum
        self.members: tuple[NodeId, ...] = ()
        """The members of the last synchronised configuration."""
        self._quorum_view: tuple[RingId, tuple[NodeId, ...]] = NO_RING, ()
        """The ring and members that the quorum state applies to. Clients see these until the next
        ring has a quorum state of its own.
        """
        self._survivors: frozenset[NodeId] = frozenset()
        """The `members` that have been in every configuration since the last synchronisation."""
        self._is_deferred = False
        self._has_lease: bool | None = True
        self._has_votes = False
        """Whether clients would see quorum if this node had a lease."""
        self.is_withheld = False
        """Whether the provider has quorum, but `defer_quorum` keeps it from being published."""
        self.requests = {
            Request.GETQUORATE: Handler(self._on_getquorate),
            Request.TRACKSTART: Handler(self._on_trackstart),
            Request.TRACKSTOP: Handler(self._on_trackstop),
            Request.GETTYPE: Handler(self._on_gettype),
            Request.MODEL_GETTYPE: Handler(self._on_model_gettype),
        }
        self.reports = {LeaseChanged: self._on_lease}

    @property
    def type(self) -> int:
        """The quorum type reported to clients: TYPE_SET with a provider, otherwise TYPE_FREE."""
        return ipc.TYPE_SET if self.has_provider else ipc.TYPE_FREE

    @property
    def is_in_doubt(self) -> bool:
        """Whether the published quorum may be stale, so that questions must get TRY_AGAIN."""
        return self._has_lease is None and self.context.is_quorate

    def connected(self, connection: QuorumClient) -> None:
        """Register a new connection."""
        self.clients[connection.client] = connection

    def disconnected(self, connection: QuorumClient) -> None:
        """Unregister a closed connection."""
        del self.clients[connection.client]

    def set_quorate(self, quorate: bool) -> None:
        """Publish the provider's quorum state to all trackers, and log it if it has changed."""
        self._quorum_view = self.context.ring, self.members
        self.is_withheld = quorate and self._is_deferred and not self.context.is_quorate
        self._publish(quorate and not self.is_withheld)

    def defer_quorum(self) -> None:
        """Do not become quorate until `allow_quorum` is called. An existing quorum is kept."""
        self._is_deferred = True

    def allow_quorum(self) -> None:
        """Undo `defer_quorum`, and publish the quorum that it has withheld, if any."""
        self._is_deferred = False
        if self.is_withheld:
            self.is_withheld = False
            self._publish(True)

    def _publish(self, quorate: bool, *, is_urgent: bool = False) -> None:
        context = self.context
        self._has_votes = quorate
        quorate = quorate and bool(self._has_lease)
        if quorate != context.is_quorate:
            context.on_log(LogEvent.QUORUM_CHANGED, int(quorate), 0, QUORUM_TEXTS[quorate])
        context.is_quorate = quorate
        for client in self.clients.values():
            if client.is_tracking:
                self._notify_quorum(client)
        # Services are notified when synchronisation ends, but on a broken ring it never does.
        if context.is_synced or is_urgent:
            for service in context.services:
                service.quorum_known()

    def resign(self) -> None:
        """Give up quorum until the next synchronisation; another partition may have it by now."""
        self.is_withheld = self._has_votes = False
        if self.has_provider and self.context.is_quorate:
            self._publish(False, is_urgent=True)

    def _on_lease(self, report: LeaseChanged) -> None:
        """Suspend or restore quorum. The votes of an earlier ring never restore it."""
        context = self.context
        self._has_lease = report.is_held
        if report.is_held is None or report.is_held == context.is_quorate:
            return
        if self._has_votes and (context.is_synced or not report.is_held):
            self._publish(True, is_urgent=True)

    # -- synchronisation ---------------------------------------------------------------------------

    def sync_init(self, survivors: frozenset[NodeId]) -> None:
        """Treat absent nodes as having left, since they have restarted or missed events."""
        self._survivors &= survivors

    def sync_activate(self) -> None:
        """Notify trackers of the new membership, and declare quorum if there is no provider.

        A node that has left and returned since the last notification is listed as both left and
        joined.
        """
        members = self.context.members
        joined = tuple(node for node in members if node not in self._survivors)
        left = tuple(node for node in self.members if node not in self._survivors)
        self.members = members
        self._survivors = frozenset(members)
        for client in self.clients.values():
            if client.is_tracking and client.model:
                self._notify_nodelist(client, joined, left)
        if not self.has_provider:
            self.set_quorate(True)

    # -- requests ----------------------------------------------------------------------------------

    def _on_getquorate(self, _client: QuorumClient, _message: memoryview) -> bytes:
        if self.is_in_doubt:
            return ipc.encode_getquorate_reply(False, CsError.TRY_AGAIN)
        return ipc.encode_getquorate_reply(self.context.is_quorate)

    def _on_gettype(self, _client: QuorumClient, _message: memoryview) -> bytes:
        return ipc.encode_gettype_reply(self.type)

    def _on_model_gettype(self, client: QuorumClient, message: memoryview) -> bytes:
        model = ipc.decode_model_gettype(message)
        if model not in (0, 1):
            return ipc.encode_model_gettype_reply(self.type, CsError.INVALID_PARAM)
        client.model = model
        return ipc.encode_model_gettype_reply(self.type)

    def _on_trackstart(self, client: QuorumClient, message: memoryview) -> bytes:
        flags = ipc.decode_trackstart(message)
        if self.is_in_doubt:
            return encode_status(Response.TRACKSTART, CsError.TRY_AGAIN)
        # The current state is sent before the reply, even if the request fails.
        if flags & (ipc.TRACK_CURRENT | ipc.TRACK_CHANGES):
            if client.model:
                self._notify_nodelist(client, (), ())
            self._notify_quorum(client)
        error = CsError.OK
        if flags & (ipc.TRACK_CHANGES | ipc.TRACK_CHANGES_ONLY):
            error = CsError.EXIST if client.is_tracking else CsError.OK
            client.is_tracking = True
        return encode_status(Response.TRACKSTART, error)

    def _on_trackstop(self, client: QuorumClient, _message: memoryview) -> bytes:
        client.is_tracking = False
        return encode_status(Response.TRACKSTOP, CsError.OK)

    def _notify_quorum(self, client: QuorumClient) -> None:
        """Send the quorum state and its ring, in the format of the client's API model."""
        ring, members = self._quorum_view
        if client.model:
            event = ipc.encode_v1_quorum(self.context.is_quorate, ring, members)
        else:
            event = ipc.encode_notification(self.context.is_quorate, ring.seq, members)
        self.context.notify(client.client, event)

    def _notify_nodelist(
        self, client: QuorumClient, joined: tuple[NodeId, ...], left: tuple[NodeId, ...]
    ) -> None:
        """Send a node list event (API model 1 only)."""
        context = self.context
        event = ipc.encode_v1_nodelist(context.ring, context.members, joined, left)
        self.context.notify(client.client, event)
