# Generated from ../aio/queues.py by tools/generate_blocking.py.
"""The client side of the message service (MSG): queues and queue groups."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Self

from unisono._base.errors import CsError
from unisono.ais.client.core import Refusal
from unisono.ais.client.sync.backend import now
from unisono.ais.client.sync.link import Link, Notices
from unisono.ais.client.sync.named_object import NamedObject
from unisono.ais.client.values import Name, encoded
from unisono.ais.wire.msg import (
    CreateGroup,
    Get,
    GetQueueStatus,
    GroupMembers,
    GroupPolicy,
    GroupTrack,
    InsertQueue,
    QueueStatus,
    Received,
    RemoveQueue,
    Reply,
    TrackGroup,
)
from unisono.ais.wire.objects import Close, Entry, Kind, Principal, Unlink


class Message:
    """A message that has been taken from a `Queue`.

    Example:
        >>> with session.queue("inbox") as inbox:
        ...     session.send("inbox", b"hello")
        ...     message = inbox.get()
        >>> message.data, message.sender.node, message.expects_reply
        (b'hello', 1, False)
    """

    def __init__(self, link: Link, received: Received) -> None:
        self._link = link
        self._received = received

    @property
    def sender(self) -> Principal:
        """The sender's credentials, as reported by the kernel on the sending node."""
        return self._received.sender

    @property
    def data(self) -> bytes:
        """The message body."""
        return self._received.data

    @property
    def details(self) -> Received:
        """The full message record, including its priority, type and send time."""
        return self._received

    @property
    def expects_reply(self) -> bool:
        """Whether the sender used `Session.call` and expects a reply."""
        return self._received.expects_reply

    def reply(self, data: bytes, *, type: int = 0) -> None:  # noqa: A002  the field's name
        """Send a reply to the sender. Each message can be answered only once.

        Args:
            data: The body of the reply.
            type: An application-defined message type.

        Raises:
            Refusal: With code NOT_EXIST, if the sender is no longer waiting.
        """
        self._link.request(Reply(self._received.ident, data, type))


class Queue(NamedObject):
    """The receiving end of a message queue, created by `Session.queue`.

    Open it with `with`, then call `get` or iterate with `for`. Only one session can
    have a queue open at a time. Messages are delivered by priority, and in FIFO order within a
    priority. If several users have messages waiting, they take turns of 16 messages, so that none
    can starve the others. All methods can raise the errors described in `Session`.

    Example:
        >>> with session.queue("jobs") as jobs:
        ...     session.send("jobs", b"routine")
        ...     session.send("jobs", b"urgent", priority=0)
        ...     message = jobs.get()
        >>> message.data
        b'urgent'
    """

    def open(self) -> None:
        """Open the queue for receiving, creating it if requested.

        Raises:
            Refusal: With code BUSY, if another session has the queue open, or with ACCESS,
                NOT_EXIST or EXIST as for other objects.
            UsageError: If it is already open.
        """
        super().open()
        connection = self._link.connection
        self._arrivals = connection.run_locked(lambda: connection.core.register(self._open_handle))

    def get(self, timeout: float | None = None) -> Message:
        """Wait for the next message, remove it from the queue and return it.

        If the call is interrupted after a message has been taken, the next call returns that
        message.

        Args:
            timeout: Maximum time to wait, in seconds. None waits indefinitely.

        Raises:
            ClusterTimeout: If no message arrives in time.
        """
        deadline = None if timeout is None else now() + timeout
        self._add_readers(1)
        try:
            while True:
                message = self._link.connection.run_locked(self._pop_requeued)
                message = message or self._try_get()
                if message is not None:
                    return Message(self._link, message)
                # Wait here: a request that waits in the daemon would stop later responses from
                # being confirmed.
                self._link.next_notification(self._arrivals, deadline)
        finally:
            self._add_readers(-1)

    def _add_readers(self, delta: int) -> None:
        def count() -> None:
            self._arrivals.readers += delta

        self._link.connection.run_locked(count)

    def _pop_requeued(self) -> Received | None:
        return self._link.connection.core.pop_requeued(self._open_handle)

    def _try_get(self) -> Received | None:
        try:
            received: Received = self._link.request(Get(self._open_handle, timeout=0))
        except Refusal as reason:
            if reason.code is not CsError.TIMEOUT:
                raise
            return None
        return received

    def status(self) -> QueueStatus:
        """Return the queue's status, including the capacity used at each priority."""
        request = GetQueueStatus(self.name, False, self._request.expect, self._incarnation)
        status: QueueStatus = self._link.request(request)
        return status

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Message:
        return self.get()


class GroupChanges(Notices[GroupMembers]):
    """A stream of a queue group's membership changes."""

    def __init__(self, link: Link, name: bytes, expect: tuple[Entry, ...]) -> None:
        super().__init__(link, -1, TrackGroup(name, GroupTrack.CHANGES, expect), None)

    def _start(self) -> None:
        """Start tracking. The response contains the handle that notifications will refer to."""
        self._key = handle = (self._link.request(self._start_request)).handle
        self._stop_request = Close(handle)
        self._inbox = self._link.connection.core.inboxes[handle]


class Group:
    """A queue group: one name that distributes messages among several queues.

    Create the object with `Session.group`; it does not need to be opened. All methods can raise the
    errors described in `Session`.

    Example:
        >>> workers = session.group("workers")
        >>> workers.create()
        >>> with session.queue("worker-1") as queue:
        ...     workers.insert("worker-1")
        ...     session.send("workers", b"job")
        ...     message = queue.get()
        >>> message.data
        b'job'
    """

    def __init__(self, link: Link, name: bytes, expect: tuple[Entry, ...]) -> None:
        self._link = link
        self._name = name
        self._expect = expect

    def create(
        self, selection: GroupPolicy = GroupPolicy.ROUND_ROBIN, *, policy: Sequence[Entry] = ()
    ) -> None:
        """Create the group, initially without queues.

        Args:
            selection: How to choose the queue that receives each message.
            policy: Who may use the group, which includes sending to it. By default, the same
                user and group.

        Raises:
            Refusal: With code EXIST, if the name is already in use.
        """
        self._link.request(CreateGroup(self._name, selection, tuple(policy)))

    def insert(self, queue: Name) -> None:
        """Add a queue to the group.

        Args:
            queue: The name of a queue that the caller may receive from or manage.

        Raises:
            Refusal: If the group or queue does not exist, or access is denied.
        """
        self._link.request(InsertQueue(self._name, encoded(queue), self._expect))

    def remove(self, queue: Name) -> None:
        """Remove a queue from the group without deleting it.

        Args:
            queue: The queue's name.

        Raises:
            Refusal: If the queue is not in the group, or access is denied.
        """
        self._link.request(RemoveQueue(self._name, encoded(queue), self._expect))

    def delete(self) -> None:
        """Delete the group. Its queues are not affected."""
        self._link.request(Unlink(Kind.GROUP, self._name, expect=self._expect))

    def members(self) -> Sequence[bytes]:
        """Return the names of the queues in the group."""
        group = self._link.request(TrackGroup(self._name, GroupTrack.CURRENT, self._expect))
        return [member.queue for member in group.members]

    def changes(self) -> Notices[GroupMembers]:
        """Return a stream that reports the group's queues whenever one is added or removed.

        Enter it with `with`, then iterate with `for`.
        """
        return GroupChanges(self._link, self._name, self._expect)
