"""The sans-I/O state machine of a group connection.

`stream` and `cpg` subclass it for the two IPC protocols; Corosync's counterpart is lib/cpg.c.
Drivers feed it received data and wake their waiters when `version` changes. It never blocks, reads
a clock or touches a socket.

Events are queued in arrival order. A join or leave completes when the view that reflects it
arrives. `members` changes only when a view is returned to the application, so that it is consistent
with the events seen so far. `CommitTracker` follows the messages for which `Group.commit` is
waiting.

A signal handler can raise an exception after any call. Related state is therefore updated in one
atomic step: a sequence of plain assignments with at most one call, which comes last.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from enum import Enum
from typing import ClassVar, Final, NamedTuple

from unisono._base.errors import (
    ClusterError,
    ClusterTimeout,
    ConnectionLost,
    CsError,
    UsageError,
    WireError,
    error_from_code,
    explain_uncertain_commit,
)
from unisono._base.event import event
from unisono._base.ids import Buffer, NodeId, Pid
from unisono._base.limits import GROUP_NAME_BYTES_MAX, MESSAGE_BYTES_MAX, MIB
from unisono.engine.values import REASONS, Batch, BatchEvent, Gap, GroupMember, Reason, Ring, View
from unisono.engine.wire.announcement import Announcement
from unisono.engine.wire.stream_protocol import (
    count_batch,
    decode_batch,
    describe_mismatch,
    single_payload,
)

CLIENT_INBOX_BYTES_MAX: Final = 4 * MIB
"""The size of a group's unread events above which the client stops reading its socket."""
CLIENT_INBOX_BYTES_RESUME: Final = CLIENT_INBOX_BYTES_MAX * 63 // 64
"""The size below which reading resumes. It is high so that the daemon does not see a stall."""
CLIENT_UNREAD_SECONDS_MAX: Final = 30
"""How long `send` waits while the inbox is full and the application is not reading it."""
CLIENT_PENDING_QUERIES_MAX: Final = 1_024
"""The maximum number of pending queries per connection."""
CLIENT_SENDERS_MAX: Final = 4_096
"""The maximum number of interned members per connection. The cache is cleared when full."""
PARTIAL_MESSAGE_BYTES_MAX: Final = 64 * MIB
"""The largest message reassembled from fragments. libcpg itself imposes no limit on senders."""
PARTIAL_SENDERS_MAX: Final = 128
"""The maximum number of messages being reassembled at once: one per CPG group member."""
NO_QUORUM_PROVIDER: Final = (
    "cannot commit, because the daemon has no quorum provider and calls every partition quorate: "
    "set quorum.provider to corosync_votequorum, and restart the daemons"
)
_ENTRY_BYTES: Final = 64
"""The overhead that each inbox entry adds to its payload size for flow control."""


class State(Enum):
    """The lifecycle state of a connection."""

    HANDSHAKE = "greeting"
    READY = "ready"
    JOINING = "joining"
    JOINED = "joined"
    LEAVING = "leaving"
    LEFT = "left"
    LOST = "lost"


class AddResult(Enum):
    """The result of queueing a message, which tells the driver when to flush."""

    BUFFERED = 0
    """A flush is already scheduled."""
    FIRST = 1
    """Flush at the end of this event-loop iteration."""
    FULL = 2
    """Flush now, and wait if the socket is full."""
    REFUSED = 3
    """The message was not queued because the send buffer is full. Flush, then try again."""


@event
class EncodedBatch:
    """A received batch that is not decoded until the application asks for it."""

    sender: GroupMember
    batch: bytes
    transitional: bool = False


@event
class Response:
    """The daemon's response to a query. `error` is a cs_error_t."""

    error: int
    body: bytes


class MemberEntry(NamedTuple):
    """A member as listed in a view on the wire."""

    node_id: NodeId
    pid: Pid
    reason: int


class Core(ABC):
    """The protocol-independent state of a connection. `fail` puts it in its final state."""

    reports_transitional_delivery: ClassVar[bool] = True
    """Whether the daemon reports transitional delivery and quorum.

    Without both, receiving one's own safe message does not prove that it is committed.
    """
    __slots__ = (
        "_consumed_bytes",
        "_handled",
        "_is_quorate",
        "_last_request_id",
        "_received_bytes",
        "_responses",
        "_rings",
        "_senders",
        "commits",
        "dropped_batches",
        "inbox",
        "incompatible_daemon",
        "is_inherited",
        "lacks_quorum_provider",
        "lost",
        "me",
        "members",
        "name",
        "rejection",
        "state",
        "version",
    )

    def __init__(self) -> None:
        self.state = State.HANDSHAKE
        self.me = GroupMember(NodeId(0), Pid(0))
        """This process's identity, valid from state READY onwards."""
        self.name = b""
        self.members: tuple[GroupMember, ...] = ()
        """The members in the last view that was returned to the application."""
        self.inbox: deque[EncodedBatch | BatchEvent] = deque()
        self.rejection: CsError | None = None
        """The error with which the daemon rejected the latest handshake, join or leave."""
        self.incompatible_daemon: Announcement | None = None
        """What the daemon announced, if it rejected the handshake for lack of a common level."""
        self.lost = ""
        """The reason why the connection ended, valid in state LOST."""
        self.is_inherited = False
        """Whether the connection was inherited from the parent process through fork()."""
        self.lacks_quorum_provider = False
        """Whether the daemon calls every partition quorate, and is not the only configured node."""
        self.version = 0
        """A counter that increases whenever input has been processed or the connection fails."""
        self.dropped_batches = 0
        """The number of malformed batches received from other members."""
        self.commits = CommitTracker()
        self._is_quorate: bool | None = None
        """The quorum state in the latest view received, even if the application has not seen it."""
        self._rings = False
        self._received_bytes = 0
        self._consumed_bytes = 0
        self._handled = 0
        """The number of frames from the last read that have been processed. Updated atomically."""
        self._senders: dict[tuple[int, int], GroupMember] = {}
        self._last_request_id = 0
        self._responses: dict[int, Response | None] = {}

    # -- requests, each of which queues output -----------------------------------------------------

    @abstractmethod
    def start_handshake(self) -> None:
        """Queue the handshake. The response sets the state to READY or sets `rejection`."""

    def join(self, name: bytes, *, rings: bool, is_replica: bool = False) -> None:
        """Queue a request to join the group `name`.

        The state becomes JOINED when a view includes this process. If the daemon rejects the
        request, it returns to READY and `rejection` is set.
        """
        if self.state is not State.READY:
            raise UsageError(f"cannot join a group in state {self.state.value!r}: expected 'ready'")
        if len(name) > GROUP_NAME_BYTES_MAX:
            text = f"Group name too long: {len(name)} bytes (maximum {GROUP_NAME_BYTES_MAX})"
            raise ClusterError(CsError.NAME_TOO_LONG, text)
        self.name, self._rings = name, rings
        self.rejection = None
        self.state = State.JOINING
        if is_replica:
            self._declare_replica()
        self._queue_join()

    def leave(self) -> None:
        """Discard unread events and queue a request to leave. LEFT follows with the view."""
        if self.state is not State.JOINED:
            raise UsageError(
                f"cannot leave a group in state {self.state.value!r}: expected 'joined'"
            )
        self.rejection = None
        self.state = State.LEAVING
        self._consumed_bytes = self._received_bytes
        self.inbox.clear()
        self._queue_leave()

    @abstractmethod
    def add(self, data: Buffer, safe: bool = False) -> AddResult:
        """Queue one message.

        Raises:
            UsageError: If the group is not joined.
            ConnectionLost: If the connection has ended.
            ClusterError: With code TOO_BIG, if the message exceeds 1 MiB.
        """

    def commit(self, data: Buffer) -> tuple[AddResult, Commit]:
        """Queue a message for safe delivery, like `add`, and start tracking its outcome."""
        self.check_quorum_provider()
        added = self.add(data, True)
        return added, self.commits.watch(self._queued_count())

    def check_quorum_provider(self) -> None:
        """Raise UsageError if both sides of a partition could commit."""
        if self.lacks_quorum_provider and self.state is not State.LOST:  # a restart may add one
            raise UsageError(NO_QUORUM_PROVIDER)

    @abstractmethod
    def add_many(self, payloads: Sequence[Buffer], start: int, safe: bool = False) -> int:
        """Queue messages from index `start` until the buffer is full, and return the next index."""

    @abstractmethod
    def request_status(self, *, diagnosis: bool = False) -> int:
        """Queue a query for the daemon's status and return its request ID."""

    @abstractmethod
    def request_members(self, name: bytes) -> int:
        """Queue a query for a group's members and return its request ID."""

    @abstractmethod
    def decode_members(self, body: bytes) -> tuple[GroupMember, ...]:
        """Decode the response to `request_members`. Raises WireError if it is malformed."""

    # -- connection state --------------------------------------------------------------------------

    def fail(self, reason: str) -> None:
        """Mark the connection as lost. Events that have already arrived can still be read."""
        if self.state is not State.LOST:
            self.state = State.LOST
            self.lost = reason
            self.version += 1
            self.commits.fail(f"the connection to the local daemon was lost: {reason}")

    def disown(self) -> None:
        """Mark the connection as belonging to the parent process. Called after a fork."""
        self.is_inherited = True
        self.inbox.clear()
        self.fail(
            "this connection belongs to the parent process; join the group again after fork()"
        )

    def describe_leak(self) -> str:
        """Return the warning to issue if the connection is garbage-collected while open."""
        name = self.name.decode(errors="replace")
        return f"group {name!r} was never left" if name else "a node was never closed"

    def check(self) -> None:
        """Raise an exception if the connection has ended.

        Raises:
            ConnectionLost: If it was lost or closed. Each caller gets a new instance.
            UsageError: If it belongs to the parent process.
        """
        if self.state is State.LOST:
            if self.is_inherited:
                raise UsageError(self.lost)
            raise ConnectionLost(f"Connection to the daemon lost ({self.lost}): is it running?")

    # -- delivery to the application ---------------------------------------------------------------

    @property
    def taken_bytes(self) -> int:
        """The total size of the events that the application has consumed."""
        return self._consumed_bytes

    @property
    def inbox_bytes(self) -> int:
        """The total size of the unread events."""
        return self._received_bytes - self._consumed_bytes

    def take(self) -> BatchEvent | None:
        """Remove and return the oldest unread event, or None if there is none."""
        while self.inbox:
            try:
                item = self.inbox.popleft()
            except IndexError:
                return None  # another thread took the last event
            # Several threads may be here, so update the counter with a single atomic addition.
            size = _ENTRY_BYTES
            if isinstance(item, EncodedBatch):
                size += len(item.batch)
                self._consumed_bytes += size
                try:
                    return Batch(item.sender, decode_batch(item.batch), item.transitional)
                except WireError:
                    # Every member drops the same malformed batch, so the total order is preserved.
                    self.dropped_batches += 1
                    continue
            if isinstance(item, View):
                self.members = item.members
            elif isinstance(item, Batch):
                size += sum(map(len, item.payloads))
            self._consumed_bytes += size
            return item
        return None

    def resume_from(self, previous: Core) -> None:
        """Take over from a lost connection.

        Its unread events are delivered first, followed by a Gap and this connection's first view.
        Messages that the old daemon cannot have received in full are resent ahead of new ones.
        """
        self._take_unsent(previous)
        in_doubt = previous.commits.sent - previous.commits.delivered
        unread: list[EncodedBatch | BatchEvent] = []
        with suppress(IndexError):
            while True:
                # Pop one at a time, because another thread may still be consuming this inbox.
                unread.append(previous.inbox.popleft())
        self.inbox.extendleft(reversed([*unread, Gap(in_doubt)]))
        self._received_bytes += previous.inbox_bytes + _ENTRY_BYTES
        self.members = previous.members

    def has_response(self, request_id: int) -> bool:
        """Return True if the response to a request has arrived."""
        return self._responses.get(request_id) is not None

    def pop_response(self, request_id: int) -> Response | None:
        """Stop tracking a request, and return its response if it has arrived."""
        return self._responses.pop(request_id, None)

    def check_stalled(self, taken: int, waited: float) -> None:
        """Raise ClusterTimeout if a sender is deadlocked because the application is not reading.

        When the inbox is full, the daemon cannot deliver events and stops accepting messages.

        Args:
            taken: The value of `taken_bytes` when the sender started to wait.
            waited: How long the sender has been waiting, in seconds.
        """
        is_full = self.inbox_bytes > CLIENT_INBOX_BYTES_MAX
        if is_full and taken == self._consumed_bytes and waited >= CLIENT_UNREAD_SECONDS_MAX:
            text = (
                "Cannot send because the group's receive buffer is full: read its events "
                "while sending"
            )
            raise ClusterTimeout(text)

    # -- for subclasses ----------------------------------------------------------------------------

    def _declare_replica(self) -> None:  # noqa: B027  libcpg's protocol has no such request
        """Tell the daemon that the group must not wait long for this client if it hangs."""

    @abstractmethod
    def _queued_count(self) -> int:
        """Return the total number of messages queued so far, whether or not they have been sent."""

    @abstractmethod
    def _take_unsent(self, previous: Core) -> None:
        """Move the unsent messages of `previous` to this connection, and adjust both counters."""

    @abstractmethod
    def _queue_join(self) -> None:
        """Queue the request to join the group `name`."""

    @abstractmethod
    def _queue_leave(self) -> None:
        """Queue the request to leave the group."""

    def _new_request_id(self) -> int:
        if len(self._responses) >= CLIENT_PENDING_QUERIES_MAX:
            raise ClusterError(
                CsError.NO_RESOURCES,
                f"Too many pending requests (maximum {CLIENT_PENDING_QUERIES_MAX}): wait for some "
                "to complete",
            )
        self._last_request_id = self._last_request_id + 1 & 0x7FFF_FFFF
        self._responses[self._last_request_id] = None
        return self._last_request_id

    def _on_handshake(self, node_id: NodeId, pid: Pid) -> None:
        me = GroupMember(node_id, pid)
        self.me, self.state = me, State.READY

    def _on_reply(self, error: int) -> None:
        """Handle the daemon's reply to a handshake, join or leave."""
        if error == CsError.OK:
            return
        self.rejection = cs_error(error)
        if self.state is State.JOINING:
            self.state = State.READY
        elif self.state is State.LEAVING:
            self.state = State.JOINED

    def _on_response(self, request_id: int, error: int, body: bytes) -> None:
        if request_id in self._responses:
            self._responses[request_id] = Response(error, body)

    def _on_view(
        self,
        members: Iterable[MemberEntry],
        joined: Iterable[MemberEntry],
        left: Iterable[MemberEntry],
        *,
        quorate: bool | None = None,
    ) -> None:
        self._is_quorate = quorate
        current = tuple(self._intern_member(entry.node_id, entry.pid) for entry in members)
        departed = self._with_reasons(left)
        if self.state is State.LEAVING:
            if self.me in departed:
                self.state = State.LEFT
                self.commits.fail("this process has left the group")
            return
        view = View(current, self._with_reasons(joined), departed, quorate)
        if self.state is State.JOINED:
            self._enqueue(view)
        elif self.state is State.JOINING and self.me in current:
            self.state = State.JOINED
            self.members = self.members or current
            self._received_bytes += _ENTRY_BYTES
            self._handled += 1
            self.inbox.append(view)

    def _on_ring(self, ring: Ring) -> None:
        if self._rings and self.state in (State.JOINING, State.JOINED):
            self._enqueue(ring)

    def _on_batch(
        self, node_id: int, pid: int, batch: memoryview, transitional: bool = False
    ) -> None:
        if self.state is not State.JOINED:
            return
        # Copy the payload now, because the next read overwrites the buffer.
        sender, payload = self._intern_member(node_id, pid), single_payload(batch)
        own = 0
        if pid == self.me.pid and node_id == self.me.node_id:
            own = self._on_self_delivery(
                1 if payload is not None else count_batch(batch), transitional
            )
        if payload is None:
            self._enqueue(EncodedBatch(sender, bytes(batch), transitional), len(batch), own)
        else:
            self._enqueue(Batch(sender, [bytes(payload)], transitional), len(payload), own)

    def _on_self_delivery(self, count: int, transitional: bool = False) -> int:
        """Settle the commits among `count` self-delivered messages, and return `count`."""
        uncertainty = explain_uncertain_commit(transitional=transitional, quorate=self._is_quorate)
        self.commits.settle(self.commits.delivered + count, uncertainty)
        return count

    def _enqueue(
        self, item: EncodedBatch | BatchEvent, length: int = 0, own: int = 0, handled: int = 1
    ) -> None:
        """Append an event to the inbox and update the counters in one atomic step.

        Args:
            item: The event.
            length: The size of its payloads, in bytes.
            own: The number of this process's own messages that it contains.
            handled: The number of frames or libqb events from which it was built.
        """
        self._received_bytes += length + _ENTRY_BYTES
        self.commits.delivered += own
        self._handled += handled
        self.inbox.append(item)

    def _intern_member(self, node_id: int, pid: int) -> GroupMember:
        """Return an interned Member, which saves an allocation and compares by identity."""
        member = self._senders.get((node_id, pid))
        if member is None:
            if len(self._senders) >= CLIENT_SENDERS_MAX:
                self._senders.clear()
            member = GroupMember(NodeId(node_id), Pid(pid))
            self._senders[node_id, pid] = member
        return member

    def _with_reasons(self, entries: Iterable[MemberEntry]) -> dict[GroupMember, Reason]:
        return {
            self._intern_member(node_id, pid): REASONS.get(reason, Reason.UNDEFINED)
            for node_id, pid, reason in entries
        }

    def _check_joined(self) -> None:
        self.check()
        if self.state is not State.JOINED:
            raise UsageError(
                "cannot send to a group that is not joined: use `async with` or call join() first"
            )


class CommitTracker:
    """Counts the messages that a connection has sent and those delivered back to it.

    A connection receives its own messages in the order in which it sent them, so a counter is
    enough to identify each one. Every waiter is notified exactly once, even if one thread is
    sending, another is reading and a third detects a disconnect at the same time.
    """

    __slots__ = ("_failure", "_waiting", "delivered", "sent")

    def __init__(self) -> None:
        self.sent = 0
        self.delivered = 0
        self._waiting: deque[Commit] = deque()
        """Pending commits in sending order. Only the reading thread removes entries."""
        self._failure = ""
        """The reason why no more messages will be delivered, or "" while the connection is alive.
        """

    def watch(self, number: int) -> Commit:
        """Start tracking message `number`, which must not be lower than any pending one."""
        commit = Commit(number)
        self._waiting.append(commit)
        # Checked after the append, so that a concurrent fail() cannot miss this commit.
        if self._failure:
            commit.settle(self._failure)
        return commit

    def settle(self, number: int, uncertainty: str) -> None:
        """Settle all pending commits up to and including `number`. This is idempotent."""
        waiting = self._waiting
        while waiting and waiting[0].number <= number:
            waiting[0].settle(uncertainty)
            waiting.popleft()

    def fail(self, reason: str) -> None:
        """Settle all current and future commits with an unknown outcome."""
        self._failure = self._failure or reason
        for commit in self._waiting.copy():
            commit.settle(reason)


class Commit:
    """A pending commit, identified by the message's sequence number on its connection."""

    __slots__ = ("is_settled", "number", "on_settled", "uncertainty")

    def __init__(self, number: int) -> None:
        self.number = number
        self.is_settled = False
        self.uncertainty = ""
        """Once settled, why the outcome is unknown, or "" if the message is committed."""
        self.on_settled: Callable[[], None] | None = None
        """The waiter's callback, which is called at most once."""

    def settle(self, uncertainty: str) -> None:
        """Record the outcome and notify the waiter. Only the first call has an effect."""
        if self.is_settled:
            return
        self.uncertainty = uncertainty
        self.is_settled = True
        if self.on_settled is not None:
            self.on_settled()


def as_bytes(data: Buffer) -> bytes:
    """Return `data` as immutable bytes, copying if necessary. Raises TypeError for other types."""
    return data if type(data) is bytes else bytes(memoryview(data))


def too_big_error(length: int) -> ClusterError:
    """Return the error for a message that exceeds the size limit."""
    text = f"Message too large: {length} bytes (maximum {MESSAGE_BYTES_MAX})"
    return ClusterError(CsError.TOO_BIG, text)


def version_error(daemon: Announcement) -> ClusterError:
    """Return the exception for a daemon that has no stream protocol level in common with us."""
    return ClusterError(CsError.VERSION, describe_mismatch("unisonod", daemon))


def rejection_error(error: CsError, name: bytes) -> ClusterError:
    """Return the exception for a rejected handshake, or a rejected join or leave of `name`."""
    if error is not CsError.EXIST:
        return error_from_code(error)
    text = f"This process is already a member of group {name.decode(errors='replace')!r}"
    return ClusterError(error, text)


def cs_error(code: int) -> CsError:
    """Convert a number to a CsError. Unknown numbers map to LIBRARY."""
    try:
        return CsError(code)
    except ValueError:
        return CsError.LIBRARY
