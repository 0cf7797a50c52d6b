"""Member: one local client that is, was or wants to be in a group; and what such a client is told.

Corosync:    corosync exec/cpg.c (struct cpg_pd, enum cpd_state).
Invariants:  one group a connection; a change is encoded once, however many clients hear of it.
Must not:    decides about joins and leaves (cpg.service).
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Sequence
from enum import Enum

from unisono._base.ids import ClientId
from unisono._base.ipc_interface import Credentials
from unisono._base.limits import CPG_MEMBERS_MAX
from unisono._base.ring_interface import Guarantee
from unisono._base.wire.ipc.cpg import Member, encode_confchg
from unisono._base.wire.service.cpg import McastHeaders
from unisono._base.wire.stream_protocol import Member as StreamMember
from unisono._base.wire.stream_protocol import encode_view
from unisono._engine.services.cpg.groups import Group
from unisono._engine.services.service import Connection, Service


class MemberState(Enum):
    """Where a connection stands; a leave that was delivered leads back to UNJOINED."""

    UNJOINED = "unjoined"
    JOIN_STARTED = "join started"
    JOINED = "joined"
    LEAVE_STARTED = "leave started"


class GroupChange:
    """A change of one group, encoded at most once in each form."""

    __slots__ = ("_confchg", "_group", "_joined", "_left", "_members", "_view")

    def __init__(self, group: Group, left: Sequence[Member], joined: Sequence[Member]) -> None:
        self._group = group
        self._members = tuple(group.members)
        self._left = left
        self._joined = joined
        self._confchg: bytes | None = None
        self._view: bytes | None = None

    def as_confchg(self) -> bytes:
        """For libcpg: lists are cut at what its arrays hold."""
        if self._confchg is None:
            lists = (self._members, self._left, self._joined)
            cut = [part[:CPG_MEMBERS_MAX] for part in lists]
            self._confchg = encode_confchg(self._group.name, *cut)
        return self._confchg

    def as_view(self, *, quorate: bool) -> bytes:
        """For stream clients, who all hear of it at the same moment: with the same verdict."""
        if self._view is None:
            parts = (self._members, self._joined, self._left)
            lists = ([StreamMember(*one) for one in part] for part in parts)
            self._view = encode_view(*lists, quorate=quorate)
        return self._view


class LocalMember(Connection, ABC):
    """The part of a client connection that concerns its group."""

    __slots__ = (
        "batches",
        "context",
        "headers",
        "is_gone",
        "leave_reason",
        "name",
        "pid",
        "state",
        "wants_rings",
    )

    def __init__(self, service: Service, client: ClientId, credentials: Credentials) -> None:
        super().__init__(service, client, credentials)
        self.context = service.context
        self.pid = credentials.pid
        self.state = MemberState.UNJOINED
        self.name = b""
        """The group, unless UNJOINED."""
        self.headers: McastHeaders | None = None
        """Headers of the client's messages; None when it may not send."""
        self.wants_rings = False
        self.batches: deque[Guarantee] = deque()
        """Batches of ours that are not yet ordered; a leave must not overtake them."""
        self.leave_reason: int | None = None
        """The reason of a leave that waits for `batches`."""
        self.is_gone = False

    def describe(self) -> str:
        """Process and group."""
        return f"pid {self.pid}, group {self.name.decode('utf-8', 'backslashreplace') or 'none'}"

    def reset(self) -> None:
        """The leave is delivered: the connection is as new, and may join any group."""
        self.state = MemberState.UNJOINED
        self.name = b""
        self.headers = None
        self.wants_rings = False

    @abstractmethod
    def attach(self, group: Group) -> None:
        """Messages of the group go to this client from now on."""

    @abstractmethod
    def detach(self, group: Group) -> None:
        """Messages of the group no longer go to this client."""

    @abstractmethod
    def group_changed(self, change: GroupChange) -> None:
        """Tell the client of a change of its group."""

    @abstractmethod
    def ring_changed(self, *, joined: bool) -> None:
        """Tell the client, if it wants to know, which ring there is; `joined`: after its join."""

    @abstractmethod
    def tell_changes(self, quorate: bool | None) -> None:
        """The verdict on quorum, and what waited for it; None: the ring broke before it came."""
