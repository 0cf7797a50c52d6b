# Generated from src/unisono/ais/_client/aio/queues.py by tools/generate_blocking.py: edit that file.
"""Message queues, which one program reads, and groups of them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Self

from unisono._base.errors import CsError
from unisono.ais._client.core import Refusal
from unisono.ais._client.sync.backend import now
from unisono.ais._client.sync.notices import Notices
from unisono.ais._client.sync.opening import Opening
from unisono.ais._client.values import Name, encoded
from unisono.ais._wire.identity import Entry, Principal
from unisono.ais._wire.msg import (
    CreateGroup,
    Get,
    GetQueueStatus,
    GroupMembers,
    GroupPolicy,
    GroupTrack,
    InsertQueue,
    OpenQueue,
    QueueAttributes,
    QueueFlag,
    QueueStatus,
    Received,
    RemoveQueue,
    Reply,
    TrackGroup,
)
from unisono.ais._wire.objects import Close, Kind, Unlink

if TYPE_CHECKING:
    from unisono.ais._client.sync.session import Session


class Message:
    """A message; it is in the queue no more."""

    def __init__(self, session: Session, received: Received) -> None:
        self._session = session
        self._received = received

    @property
    def sender(self) -> Principal:
        """Who sent it, as his node's kernel says."""
        return self._received.sender

    @property
    def data(self) -> bytes:
        """What he sent."""
        return self._received.data

    @property
    def details(self) -> Received:
        """Priority, type, agreed time, and what the sender calls itself."""
        return self._received

    @property
    def expects_reply(self) -> bool:
        """Whether the sender waits."""
        return self._received.expects_reply

    def reply(self, data: bytes, *, type: int = 0) -> None:  # noqa: A002  the field's name
        """Answer the sender, once. ClusterError NOT_EXIST when he does not wait any more."""
        self._session.ask(Reply(self._received.ident, data, type))


class Queue(Opening):
    """A queue, read by this program alone: important messages first, else the oldest."""

    def __init__(
        self,
        session: Session,
        name: bytes,
        create: QueueAttributes | None,
        policy: tuple[Entry, ...],
        expect: tuple[Entry, ...],
    ) -> None:
        flags = QueueFlag.RECEIVE_CALLBACK | (QueueFlag.CREATE if create else 0)
        super().__init__(session, name, OpenQueue(name, flags, create, policy, expect))

    def open(self) -> None:
        """Open it. ClusterError BUSY while another program reads it."""
        super().open()
        connection = self._session.connection
        self._arrivals = connection.order(lambda: connection.core.register(self.handle))

    def get(self, timeout: float | None = None) -> Message:
        """The next message. ClusterError TIMEOUT."""
        deadline = None if timeout is None else now() + timeout
        self._count_readers(1)
        try:
            while True:
                message = self._session.connection.order(self._take_returned)
                message = message or self._get_now()
                if message is not None:
                    return Message(self._session, message)
                # A request that waits in the daemon would keep all later answers there.
                self._session.next(self._arrivals, deadline)
        finally:
            self._count_readers(-1)

    def _count_readers(self, more: int) -> None:
        def count() -> None:
            self._arrivals.readers += more

        self._session.connection.order(count)

    def _take_returned(self) -> Received | None:
        return self._session.connection.core.take_returned(self.handle)

    def _get_now(self) -> Received | None:
        try:
            received: Received = self._session.ask(Get(self.handle, timeout=0))
        except Refusal as reason:
            if reason.code is not CsError.TIMEOUT:
                raise
            return None
        return received

    def status(self) -> QueueStatus:
        """How full it is."""
        status: QueueStatus = self._session.ask(GetQueueStatus(self.name))
        return status

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Message:
        return self.get()


class GroupChanges(Notices[GroupMembers]):
    """Queues of a group at each change, to be used by `with` and `for`."""

    def __init__(self, session: Session, name: bytes) -> None:
        super().__init__(session, -1, TrackGroup(name, GroupTrack.CHANGES), None)

    def _start(self) -> None:
        """The answer says under which number the notices will come."""
        self._key = handle = (self._session.ask(self._begin)).handle
        self._end = Close(handle)
        self._inbox = self._session.connection.core.inboxes[handle]


class Group:
    """One name for several queues, and a rule which of them gets a message."""

    def __init__(self, session: Session, name: bytes) -> None:
        self._session = session
        self._name = name

    def create(
        self, selection: GroupPolicy = GroupPolicy.ROUND_ROBIN, *, policy: Sequence[Entry] = ()
    ) -> None:
        """A new group without queues. ClusterError EXIST."""
        self._session.ask(CreateGroup(self._name, selection, tuple(policy)))

    def insert(self, queue: Name) -> None:
        """Add a queue, which one may read or manage."""
        self._session.ask(InsertQueue(self._name, encoded(queue)))

    def remove(self, queue: Name) -> None:
        """Take a queue out; it stays itself."""
        self._session.ask(RemoveQueue(self._name, encoded(queue)))

    def delete(self) -> None:
        """There is no such group any more; its queues stay."""
        self._session.ask(Unlink(Kind.GROUP, self._name))

    def members(self) -> Sequence[bytes]:
        """Its queues now."""
        found = self._session.ask(TrackGroup(self._name, GroupTrack.CURRENT))
        return [each.queue for each in found.members]

    def changes(self) -> GroupChanges:
        """Its queues whenever one comes or goes."""
        return GroupChanges(self._session, self._name)
