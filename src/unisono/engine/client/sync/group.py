# Generated from ../aio/group.py by tools/generate_blocking.py.
"""Process groups: joining, sending, and receiving events in total order."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import partial
from itertools import count, repeat
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Final, Protocol, Self
from weakref import WeakSet

from unisono._base.durations import to_seconds
from unisono._base.errors import (
    REASON_RING_CHANGED,
    ClusterError,
    ClusterTimeout,
    CommitUnknown,
    ConnectionLost,
    CsError,
    UsageError,
    explain_uncertain_commit,
)
from unisono._base.ids import Buffer, RingId
from unisono._base.inline_calls import run_inline
from unisono._os import forks
from unisono.engine.client.core import AddResult, Commit, State
from unisono.engine.client.sync.backend import Connection, Lock, now, open_blocking
from unisono.engine.client.sync.retry import is_try_again, retry
from unisono.engine.client.sync.session import query_once, retry_while_busy
from unisono.engine.values import (
    Batch,
    BatchEvent,
    Event,
    Gap,
    GroupMember,
    Message,
    Ring,
    TransitionalMessage,
)

if TYPE_CHECKING:
    from unisono.engine.client.quorum_watch import QuorumWatch

_TRANSIENT_ERRORS: Final = frozenset(
    {
        CsError.LIBRARY,
        CsError.TRY_AGAIN,
        CsError.TIMEOUT,
        CsError.BUSY,
        CsError.EXIST,
        CsError.NO_RESOURCES,
    }
)
"""Errors after which a rejoin is retried.

They occur while the daemon is down, busy or forming its ring, or has not yet removed the old
membership of this process.
"""
_BUFFERED: Final = AddResult.BUFFERED
_BACK_OFF_SECONDS_MAX: Final = 0.5
"""The longest pause between attempts to rejoin. It is short so that a restart is noticed soon."""


_PROBE_NUMBERS: Final = count(1)
"""Makes the name of each probe group unique, because a process can join a group only once."""


class GroupOwner(Protocol):
    """The part of `Node` that its groups use."""

    _directory: Path | None
    _timeout: float
    _reconnect: bool
    _groups: WeakSet[Group]

    def _open_connection(self, deadline: float) -> Connection: ...


class Group:
    """A closed process group whose members all receive the same messages in the same order.

    Create a group with `Cluster.group`, and join it with `with` or `join`. Iterating over it
    yields `Message`, `View`, `Ring` and `Gap` events.

    Several threads may send concurrently, but only one should receive. Keep receiving while you
    send: a member that falls far behind slows down the senders, and one that stops receiving is
    eventually disconnected. A send that has been stalled for 30 seconds by this process's own
    unread events raises `ClusterTimeout`.

    This class is thread-safe.

    Example:
        >>> with cluster.group("orders") as group:
        ...     group.send(b"hello")
        ...     for event in group:
        ...         if isinstance(event, unisono.Message):
        ...             break
        >>> event.data
        b'hello'
    """

    __slots__ = (
        "__weakref__",
        "_add",
        "_connection",
        "_is_replica",
        "_me",
        "_name",
        "_node",
        "_reconnect_lock",
        "_ring_probe",
        "_rings",
        "_unread",
    )

    def __init__(self, node: GroupOwner, name: bytes, *, rings: bool) -> None:
        self._node = node
        self._name = name
        self._rings = rings
        self._is_replica = False
        self._connection: Connection | None = None
        self._add: Callable[[Buffer, bool], AddResult] = _raise_not_joined
        self._me: GroupMember | None = None
        self._unread: deque[Iterator[Message]] = deque()
        """Iterators over partly consumed batches. There can be one per concurrent reader."""
        self._reconnect_lock = Lock()
        self._ring_probe: RingProbe | None = None

    # -- membership --------------------------------------------------------------------------------

    def __enter__(self) -> Self:
        self.join()
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        # A daemon that is gone or unresponsive removes this member once it sees the disconnect.
        with suppress(ConnectionLost, ClusterTimeout):
            self.leave()

    def join(self) -> None:
        """Join the group, and wait for the first view that includes this process.

        That view remains queued as an event.

        Raises:
            ClusterError: With code EXIST if this process is already a member, NAME_TOO_LONG if the
                name exceeds 128 bytes, or ACCESS if the daemon denies access.
            ClusterTimeout: If the node's timeout expires.
            ConnectionLost: If the daemon is not running.
            UsageError: If this object has already joined.
        """
        if self._connection is not None:
            raise UsageError(f"group {self._name!r} is already joined")
        self._reconnect_lock = Lock()  # a thread of the parent process may have held the last
        self._adopt(self._connect_and_join(now() + self._node._timeout))

    def leave(self) -> None:
        """Leave the group, and wait for the view that confirms it.

        Unread events are discarded and iteration ends. The connection is closed even if an
        exception is raised. This does nothing if the group is not joined.

        Raises:
            ClusterTimeout: If the node's timeout expires.
            ConnectionLost: If the daemon is lost in the meantime.
        """
        forks.check()
        connection = self._connection
        if connection is None:
            return
        core = connection.core
        try:
            if core.state is State.JOINED:
                deadline = now() + self._node._timeout
                retry_while_busy(connection, core.leave, lambda: core.state is State.LEFT, deadline)
        finally:
            self.close()

    def close(self) -> None:
        """Disconnect immediately, without leaving. The other members see `Reason.PROCDOWN`."""
        forks.check()
        connection, self._connection = self._connection, None
        self._add = _raise_not_joined
        self._unread.clear()
        self._node._groups.discard(self)
        probe, self._ring_probe = self._ring_probe, None
        if probe is not None:
            probe.close()
        if connection is not None:
            connection.close()

    @property
    def name(self) -> bytes:
        """The name of the group."""
        return self._name

    @property
    def me(self) -> GroupMember:
        """This process's identity in the group. Raises `UsageError` before the first join."""
        if self._me is None:
            raise UsageError("the member identity is not known until the group has been joined")
        return self._me

    @property
    def members(self) -> tuple[GroupMember, ...]:
        """The members in the last view that you have received, or initially in the join view.

        The tuple is empty if the group is not joined.
        """
        return () if self._connection is None else self._connection.core.members

    # -- sending -----------------------------------------------------------------------------------

    def send(self, data: Buffer, *, safe: bool = False) -> None:
        """Send a message to all members of the group, including this process.

        This waits only while the send buffer is full. The message is lost if the local daemon
        crashes before transmitting it; use `commit` for messages that must not be lost.

        If a signal handler raises an exception during `send`, the group remains usable. The message
        is either sent whole, by the next call at the latest, or not at all.

        Args:
            data: The payload, a bytes-like object of at most 1 MiB.
            safe: Whether to delay delivery until every node on the ring has the message. During a
                membership change it may still be delivered to fewer members, possibly only to the
                sender. It then has `transitional` set.

        Raises:
            ClusterError: With code TOO_BIG, if the payload exceeds 1 MiB.
            ClusterTimeout: If sending is stalled because this process is not reading its events.
            ConnectionLost: If the daemon is lost and the node does not reconnect.
            UsageError: If the group is not joined.
        """
        try:
            added = self._add(data, safe)
        except ConnectionLost:
            self._recover(self._connection)
            return self.send(data, safe=safe)
        if added is not _BUFFERED:
            self._flush(self._connection, added)
            if added is AddResult.REFUSED:
                self.send(data, safe=safe)

    def commit(self, data: Buffer) -> None:
        """Send a message and wait until every member of a quorate view has it.

        The message is also delivered as an ordinary event, possibly after this method returns. It
        is not necessary to receive events in the meantime, unless 4 MiB of them are unread.
        Concurrent commits from several threads are faster than sequential ones.

        Over libqb, a commit costs two extra messages. With Corosync, it can fail to notice a
        message that is lost twice at an unfortunate moment.

        Args:
            data: The payload, a bytes-like object of at most 1 MiB.

        Raises:
            CommitUnknown: If the message may or may not have been delivered.
            ClusterError: For the same reasons as `send`. The message has not been sent.
            UsageError: If the group is not joined, or the daemon has no quorum provider although it
                is not the only configured node. The message has not been sent.
        """
        probe, ring = self._prepare_commit()
        connection, added, commit = self._add_commit(data)
        try:
            if added is AddResult.FULL or (
                added is AddResult.FIRST and not connection.flush_soon()
            ):
                connection.flush()
            connection.wait_for_commit(commit)
            uncertainty = commit.uncertainty or (probe.confirm(ring) if probe else "")
        except ClusterError as reason:
            raise CommitUnknown(str(reason)) from reason
        if uncertainty:
            raise CommitUnknown(uncertainty)

    def _prepare_commit(self) -> tuple[RingProbe | None, RingId | None]:
        """Refuse a daemon without a quorum provider. Over libqb, return the probe and the ring."""
        if (connection := self._connection) is None:
            return None, None
        _check_process(connection)
        if connection.core.reports_transitional_delivery:
            connection.core.check_quorum_provider()
            return None, None
        probe = self._ring_probe = self._ring_probe or RingProbe(self._node)
        return probe, probe.prepare()

    def _add_commit(self, data: Buffer) -> tuple[Connection, AddResult, Commit]:
        while True:
            connection = self._connection
            if connection is None:
                _raise_not_joined(data, True)
            else:
                try:
                    added, commit = connection.run_locked(partial(connection.core.commit, data))
                    if added is not AddResult.REFUSED:
                        return connection, added, commit
                    connection.flush()
                except ConnectionLost:
                    self._recover(connection)

    def send_many(self, payloads: Sequence[Buffer], *, safe: bool = False) -> None:
        """Send several messages in order, more efficiently than by calling `send` for each.

        Args:
            payloads: The payloads, each a bytes-like object of at most 1 MiB.
            safe: Whether to use safe delivery, as described for `send`.

        Raises:
            ClusterError: For the same reasons as `send`. Earlier messages may have been queued.
            UsageError: If the group is not joined.
        """
        start = 0
        while start < len(payloads):
            connection = self._connection
            if connection is None:
                _raise_not_joined(b"", False)
                return
            try:
                start = connection.add_many(payloads, start, safe)
            except ConnectionLost:
                self._recover(connection)
            else:
                added = AddResult.FULL if start < len(payloads) else AddResult.FIRST
                self._flush(connection, added)

    def _flush(self, connection: Connection | None, added: AddResult) -> None:
        """Flush as `added` requires. If the daemon is lost, reconnect or raise ConnectionLost."""
        while connection is not None:
            _check_process(connection)
            try:
                if added is not AddResult.FIRST or not connection.flush_soon():
                    connection.flush()
                return
            except ConnectionLost:
                self._recover(connection)
            connection, added = self._connection, AddResult.FULL

    # -- receiving ---------------------------------------------------------------------------------

    def __iter__(self) -> Generator[Event, None]:
        """Iterate over the events until the group is left. A new loop resumes after a `break`."""
        return self._events()

    def _events(self) -> Generator[Event, None]:
        while True:
            for messages in self._list_unread():
                yield from messages
                self._drop_iterator(messages)
            item = self._take(None)
            if item is None:
                return
            if isinstance(item, Batch):
                self._unread.append(_split(item))
            else:
                yield item

    def _list_unread(self) -> tuple[Iterator[Message], ...]:
        if self._unread and self._connection is not None:
            _check_process(self._connection)
        return tuple(self._unread)

    def _drop_iterator(self, messages: Iterator[Message]) -> None:
        with suppress(ValueError):  # another reader has already removed it
            self._unread.remove(messages)

    def batches(self) -> Generator[BatchEvent, None]:
        """Iterate over the events, with consecutive messages of one sender grouped in batches.

        This is the fastest way to receive. Iteration ends when the group is left.

        Yields:
            `Batch`, `View`, `Ring` and `Gap` events, in order.

        Raises:
            ConnectionLost: If the daemon is lost and the node does not reconnect.
        """
        while True:
            for messages in self._list_unread():
                if rest := list(messages):
                    first = rest[0]
                    yield Batch(
                        first.sender, [message.data for message in rest], first.transitional
                    )
                self._drop_iterator(messages)
            item = self._take(None)
            if item is None:
                return
            yield item

    def next(self, timeout: float | timedelta | None = None) -> Event:
        """Wait for the next event and return it.

        Args:
            timeout: Maximum time to wait, in seconds. None waits indefinitely. The limit does not
                apply while the group is reconnecting.

        Returns:
            A `Message`, `View`, `Ring` or `Gap`.

        Raises:
            ClusterTimeout: If no event arrives in time. This is also a `TimeoutError`.
            ConnectionLost: If the daemon is lost and the node does not reconnect.
            UsageError: If the group is not joined.
        """
        timeout = to_seconds(timeout)
        deadline = None if timeout is None else now() + timeout
        while True:
            for messages in self._list_unread():
                for message in messages:
                    return message
                self._drop_iterator(messages)
            try:
                item = self._take(deadline)
            except ClusterTimeout:
                raise ClusterTimeout(f"no group event received within {timeout} seconds") from None
            if item is None:
                raise UsageError("cannot receive from a group that is not joined")
            if not isinstance(item, Batch):
                return item
            self._unread.append(_split(item))

    def _take(self, deadline: float | None) -> BatchEvent | None:
        """Wait for the next batch or other event. Return None once the group has been left."""
        forks.check()
        while True:
            connection = self._connection
            if connection is None:
                return None
            core = connection.core
            seen = core.version
            item = core.take()
            if item is not None:
                connection.resume()
                return item
            if core.state is State.LEAVING or core.state is State.LEFT:
                return None
            if core.state is State.LOST:
                self._recover(connection)
            else:
                connection.wait_for_change(seen, deadline)

    # -- connecting and reconnecting ---------------------------------------------------------------

    def _adopt(self, connection: Connection) -> None:
        self._connection = connection
        self._add = connection.add
        self._me = connection.core.me
        self._node._groups.add(self)

    def _connect_and_join(self, deadline: float) -> Connection:
        connection = self._node._open_connection(deadline)
        core = connection.core
        try:
            # Replicas count their own majority, and a simulated ring always has a provider.
            if core.reports_transitional_delivery and not (self._is_replica or run_inline.get()):
                response = query_once(connection, lambda x: x.request_status(), deadline)
                status = json.loads(response.body)
                core.lacks_quorum_provider = "votes" not in status and len(status["nodes"]) != 1
            retry_while_busy(
                connection,
                lambda: core.join(self._name, rings=self._rings, is_replica=self._is_replica),
                lambda: core.state is State.JOINED,
                deadline,
            )
        except BaseException:
            connection.close()
            raise
        return connection

    def _recover(self, lost: Connection | None) -> None:
        """Rejoin after losing a connection, or raise ConnectionLost if reconnecting is disabled.

        Concurrent callers share a single rejoin.
        """
        if lost is None:
            return
        if not self._node._reconnect or lost.core.is_inherited:
            lost.core.check()
        with self._reconnect_lock:
            retry(
                partial(self._rejoin, lost),
                lambda error: error.code in _TRANSIENT_ERRORS,
                None,
                delay_max=_BACK_OFF_SECONDS_MAX,
            )

    def _rejoin(self, lost: Connection) -> None:
        """Replace the connection `lost` with a new one, unless that has already happened."""
        if self._connection is not lost or lost.core.state is not State.LOST:
            return
        replacement = self._connect_and_join(now() + self._node._timeout)
        if self._connection is not lost:  # the group was closed in the meantime
            replacement.close()
            return
        # Taking the write lock waits for senders that are still using the lost connection.
        lost.run_locked(partial(replacement.core.resume_from, lost.core))
        self._adopt(replacement)
        lost.close()
        with suppress(ConnectionLost):  # the next operation detects the loss again
            replacement.flush_soon()


class RingProbe:
    """Detects ring changes and a lack of quorum over libqb, whose groups report neither.

    The probe sends a message to a private single-member group and notes the ring on which it was
    ordered. Anything ordered between two probes on the same ring was ordered on that ring too. The
    quorum service then says whether that ring is quorate.
    """

    __slots__ = ("_group", "_is_joined", "_lock", "_node", "_quorum", "_ring")

    def __init__(self, node: GroupOwner) -> None:
        self._group = Group(node, b"unisono/commit/%d" % next(_PROBE_NUMBERS), rings=True)
        self._is_joined = False
        self._ring: RingId | None = None
        self._lock = Lock()
        self._node = node
        self._quorum: QuorumWatch | None = None

    def prepare(self) -> RingId | None:
        """Return the current ring. Raises UsageError if the daemon has no quorum provider."""
        from unisono.engine.client.quorum_watch import open_for_commits  # lazy: only over libqb

        ring = self.current_ring()
        with self._lock:
            if self._quorum is not None:
                self._quorum.read()  # this notices that the daemon has been restarted
            if self._quorum is None or not self._quorum.is_open:
                attempt = partial(open_blocking, partial(open_for_commits, self._node._directory))
                self._quorum = retry(attempt, is_try_again, now() + self._node._timeout)
                if self._group._connection is None:  # it was closed in the meantime
                    self._quorum.close()
        return ring

    def confirm(self, ring: RingId | None) -> str:
        """Return why a message that was sent after `prepare` may not be committed, or ""."""
        if ring is None or self.current_ring() != ring:
            return REASON_RING_CHANGED
        return retry(partial(self._read_quorum, ring), is_try_again, now() + self._node._timeout)

    def _read_quorum(self, ring: RingId) -> str:
        with self._lock:
            quorum = self._quorum
            assert quorum is not None
            quorum.read()
            if (latest := quorum.latest) is None and not quorum.is_open:
                raise ConnectionLost("the connection to the daemon's quorum service was lost")
        if not quorum.has_provider:
            return ""
        # A new ring can deliver messages before its votes are counted. The old count says nothing.
        if latest is None or latest.ring_seq < ring.seq:
            raise ClusterError(CsError.TRY_AGAIN, "the daemon has not counted the ring's votes")
        return explain_uncertain_commit(
            transitional=latest.ring_seq > ring.seq, quorate=latest.quorate
        )

    def current_ring(self) -> RingId | None:
        """Return the ring on which a message sent now is ordered. Joins the group on first use."""
        with self._lock:
            if not self._is_joined:
                self._group.join()
                self._is_joined = True
            self._group.send(b"round", safe=True)
            while True:
                match self._group.next():
                    case Ring(ring_id):
                        self._ring = ring_id
                    case Message():
                        return self._ring
                    case Gap(in_doubt) if in_doubt:
                        self._group.send(b"round", safe=True)
                    case _:
                        pass

    def close(self) -> None:
        """Close the private group and the connection to the quorum service."""
        self._group.close()
        if self._quorum is not None:
            self._quorum.close()


def _check_process(connection: Connection) -> None:
    """Raise UsageError in a forked child: the membership is its parent's."""
    forks.check()
    if connection.core.is_inherited:
        connection.core.check()


def _split(batch: Batch) -> Iterator[Message]:
    message_type = TransitionalMessage if batch.transitional else Message
    return map(message_type, repeat(batch.sender), batch.payloads)


def _raise_not_joined(_data: Buffer, _safe: bool) -> AddResult:
    raise UsageError("cannot send to a group that is not joined: use `with` or call join() first")
