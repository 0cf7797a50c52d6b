"""State machine replication for asyncio.

`ReplicaDriver` connects a `ReplicaCore`, which makes all protocol decisions, to a process group,
with one task for each direction. `Replica` is the public interface to it. An operation is committed
once every member of a quorate view has received it while in sync.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Final, TypeAlias

from unisono._base.errors import ClusterError, CommitUnknown, CsError, UsageError, WireError
from unisono._base.ids import NodeId, Pid
from unisono._base.values import Batch, Gap, Member, Ring, View
from unisono._linux.entropy import random_bytes
from unisono.replicated._aio.interfaces import GroupProvider, OrderedGroup
from unisono.replicated._core.replica import ReplicaCore
from unisono.replicated._core.round_messages import NAME_BYTES
from unisono.replicated._core.state import Merge, State, Synced, Waiting

EVICTION_TIMEOUT_SECONDS: Final = 10.0
"""How long an unresponsive replica may stall the group before it is evicted."""
EVICTION_CHECKS: Final = 4
CHUNK_INTERVAL_SECONDS: Final = 0.03
"""Delay between snapshot chunks while operations are being applied, to keep their latency low."""
Watch: TypeAlias = Callable[[View | Ring | Gap | Synced | Waiting], object]
CommitCallback: TypeAlias = Callable[[CommitUnknown | None], object]
"""Called with None when an operation commits, or with CommitUnknown if its outcome is unknown."""


@asynccontextmanager
async def replicate(
    node: GroupProvider,
    name: str | bytes,
    state: State,
    *,
    merge: Merge | None = None,
    nodes: int | None = None,
    watch: Watch | None = None,
) -> AsyncGenerator[Replica, None]:
    """Replicate a state machine among all processes that use the same name.

    Use this with `async with`, on a node connected with `reconnect=True`.

    A new state starts only once there is a replica on every node; until then, `Replica.commit`
    waits. This prevents a replica that restarts before the others from treating its empty state as
    the newest. Afterwards, a majority of the nodes is enough.

    Args:
        node: An open node.
        name: The name of the process group.
        state: The local state, which must start out equal in all replicas. It needs three methods:
            `apply(operation)` changes it deterministically, `snapshot()` returns it as an iterable
            of bytes, and `restore(records)` replaces it with another replica's snapshot.
        merge: Called with another partition's snapshot if both partitions have changed the state,
            which is possible without a quorum provider. All replicas make these calls in the same
            order. If None, the newest state wins. Either all replicas pass this or none does.
        nodes: The number of nodes that hold a replica. Defaults to all configured nodes. Passing 1
            asserts that no other replica has any state.
        watch: Called with each `View`, `Ring`, `Gap`, `Synced` and `Waiting` event.

    Yields:
        The local `Replica`.

    Raises:
        ConnectionLost: If the connection to the daemon is lost and not restored.
    """
    if nodes is None:
        nodes = await count_nodes(node)
    async with node.group(name, rings=True) as group:
        core = ReplicaCore(group.me, random_bytes(NAME_BYTES), state, merge, nodes_needed=nodes)
        driver = ReplicaDriver(group, core, watch or (lambda event: None))
        async with driver.run():
            yield Replica(driver)


async def count_nodes(node: GroupProvider) -> int:
    """Return the number of configured nodes, or 0 if the daemon cannot report it, as over libqb."""
    try:
        return len((await node.status()).get("nodes", ()))
    except ClusterError as reason:
        if reason.code != CsError.NOT_SUPPORTED:
            raise
        return 0


class Replica:
    """The local replica of a state machine, created by `replicate`.

    It is not thread-safe, but any number of tasks may use it concurrently.

    Example:
        >>> class Log(list):
        ...     apply = list.append
        ...
        ...     def snapshot(self):
        ...         return list(self)
        ...
        ...     def restore(self, records):
        ...         self[:] = records
        >>> log = Log()
        >>> async with unisono.replicate(node, "log", log) as replica:
        ...     await replica.commit(b"first", b"second")
        >>> log
        [b'first', b'second']
    """

    def __init__(self, driver: ReplicaDriver) -> None:
        self._driver = driver
        self._core = driver.core

    @property
    def is_synced(self) -> bool:
        """Whether all members have the same state and accept operations."""
        return self._core.is_synced

    @property
    def count(self) -> int:
        """The number of operations that have been applied to the state."""
        return self._core.count

    @property
    def order(self) -> str:
        """A hex digest of the applied operations and their order, for comparing replicas."""
        return self._core.chain.hex()

    @property
    def writer(self) -> Member | None:
        """The authenticated sender of the operation being applied, for use within `apply`."""
        writer = self._core.writer
        return None if writer is None else Member(NodeId(writer[0]), Pid(writer[1]))

    @property
    def round_name(self) -> bytes:
        """An opaque identifier that changes with each view change.

        An operation written before a view change may be applied after it. If an operation depends
        on the membership, include this value in it and compare the two in `apply`.
        """
        return self._core.round_name

    @property
    def is_full(self) -> bool:
        """Whether the buffer of pending operations is full, so that `commit` would wait."""
        return self._core.is_full

    def write(self, *operations: bytes) -> asyncio.Future[None]:
        """Submit operations without waiting, even if `is_full` is True.

        Args:
            *operations: The operations to apply in all replicas, in order.

        Returns:
            A future that completes when the operations are committed, or fails with `CommitUnknown`
            if the replica stops first.

        Raises:
            ClusterError: With code TOO_BIG, if an operation exceeds the message size limit.
            UsageError: If the replica has stopped.
        """
        future = asyncio.get_running_loop().create_future()
        self._driver.submit_operations(operations or (b"",), partial(_finish, future))
        return future

    async def commit(self, *operations: bytes) -> None:
        """Apply operations in all replicas and wait until they are committed.

        On return, every member has received the operations and the local state reflects them, along
        with everything committed before the call. Call it without arguments to avoid a stale read.

        The call waits while there is no quorum and during state transfers. If it is cancelled, the
        operations may still be applied.

        Args:
            *operations: The operations to apply, in order. Passing several is faster than separate
                calls but is not atomic: other writers' operations may be interleaved.

        Raises:
            ClusterError: With code TOO_BIG, if an operation exceeds the message size limit.
            CommitUnknown: If the replica stops before the outcome is known.
            UsageError: If the replica has already stopped.
        """
        if self._core.is_full:
            await self._driver.wait_for_space()
        await asyncio.shield(self.write(*operations))

    def verify(self) -> None:
        """Start comparing the contents of all replicas, and repair any that have diverged.

        A replica that differs from the majority receives the majority's state. This call does not
        wait; the result is passed to `watch` as `Synced.copied_to`.
        """
        self._driver.verify()


class ReplicaDriver:
    """Exchanges a `ReplicaCore`'s messages with its process group."""

    def __init__(
        self,
        group: OrderedGroup,
        core: ReplicaCore,
        watch: Watch,
        *,
        is_live: bool = False,
        needs_quorum: bool = True,
    ) -> None:
        """`is_live` means that the core tracks commits itself, as it does for objects."""
        self._is_live = is_live
        self._needs_quorum = needs_quorum
        self._group = group
        self.core = core
        self._watch = watch
        self._loop = asyncio.get_running_loop()
        self._last_chunk = -1, 0.0
        """The operation count when the last snapshot chunk was sent, and when the next is due."""
        self._changed = asyncio.Event()
        """Set when there may be something to send or confirm."""
        self._waiting: deque[tuple[int, CommitCallback]] = deque()
        """Pending operation numbers and their callbacks, in order."""
        self.state_changed = asyncio.Event()
        """Set whenever the state may have changed, to wake the log writer."""
        self.stopped = asyncio.Event()
        """Set when the replica has stopped."""

    def submit_operations(self, operations: Sequence[bytes], callback: CommitCallback) -> None:
        """Submit operations, and call `callback` as soon as the last one is committed."""
        if self.stopped.is_set():
            raise UsageError("cannot submit operations: the replica has stopped")
        self._waiting.append((self.core.write(*operations), callback))
        self._changed.set()

    async def wait_for_space(self) -> None:
        """Wait until the core accepts more operations or the replica has stopped."""
        while self.core.is_full and not self.stopped.is_set():
            space = asyncio.get_running_loop().create_future()
            self._waiting.appendleft((self._waiting[0][0], partial(_finish, space)))
            await asyncio.wait([space])

    def poll(self) -> None:
        """Complete newly committed operations and wake the send task."""
        if self._is_live:
            self._complete(self.core.settle())
        self._changed.set()

    def on_daemon_lost(self) -> None:
        """Report an empty view now, because the Gap arrives only after reconnecting."""
        self.core.view((), quorate=False)
        self._watch(View((), {}, {}, quorate=False))
        self.poll()
        self.state_changed.set()

    def verify(self) -> None:
        """Start comparing the contents of all replicas."""
        self.core.compare(contents=True)
        self._changed.set()

    # -- tasks -------------------------------------------------------------------------------------

    @asynccontextmanager
    async def run(self) -> AsyncGenerator[None, None]:
        """Run the replica's tasks for the duration of the block."""
        try:
            async with asyncio.TaskGroup() as tasks:
                running = [tasks.create_task(self._receive()), tasks.create_task(self._send())]
                if self._is_live:
                    running.append(tasks.create_task(self._evict_unresponsive()))
                yield
                for task in running:
                    task.cancel()
        except BaseExceptionGroup as errors:
            raise errors.exceptions[0] from None
        finally:
            self._end()

    async def _receive(self) -> None:
        core = self.core
        async for event in self._group.batches():
            match event:
                case Batch(sender=sender, payloads=payloads, transitional=transitional):
                    for data in payloads:
                        try:
                            notification = core.receive(
                                bytes(data), sender, transitional=transitional
                            )
                        except WireError:
                            continue  # not a replication message; every replica ignores it
                        if notification is not None:
                            self._watch(notification)
                case View(members, joined, left, quorate):
                    if quorate is None and self._is_live:
                        quorate = core.are_enough(members)
                        event = View(members, joined, left, quorate)
                    core.view(members, quorate=quorate is not False or not self._needs_quorum)
                    self._watch(event)
                case Ring(ring_id=ring_id, members=nodes):
                    core.ring(ring_id.seq, nodes)
                    self._watch(event)
                case Gap():
                    core.view((), quorate=False)
                    self._watch(event)
            self.poll()
            self.state_changed.set()
        self._end()  # the group was left or its node was closed

    async def _send(self) -> None:
        core = self.core
        while True:
            is_catching_up = core.catch_up()
            (count, due), was_donating = self._last_chunk, core.is_giving
            if message := core.take(gives=core.count == count or self._loop.time() >= due):
                if core.is_giving and not was_donating:
                    self._last_chunk = core.count, self._loop.time() + CHUNK_INTERVAL_SECONDS
                    self._loop.call_later(CHUNK_INTERVAL_SECONDS, self._changed.set)
                await self._group.send(message)
                continue
            messages, number = core.take_operations()
            if messages and self._is_live:
                await self._group.send_many(messages, safe=core.is_safe)
            elif messages:
                await self._commit(messages, number)
            elif is_catching_up:
                await asyncio.sleep(0)
            else:
                await self._wait_for_change()

    async def _commit(self, messages: list[bytes], number: int) -> None:
        """Send operations. Committing the last one also commits those before it."""
        try:
            await self._group.send_many(messages[:-1])
            await self._group.commit(messages[-1])
        except CommitUnknown:
            if self.core.is_synced:  # otherwise a view change is already under way
                self.core.compare()
            return
        while (is_committed := self.core.confirm(number)) is None:
            await self._wait_for_change()
        if is_committed:
            self._complete(number)

    def _complete(self, number: int) -> None:
        """Run the callbacks of all operations up to `number`, which are now committed."""
        while self._waiting and self._waiting[0][0] <= number:
            self._waiting.popleft()[1](None)

    async def _evict_unresponsive(self) -> None:
        """Evict replicas that have stalled the group for EVICTION_TIMEOUT_SECONDS."""
        core, before, checks = self.core, object(), 0
        while True:
            await asyncio.sleep(EVICTION_TIMEOUT_SECONDS / EVICTION_CHECKS)
            now = core.late, core.progress
            checks = checks + 1 if now == before and core.late else 0
            before = now
            if checks >= EVICTION_CHECKS:
                core.leave_behind(core.late)
                self._changed.set()
                checks = 0

    async def _wait_for_change(self) -> None:
        await self._changed.wait()
        self._changed.clear()

    def _end(self) -> None:
        self.stopped.set()
        while self._waiting:
            self._waiting.popleft()[1](
                CommitUnknown("the replica stopped before the operation was committed")
            )


def _finish(future: asyncio.Future[None], unknown: CommitUnknown | None) -> None:
    if future.done():
        return
    if unknown is None:
        future.set_result(None)
    else:
        future.set_exception(unknown)
        future.exception()
