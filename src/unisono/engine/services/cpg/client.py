"""Per-connection state of libcpg clients (struct cpg_pd in Corosync's exec/cpg.c)."""

from itertools import count

from unisono._base.control import Credentials
from unisono._base.ids import ClientId, NodeId, Pid
from unisono.engine.services.cpg.groups import Group
from unisono.engine.services.cpg.member import GroupChange, LocalMember
from unisono.engine.services.service import Service
from unisono.engine.wire.ipc.cpg import encode_totem_confchg


class CpgClient(LocalMember):
    """A libcpg connection."""

    __slots__ = ("changes", "changes_at_first_fragment", "handles", "iterations")

    def __init__(self, service: Service, client: ClientId, credentials: Credentials) -> None:
        super().__init__(service, client, credentials)
        self.iterations: dict[int, list[tuple[bytes, NodeId, Pid]]] = {}
        self.handles = count(1)
        self.changes = 0
        """The number of group changes sent to the client. A fragmented message must not span one.
        """
        self.changes_at_first_fragment = 0

    def attach(self, group: Group) -> None:
        """Start delivering the group's messages as DELIVER events."""
        group.libcpg.append(self.client)

    def detach(self, group: Group) -> None:
        """Stop delivering the group's messages."""
        if self.client in group.libcpg:
            group.libcpg.remove(self.client)

    def group_changed(self, change: GroupChange) -> None:
        """Send a CONFCHG event."""
        self.changes += 1
        self.context.notify(self.client, change.as_confchg())

    def ring_changed(self, *, joined: bool) -> None:
        """Send a TOTEM_CONFCHG event: always after synchronisation, and on request after a join."""
        if self.wants_rings or not joined:
            context = self.context
            context.notify(self.client, encode_totem_confchg(context.ring, context.members))

    def flush_changes(self, quorate: bool | None) -> None:
        """Do nothing: libcpg views carry no quorum state, so they are never deferred."""
