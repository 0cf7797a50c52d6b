"""Replicated state for asyncio programs: a group, its `ReplicaCore`, and a task for each direction.

Invariants:  `commit` returns when every member has received the operation in step, with quorum.
See also:    `unisono.replicated._core`, which decides everything.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Final, TypeAlias

from unisono._base.errors import ClusterError, CommitUnknown, CsError, UsageError, WireError
from unisono._base.ids import NodeId, Pid
from unisono._base.values import Batch, Gap, Member, Ring, View
from unisono._linux.entropy import random_bytes
from unisono.replicated._core.replica import ReplicaCore
from unisono.replicated._core.round_messages import NAME_BYTES
from unisono.replicated._core.state import Merge, State, Synced, Waiting

if TYPE_CHECKING:
    from unisono._client.aio.group import Group
    from unisono._client.aio.node import Node

LATE_SECONDS: Final = 10.0
"""How long all wait for a replica that does not answer: its program hangs."""
LATE_LOOKS: Final = 4
GIVE_PAUSE_SECONDS: Final = 0.03
"""From piece to piece of a large state, while others write: so that they hardly notice the copy."""
Watch: TypeAlias = Callable[[View | Ring | Gap | Synced | Waiting], object]
Then: TypeAlias = Callable[[CommitUnknown | None], object]
"""Called when an operation is certain, or with the reason why nobody knows."""


@asynccontextmanager
async def replicate(
    node: Node,
    name: str | bytes,
    state: State,
    *,
    merge: Merge | None = None,
    nodes: int | None = None,
    watch: Watch | None = None,
) -> AsyncGenerator[Replica, None]:
    """Keep `state` the same in all processes that replicate it under this name.

    Use it with `async with`, and connect with `reconnect=True`. `state` has three methods:
    `apply(operation)` changes it, with the same result in all replicas; `snapshot()` gives all of
    it as an iterable of bytes; `restore(records)` replaces it by what `snapshot` gave elsewhere.
    All replicas begin with an equal state.

    A new state begins when there is a replica on every node of the configuration; after that, a
    majority of the nodes is enough. Until then `commit` waits, for a replica that is back before
    the others must not take its empty state for the newest. `nodes` is for a state that fewer nodes
    have; with `nodes=1` you say that no other replica has a state.

    Without a quorum provider two partitions may both have changed the state. `merge(records)` then
    adds what the other partition's `snapshot` gave, in all replicas in the same order; without it,
    the newest state replaces the others. All replicas have it, or none.

    `watch` is called with each View, Ring and Gap of the group, and with Synced and Waiting.
    """
    if nodes is None:
        nodes = await count_nodes(node)
    async with node.group(name, rings=True) as group:
        core = ReplicaCore(group.me, random_bytes(NAME_BYTES), state, merge, nodes_needed=nodes)
        replica = Replica(group, core, watch or (lambda event: None))
        async with replica.run():
            yield replica


async def count_nodes(node: Node) -> int:
    """How many nodes the configuration has; 0 if the daemon does not say, as over libqb."""
    try:
        return len((await node.status()).get("nodes", ()))
    except ClusterError as reason:
        if reason.code != CsError.NOT_SUPPORTED:
            raise
        return 0


class Replica:
    """One copy of a replicated state; made by `replicate`."""

    def __init__(
        self,
        group: Group,
        core: ReplicaCore,
        watch: Watch,
        *,
        is_live: bool = False,
        needs_quorum: bool = True,
    ) -> None:
        """`is_live`: the core finds out by itself what is certain."""
        self._is_live = is_live
        self._needs_quorum = needs_quorum
        self._group = group
        self._core = core
        self._watch = watch
        self._loop = asyncio.get_running_loop()
        self._given = -1, 0.0
        """How many operations the state had at the last piece, and when the next one is due."""
        self._changed = asyncio.Event()
        """There may be something to send or to confirm."""
        self._waiting: deque[tuple[int, Then]] = deque()
        """Who waits for which operation."""
        self.heard = asyncio.Event()
        """Set whenever the state may have changed; for who stores it."""
        self.ended = asyncio.Event()
        """Set when this replica takes part no more."""

    @property
    def is_synced(self) -> bool:
        """Whether all members have the same state and accept operations."""
        return self._core.is_synced

    @property
    def count(self) -> int:
        """How many operations are in the state."""
        return self._core.count

    @property
    def order(self) -> str:
        """A digest of which operations these are, in their order: equal where the states are."""
        return self._core.chain.hex()

    @property
    def writer(self) -> Member | None:
        """Who wrote the operation that is being applied: the cluster says so, not the writer."""
        writer = self._core.writer
        return None if writer is None else Member(NodeId(writer[0]), Pid(writer[1]))

    @property
    def round_name(self) -> bytes:
        """Changes whenever the replicas have come into step again.

        An operation that was written before that can be applied afterwards. If it says something
        about the members, put the name into it, and compare.
        """
        return self._core.round_name

    @property
    def is_full(self) -> bool:
        """Whether `write` has to wait."""
        return self._core.is_full

    def write(self, *operations: bytes) -> asyncio.Future[None]:
        """Apply operations in all replicas; the future is done when `commit` would return."""
        done = asyncio.get_running_loop().create_future()
        self.follow(operations or (b"",), partial(_finish, done))
        return done

    def follow(self, operations: Sequence[bytes], then: Then) -> None:
        """As `write`; calls `then` at once when the last operation is certain."""
        if self.ended.is_set():
            raise UsageError("the state is not replicated any more")
        self._waiting.append((self._core.write(*operations), then))
        self._changed.set()

    async def commit(self, *operations: bytes) -> None:
        """Apply operations in all replicas; returns when they cannot get lost any more.

        Every member has received them then, and this one has applied them: what you read from your
        state now is not older than the call. To read the newest state, `commit()` nothing.

        `commit` waits while there is no quorum, and while a new member gets its copy. Many tasks
        can commit at the same time. Several operations in one call are faster than one by one;
        those of others can come between them. If it is cancelled, they can be applied nevertheless.

        ClusterError TOO_BIG; CommitUnknown if the replica ends meanwhile, UsageError afterwards.
        """
        while self._core.is_full and not self.ended.is_set():
            space = asyncio.get_running_loop().create_future()
            self._waiting.appendleft((self._waiting[0][0], partial(_finish, space)))
            await asyncio.wait([space])
        await asyncio.shield(self.write(*operations))

    def look(self) -> None:
        """Something has changed: more may be certain, or there may be something to send."""
        if self._is_live:
            self._settle(self._core.settle())
        self._changed.set()

    def lose(self) -> None:
        """There is no daemon: a Gap will say so when there is one again, which can take long."""
        self._core.view((), quorate=False)
        self._watch(View((), {}, {}, quorate=False))
        self.look()
        self.heard.set()

    def verify(self) -> None:
        """Compare the contents of all replicas; one that differs from most others gets their state.

        `watch` hears of it: `Synced.copied_to` names the members that differed.
        """
        self._core.compare(contents=True)
        self._changed.set()

    # -- tasks -------------------------------------------------------------------------------------

    @asynccontextmanager
    async def run(self) -> AsyncGenerator[None, None]:
        """Take part in the group meanwhile."""
        try:
            async with asyncio.TaskGroup() as tasks:
                running = [tasks.create_task(self._receive()), tasks.create_task(self._send())]
                if self._is_live:
                    running.append(tasks.create_task(self._watch_late()))
                yield
                for task in running:
                    task.cancel()
        except BaseExceptionGroup as reasons:
            raise reasons.exceptions[0] from None
        finally:
            self._end()

    async def _receive(self) -> None:
        core = self._core
        async for event in self._group.batches():
            match event:
                case Batch(sender=sender, payloads=payloads, transitional=transitional):
                    for data in payloads:
                        try:
                            news = core.receive(bytes(data), sender, transitional=transitional)
                        except WireError:
                            continue  # not a replica's: all ignore it
                        if news is not None:
                            self._watch(news)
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
            self.look()
            self.heard.set()
        self._end()  # the group was left, or its node closed

    async def _send(self) -> None:
        core = self._core
        while True:
            is_behind = core.catch_up()
            (count, due), was_giving = self._given, core.is_giving
            if message := core.take(gives=core.count == count or self._loop.time() >= due):
                if core.is_giving and not was_giving:
                    self._given = core.count, self._loop.time() + GIVE_PAUSE_SECONDS
                    self._loop.call_later(GIVE_PAUSE_SECONDS, self._changed.set)
                await self._group.send(message)
                continue
            messages, number = core.take_operations()
            if messages and self._is_live:
                await self._group.send_many(messages, safe=core.is_safe)
            elif messages:
                await self._commit(messages, number)
            elif is_behind:
                await asyncio.sleep(0)
            else:
                await self._next_change()

    async def _commit(self, messages: list[bytes], number: int) -> None:
        """Send operations; once the last is certain, so are those before it."""
        try:
            await self._group.send_many(messages[:-1])
            await self._group.commit(messages[-1])
        except CommitUnknown:
            if self._core.is_synced:  # else all compare their states anyway
                self._core.compare()
            return
        while (is_certain := self._core.confirm(number)) is None:
            await self._next_change()
        if is_certain:
            self._settle(number)

    def _settle(self, number: int) -> None:
        """Operations up to this one are certain."""
        while self._waiting and self._waiting[0][0] <= number:
            self._waiting.popleft()[1](None)

    async def _watch_late(self) -> None:
        """Leave those behind who keep all others waiting."""
        core, before, looks = self._core, object(), 0
        while True:
            await asyncio.sleep(LATE_SECONDS / LATE_LOOKS)
            now = core.late, core.progress
            looks = looks + 1 if now == before and core.late else 0
            before = now
            if looks >= LATE_LOOKS:
                core.leave_behind(core.late)
                self._changed.set()
                looks = 0

    async def _next_change(self) -> None:
        await self._changed.wait()
        self._changed.clear()

    def _end(self) -> None:
        self.ended.set()
        while self._waiting:
            self._waiting.popleft()[1](CommitUnknown("the state is not replicated any more"))


def _finish(done: asyncio.Future[None], unknown: CommitUnknown | None) -> None:
    if done.done():
        return
    if unknown is None:
        done.set_result(None)
    else:
        done.set_exception(unknown)
        done.exception()
