"""A process group: join it, send to it, receive from it in the agreed order."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import count, repeat
from types import TracebackType
from typing import Final, Protocol, Self
from weakref import WeakSet

from unisono._base.errors import (
    NOT_HELD,
    ClusterError,
    ClusterTimeout,
    CommitUnknown,
    ConnectionLost,
    CsError,
    UsageError,
)
from unisono._base.ids import RingId
from unisono._base.ring_interface import Buffer
from unisono._base.values import (
    Batch,
    BatchEvent,
    Event,
    Gap,
    Member,
    Message,
    Ring,
    TransitionalMessage,
)
from unisono._client.aio.backend import Connection, Lock, now
from unisono._client.aio.retry import retry
from unisono._client.aio.session import retry_while_busy
from unisono._client.commits import Commit
from unisono._client.core import Added, State

_PATIENCE: Final = frozenset(
    {
        CsError.LIBRARY,
        CsError.TRY_AGAIN,
        CsError.TIMEOUT,
        CsError.BUSY,
        CsError.EXIST,
        CsError.NO_RESOURCES,
    }
)
"""What a rejoin lives through: the daemon is away, busy, forming its ring, or forgetting us yet."""
_BUFFERED: Final = Added.BUFFERED
_BACK_OFF_SECONDS_MAX: Final = 0.5
"""One attempt in five may fail while a daemon starts: no thread shall be silent for seconds."""


_PROBE_NUMBERS: Final = count(1)
"""Makes the name of each probe group unique, because a process can join a group only once."""


class GroupOwner(Protocol):
    """The part of `Node` that its groups use."""

    _timeout: float
    _reconnect: bool
    _groups: WeakSet[Group]

    async def _open_connection(self, deadline: float) -> Connection: ...


class Group:
    """A closed process group; made by `Node.group`, joined by `async with` or `join`.

    Several tasks may send; one should receive. Receive while you send: unread events are buffered
    up to a limit, and beyond it the daemon and finally all senders of the group have to wait. A
    `send` that waits only because its own program does not receive ends with TIMEOUT.
    """

    __slots__ = (
        "__weakref__",
        "_add",
        "_connection",
        "_me",
        "_name",
        "_node",
        "_recovering",
        "_rings",
        "_rounds",
        "_unread",
        "_on_lost",  # only with an event loop
    )

    def __init__(self, node: GroupOwner, name: bytes, *, rings: bool) -> None:
        self._node = node
        self._name = name
        self._rings = rings
        self._connection: Connection | None = None
        self._add: Callable[[Buffer, bool], Added] = _refuse
        self._me: Member | None = None
        self._unread: deque[Iterator[Message]] = deque()
        """What is left of batches that are read one by one; with several readers, of several."""
        self._recovering = Lock()
        self._rounds: Rounds | None = None
        self._on_lost: Callable[[], object] = lambda: None  # only with an event loop

    # -- membership --------------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        await self.join()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        # A daemon that is gone, or too busy to answer, takes us out of the group by itself.
        with suppress(ConnectionLost, ClusterTimeout):
            await self.leave()

    async def join(self) -> None:
        """Join; done when the view that contains this process has arrived (and waits to be read).

        ClusterError EXIST (this process is in the group already), NAME_TOO_LONG, ACCESS, TIMEOUT.
        """
        if self._connection is not None:
            raise UsageError("joined already")
        self._use(await self._enter(now() + self._node._timeout))

    async def leave(self) -> None:
        """Leave; done when the group has seen it. Unread events are discarded, iteration ends."""
        connection = self._connection
        if connection is None:
            return
        core = connection.core
        try:
            if core.state is State.JOINED:
                deadline = now() + self._node._timeout
                await retry_while_busy(
                    connection, core.leave, lambda: core.state is State.LEFT, deadline
                )
        finally:
            self.close()

    def close(self) -> None:
        """Close the connection at once: the other members see this process as ended."""
        connection, self._connection = self._connection, None
        self._add = _refuse
        self._unread.clear()
        self._node._groups.discard(self)
        rounds, self._rounds = self._rounds, None
        if rounds is not None:
            rounds.close()
        if connection is not None:
            connection.close()

    @property
    def name(self) -> bytes:
        """The group's name."""
        return self._name

    @property
    def me(self) -> Member:
        """This process as the group knows it; UsageError before the first join."""
        if self._me is None:
            raise UsageError("join the group first")
        return self._me

    @property
    def members(self) -> tuple[Member, ...]:
        """The members as of the last view received from this object (at first, the join's)."""
        return () if self._connection is None else self._connection.core.members

    # -- sending -----------------------------------------------------------------------------------

    async def send(self, data: Buffer, *, safe: bool = False) -> None:
        """Send one message of at most 1 MiB; returns when it is queued in this process.

        The message is lost if the local daemon dies before it has sent it: `commit` messages that
        must not get lost. `send` waits only while the queue is full. ClusterError TOO_BIG;
        ConnectionLost; UsageError when not joined.

        `safe`: no member receives the message before every member of the ring has it. But when the
        membership changes, the last messages are delivered to the members that are still connected,
        before a View names them. Such a message has `transitional` set; perhaps only you have it.

        If `send` is cancelled, the message may be queued already, and is then sent.
        """
        try:
            added = self._add(data, safe)
        except ConnectionLost:
            await self._recover(self._connection)
            return await self.send(data, safe=safe)
        if added is not _BUFFERED:
            await self._flush(self._connection, added)
            if added is Added.REFUSED:
                await self.send(data, safe=safe)

    async def commit(self, data: Buffer) -> None:
        """Send one message; returns when it cannot get lost any more.

        Every member of the view has it then, and the view is quorate. CommitUnknown if that is not
        certain; its description says what to do next. Other errors are those of `send`, and mean
        that nothing was sent.

        Many tasks can commit at the same time; this is faster than one after the other. The message
        is also among the events of this group, perhaps later. `commit` works while nobody receives
        them, until 4 MiB are unread. Over libqb it needs two more messages and does not know about
        quorum; with Corosync, a message that is lost twice at the wrong moment goes unnoticed.
        """
        ring = await self._find_ring()
        connection, added, commit = await self._add_commit(data)
        try:
            if added is Added.FULL or (added is Added.FIRST and not connection.flush_soon()):
                await connection.flush()
            await connection.settle(commit)
            doubt = commit.doubt or (NOT_HELD if await self._find_ring() != ring else "")
        except ClusterError as reason:
            raise CommitUnknown(str(reason)) from reason
        if doubt:
            raise CommitUnknown(doubt)

    async def _find_ring(self) -> RingId | None:
        """The ring that orders messages now, if the daemon does not tell what they are worth."""
        connection = self._connection
        if connection is None or connection.core.tells_worth:
            return None
        if self._rounds is None:
            self._rounds = Rounds(self._node)
        return await self._rounds.find_ring()

    async def _add_commit(self, data: Buffer) -> tuple[Connection, Added, Commit]:
        while True:
            connection = self._connection
            if connection is None:
                _refuse(data, True)
            else:
                try:
                    added, commit = connection.order(partial(connection.core.commit, data))
                    if added is not Added.REFUSED:
                        return connection, added, commit
                    await connection.flush()
                except ConnectionLost:
                    await self._recover(connection)

    async def send_many(self, payloads: Sequence[Buffer], *, safe: bool = False) -> None:
        """Send messages in order: cheaper than one `send` each, with the same waiting."""
        start = 0
        while start < len(payloads):
            connection = self._connection
            if connection is None:
                _refuse(b"", False)
                return
            try:
                start = connection.add_many(payloads, start, safe)
            except ConnectionLost:
                await self._recover(connection)
            else:
                added = Added.FULL if start < len(payloads) else Added.FIRST
                await self._flush(connection, added)

    async def _flush(self, connection: Connection | None, added: Added) -> None:
        """Send what is complete. If so configured, a lost daemon is found again and gets the rest.

        Else ConnectionLost, as when the message is added.
        """
        while connection is not None:
            try:
                if added is not Added.FIRST or not connection.flush_soon():
                    await connection.flush()
                return
            except ConnectionLost:
                await self._recover(connection)
            connection, added = self._connection, Added.FULL

    # -- receiving ---------------------------------------------------------------------------------

    def __aiter__(self) -> AsyncGenerator[Event, None]:
        """Events one by one; ends when the group is left. After a `break`, a new loop continues."""
        return self._events()

    async def _events(self) -> AsyncGenerator[Event, None]:
        while True:
            for messages in tuple(self._unread):
                for message in messages:
                    yield message
                self._forget(messages)
            item = await self._take(None)
            if item is None:
                return
            if isinstance(item, Batch):
                self._unread.append(_split(item))
            else:
                yield item

    def _forget(self, messages: Iterator[Message]) -> None:
        with suppress(ValueError):  # another thread read the last of them, too
            self._unread.remove(messages)

    async def batches(self) -> AsyncGenerator[BatchEvent, None]:
        """Events, with the messages in batches as they were sent: the fastest way to receive."""
        while True:
            for messages in tuple(self._unread):
                if rest := list(messages):
                    first = rest[0]
                    yield Batch(first.sender, [each.data for each in rest], first.transitional)
                self._forget(messages)
            item = await self._take(None)
            if item is None:
                return
            yield item

    async def next(self, timeout: float | None = None) -> Event:
        """The next event; TimeoutError after `timeout` seconds; UsageError when not joined."""
        deadline = None if timeout is None else now() + timeout
        while True:
            for messages in tuple(self._unread):
                for message in messages:
                    return message
                self._forget(messages)
            try:
                item = await self._take(deadline)
            except ClusterTimeout:
                raise ClusterTimeout(f"no group event received within {timeout} seconds") from None
            if item is None:
                raise UsageError("not in the group: there is no next event")
            if not isinstance(item, Batch):
                return item
            self._unread.append(_split(item))

    async def _take(self, deadline: float | None) -> BatchEvent | None:
        """The next event with messages still together; None when the group is left."""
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
                self._on_lost()  # only with an event loop
                await self._recover(connection)
            else:
                await connection.progress(seen, deadline)

    # -- finding the daemon, and finding it again --------------------------------------------------

    def _use(self, connection: Connection) -> None:
        self._connection = connection
        self._add = connection.add
        self._me = connection.core.me
        self._node._groups.add(self)

    async def _enter(self, deadline: float) -> Connection:
        connection = await self._node._open_connection(deadline)
        core = connection.core
        try:
            await retry_while_busy(
                connection,
                lambda: core.join(self._name, rings=self._rings),
                lambda: core.state is State.JOINED,
                deadline,
            )
        except BaseException:
            connection.close()
            raise
        return connection

    async def _recover(self, lost: Connection | None) -> None:
        """Rejoin after `lost`, if so configured; else ConnectionLost. One does it for all."""
        if lost is None:
            return
        if not self._node._reconnect or lost.core.is_foreign:
            lost.core.check()
        async with self._recovering:
            await retry(
                partial(self._rejoin, lost),
                lambda error: error.code in _PATIENCE,
                None,
                delay_max=_BACK_OFF_SECONDS_MAX,
            )

    async def _rejoin(self, lost: Connection) -> None:
        """Replace the connection `lost` with a new one, unless that has already happened."""
        if self._connection is not lost or lost.core.state is not State.LOST:
            return
        replacement = await self._enter(now() + self._node._timeout)
        if self._connection is not lost:  # the group was closed in the meantime
            replacement.close()
            return
        # Taking the write lock waits for senders that are still using the lost connection.
        lost.order(partial(replacement.core.continue_after, lost.core))
        self._use(replacement)
        lost.close()
        with suppress(ConnectionLost):  # the next operation detects the loss again
            replacement.flush_soon()


class Rounds:
    """A private group, joined when it is needed first."""

    __slots__ = ("_group", "_is_joined", "_ring", "_turn")

    def __init__(self, node: GroupOwner) -> None:
        self._group = Group(node, b"unisono/commit/%d" % next(_PROBE_NUMBERS), rings=True)
        self._is_joined = False
        self._ring: RingId | None = None
        self._turn = Lock()

    async def find_ring(self) -> RingId | None:
        """The ring on which a message that is sent now is ordered. Errors of `send` and `join`."""
        async with self._turn:
            if not self._is_joined:
                await self._group.join()
                self._is_joined = True
            await self._group.send(b"round", safe=True)
            while True:
                match await self._group.next():
                    case Ring(ring_id):
                        self._ring = ring_id
                    case Message():
                        return self._ring
                    case Gap(in_doubt) if in_doubt:
                        await self._group.send(b"round", safe=True)
                    case _:
                        pass

    def close(self) -> None:
        """End it."""
        self._group.close()


def _split(batch: Batch) -> Iterator[Message]:
    kind = TransitionalMessage if batch.transitional else Message
    return map(kind, repeat(batch.sender), batch.payloads)


def _refuse(_data: Buffer, _safe: bool) -> Added:
    raise UsageError("not in the group: join first (`async with`), and do not send after leaving")
