"""Per-connection state of stream clients.

Each view is sent together with the quorum state that applies to it, so views are deferred while the
services synchronise.
"""

from unisono._base.control import Credentials
from unisono._base.ids import ClientId
from unisono.engine.ipc_interface import DirectEvent
from unisono.engine.services.cpg.groups import Group
from unisono.engine.services.cpg.member import GroupChange, LocalMember, MemberState
from unisono.engine.services.service import Service
from unisono.engine.wire import stream_protocol as stream


class StreamClient(LocalMember):
    """A connection that speaks the stream protocol."""

    __slots__ = ("_deferred", "_sent_quorate", "group", "is_direct", "uses_relay")

    def __init__(self, service: Service, client: ClientId, credentials: Credentials) -> None:
        super().__init__(service, client, credentials)
        self.group: Group | None = None
        """The group whose messages the client receives, or None."""
        self.is_direct = False
        """Whether the client exchanges records instead of frames."""
        self.uses_relay = False
        """Whether the client and the daemon have agreed on DATAGRAM frames."""
        self._deferred: list[GroupChange | stream.Ring] = []
        """The group and ring changes that are waiting for the quorum state."""
        self._sent_quorate: bool | None = None
        """The quorum state that was last sent to the client."""

    def attach(self, group: Group) -> None:
        """Start delivering the group's messages as BATCH frames."""
        group.stream.append(self.client)
        self.group = group
        if self.is_direct:
            assert group.stream == [self.client]
            group.direct = self.client

    def detach(self, group: Group) -> None:
        """Stop delivering the group's messages."""
        if self.client in group.stream:
            group.stream.remove(self.client)
            group.direct = None
        self.group = None

    def group_changed(self, change: GroupChange) -> None:
        """Send a VIEW frame as soon as the quorum state is known."""
        self._enqueue(change)

    def ring_changed(self, *, joined: bool) -> None:
        """Send a RING frame if the client subscribed to them when it joined."""
        del joined
        if self.wants_rings:
            self._enqueue(stream.Ring(self.context.ring, list(self.context.members)))

    def _enqueue(self, change: GroupChange | stream.Ring) -> None:
        self._deferred.append(change)
        # Transitional changes must stay in order with messages, which are never deferred.
        if self.context.is_synced or self.context.is_transitional:
            self.flush_changes(self.context.is_quorate)

    def flush_changes(self, quorate: bool | None) -> None:
        """Send the deferred frames, adding a VIEW if only the quorum state has changed."""
        changes, self._deferred = self._deferred, []
        group = self.group
        quorum_changed = quorate is not None and quorate is not self._sent_quorate
        # A client that is leaving still receives its own messages, and settles commits with them.
        is_member = self.state in (MemberState.JOINED, MemberState.LEAVE_STARTED)
        if quorum_changed and group is not None and is_member:
            if not any(isinstance(change, GroupChange) for change in changes):
                changes.insert(0, GroupChange(group, (), ()))
        for change in changes:
            if isinstance(change, GroupChange):
                self._send_view(change, bool(quorate))
            elif self.is_direct:
                self.send_record(change)
            else:
                self.context.notify(self.client, stream.encode_ring(change.ring, change.members))

    def _send_view(self, change: GroupChange, quorate: bool) -> None:
        self._sent_quorate = quorate
        if self.is_direct:
            self.send_record(change.as_record(quorate=quorate))
        else:
            self.context.notify(self.client, change.as_view(quorate=quorate))

    def send_record(self, record: stream.ToClient) -> None:
        """Send a reply or an event to a direct client."""
        self.context.effects.append(DirectEvent(self.client, record))
