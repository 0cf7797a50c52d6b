"""Stream clients: what is kept of one connection of our own library, and what it is told.

Invariants:  a view is told together with the verdict on quorum that holds for it.
"""

from unisono._base.ids import ClientId
from unisono._base.ipc_interface import Credentials
from unisono._base.wire import stream_protocol as stream
from unisono._engine.services.cpg.groups import Group
from unisono._engine.services.cpg.member import GroupChange, LocalMember, MemberState
from unisono._engine.services.service import Service


class StreamClient(LocalMember):
    """One stream connection."""

    __slots__ = ("_told_quorate", "_untold", "group")

    def __init__(self, service: Service, client: ClientId, credentials: Credentials) -> None:
        super().__init__(service, client, credentials)
        self.group: Group | None = None
        """Whose messages it gets."""
        self._untold: list[GroupChange | bytes] = []
        """Changes of the group, and RING frames, that wait for the verdict on quorum."""
        self._told_quorate: bool | None = None
        """The verdict that the client heard last."""

    def attach(self, group: Group) -> None:
        """Deliveries as BATCH frames."""
        group.stream.append(self.client)
        self.group = group

    def detach(self, group: Group) -> None:
        """No more of them."""
        if self.client in group.stream:
            group.stream.remove(self.client)
        self.group = None

    def group_changed(self, change: GroupChange) -> None:
        """A VIEW frame; after a change of the ring, once it is known whether it is quorate."""
        self._tell(change)

    def ring_changed(self, *, joined: bool) -> None:
        """A RING frame, to who asked for it and is in its group."""
        del joined
        if self.wants_rings:
            self._tell(stream.encode_ring(self.context.ring, self.context.members))

    def _tell(self, change: GroupChange | bytes) -> None:
        self._untold.append(change)
        # What the broken ring left is in one order with its messages, which do not wait.
        if self.context.is_agreed or self.context.is_transitional:
            self.tell_changes(self.context.is_quorate)

    def tell_changes(self, quorate: bool | None) -> None:
        """VIEW and RING frames; a VIEW without a change if only the verdict is another."""
        changes, self._untold = self._untold, []
        group = self.group
        is_news = quorate is not None and quorate is not self._told_quorate
        if is_news and group is not None and self.state is MemberState.JOINED:
            if not any(isinstance(change, GroupChange) for change in changes):
                changes.insert(0, GroupChange(group, (), ()))
        for change in changes:
            if isinstance(change, GroupChange):
                self._told_quorate = bool(quorate)
                change = change.as_view(quorate=self._told_quorate)
            self.context.notify(self.client, change)
