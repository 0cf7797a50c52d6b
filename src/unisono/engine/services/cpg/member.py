"""The group membership state that libcpg and stream connections share.

A connection belongs to at most one group. Joins and leaves are decided in `cpg.service`. See struct
cpg_pd and enum cpd_state in Corosync's exec/cpg.c.
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Sequence
from enum import Enum

from unisono._base.control import Credentials
from unisono._base.ids import ClientId
from unisono._base.limits import CPG_MEMBERS_MAX
from unisono.engine.ring_interface import Guarantee
from unisono.engine.services.cpg.groups import Group
from unisono.engine.services.service import Connection, Service
from unisono.engine.wire.ipc.cpg import Member, encode_confchg
from unisono.engine.wire.service.cpg import McastHeaders
from unisono.engine.wire.stream_protocol import Member as StreamMember
from unisono.engine.wire.stream_protocol import View, encode_view


class MemberState(Enum):
    """The join state of a connection. It returns to UNJOINED when its leave is delivered."""

    UNJOINED = "unjoined"
    JOIN_STARTED = "join started"
    JOINED = "joined"
    LEAVE_STARTED = "leave started"


class GroupChange:
    """A change in a group's membership, encoded at most once per client protocol."""

    __slots__ = ("_confchg", "_group", "_joined", "_left", "_members", "_view")

    def __init__(self, group: Group, left: Sequence[Member], joined: Sequence[Member]) -> None:
        self._group = group
        self._members = tuple(group.members)
        self._left = left
        self._joined = joined
        self._confchg: bytes | None = None
        self._view: bytes | None = None

    def as_confchg(self) -> bytes:
        """Return the change as a libcpg CONFCHG event, with lists truncated to libcpg's limit."""
        if self._confchg is None:
            lists = (self._members, self._left, self._joined)
            truncated = [part[:CPG_MEMBERS_MAX] for part in lists]
            self._confchg = encode_confchg(self._group.name, *truncated)
        return self._confchg

    def as_view(self, *, quorate: bool) -> bytes:
        """Return the change as a VIEW frame.

        The frame is cached, which is safe because all stream clients are notified together, with
        the same value of `quorate`.
        """
        if self._view is None:
            view = self.as_record(quorate=quorate)
            self._view = encode_view(view.members, view.joined, view.left, quorate=quorate)
        return self._view

    def as_record(self, *, quorate: bool) -> View:
        """Return the contents of the VIEW frame."""
        parts = (self._members, self._joined, self._left)
        members, joined, left = ([StreamMember(*member) for member in part] for part in parts)
        return View(members, joined, left, quorate)


class LocalMember(Connection, ABC):
    """The base class of connections that can join a process group."""

    __slots__ = (
        "batches",
        "context",
        "headers",
        "is_closed",
        "is_replica",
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
        """The group name, or empty while UNJOINED."""
        self.headers: McastHeaders | None = None
        """The headers for the client's messages, or None if it may not send."""
        self.wants_rings = False
        self.batches: deque[Guarantee] = deque()
        """The guarantees of the client's in-flight batches. A leave must not overtake these
        batches.
        """
        self.leave_reason: int | None = None
        """The reason code of a leave that is deferred until `batches` is empty."""
        self.is_closed = False
        self.is_replica = False
        """Whether the client has declared itself a replica."""

    def reset(self) -> None:
        """Return to the UNJOINED state, in which the client may join any group."""
        self.state = MemberState.UNJOINED
        self.name = b""
        self.headers = None
        self.wants_rings = False

    @abstractmethod
    def attach(self, group: Group) -> None:
        """Start delivering the group's messages to this client."""

    @abstractmethod
    def detach(self, group: Group) -> None:
        """Stop delivering the group's messages to this client."""

    @abstractmethod
    def group_changed(self, change: GroupChange) -> None:
        """Notify the client of a change in its group's membership."""

    @abstractmethod
    def ring_changed(self, *, joined: bool) -> None:
        """Notify the client of the current ring, if it has subscribed.

        `joined` is True if the call follows the client's own join.
        """

    @abstractmethod
    def flush_changes(self, quorate: bool | None) -> None:
        """Send the notifications that were waiting for the quorum state.

        `quorate` is None if the ring broke before the quorum state was known.
        """
