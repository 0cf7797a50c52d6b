"""Cluster-wide locks, leader election and barriers for asyncio.

A holder that may have lost its lock is notified as early as possible, and its `async with` block is
cancelled. A suspended process can still find out too late, which is why each grant carries a
fencing token. The replicated state machine is in `unisono.replicated._core.coordination`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import suppress
from functools import partial
from itertools import count
from types import TracebackType
from typing import Any, Final, NamedTuple, Self

from unisono._base.errors import ClusterTimeout, LockLost, UnisonoError, UsageError
from unisono._base.ids import NodeId, Pid
from unisono._base.values import Gap, Member, View
from unisono.replicated._aio.events import Synced
from unisono.replicated._aio.interfaces import ObjectHost
from unisono.replicated._aio.loss_guard import LossGuard
from unisono.replicated._aio.objects import ReplicatedContextManager
from unisono.replicated._core.coordination import GROUP, Coordination

TTL_MARGIN_SECONDS: Final = 1.0
"""Extra time that waiters allow after a holder's TTL, since the holder may be the last to learn of
its grant.
"""
_tickets: Final = count(1)


class Coordinator:
    """A node connection's replica of the lock and barrier table."""

    def __init__(self) -> None:
        self.table: Coordination
        self.is_connected = False
        """Whether the replica has synchronised and is still part of a quorate view."""
        self.writer = ""
        """The writer name that identifies this replica in the table."""
        self._expiring: set[int] = set()
        """Fencing tokens for which an expiry timer is running."""

    async def open(self, node: ObjectHost) -> Self:
        """Open the table on `node`, which keeps it open until it is closed itself."""
        manager = ReplicatedContextManager(
            node,
            GROUP,
            Coordination,
            writes="majority",
            watch=self._on_event,
        )
        manager.on_end = lambda: _coordinators.pop(node, None)
        self.table = await manager
        self.writer = manager.writer_name
        return self

    @property
    def is_synced(self) -> bool:
        """Whether the local table reflects the state of the cluster."""
        return self.is_connected and self.table.is_synced

    def schedule_expiry(self, name: str) -> None:
        """Start a timer that revokes the current holder's lock after its TTL, if it has one."""
        holder = self.table.find_holder(name)
        if holder is not None and holder.ttl is not None and holder.token not in self._expiring:
            self._expiring.add(holder.token)
            seconds = holder.ttl + TTL_MARGIN_SECONDS
            asyncio.get_running_loop().call_later(seconds, self._expire, name, holder.token)

    def _expire(self, name: str, token: int) -> None:
        self._expiring.discard(token)
        _submit_nowait(partial(self.table.expire, name, token))

    def _on_event(self, event: object) -> None:
        if isinstance(event, Synced):
            self.is_connected = True
        elif isinstance(event, Gap) or (isinstance(event, View) and event.quorate is False):
            self.is_connected = False


_coordinators: Final[dict[ObjectHost, asyncio.Task[Coordinator]]] = {}
"""The coordinator of each open node that has used a lock or opened an object."""


def _start_coordinator(node: ObjectHost) -> asyncio.Task[Coordinator]:
    task = _coordinators.get(node)
    if task is None or (task.done() and (task.cancelled() or task.exception() is not None)):
        task = asyncio.create_task(Coordinator().open(node))
        _ignore_result(task)
        _coordinators[node] = task
    return task


async def open_coordinator(node: ObjectHost) -> Coordinator:
    """Return the coordinator that all of `node`'s locks share, waiting until it is in sync."""
    task = _start_coordinator(node)
    return await asyncio.shield(task)


def _submit_nowait(command: Callable[[], Awaitable[None]]) -> None:
    """Submit a command without waiting for it, and ignore cluster errors.

    A partitioned client must not block here, and its table entries are removed anyway.
    """
    with suppress(UnisonoError):
        _ignore_result(asyncio.ensure_future(command()))


def _ignore_result(task: asyncio.Future[Any]) -> None:
    """Suppress asyncio's warning about an exception that was never retrieved from `task`."""
    task.add_done_callback(lambda done: done.cancelled() or done.exception())


class Lock:
    """A cluster-wide mutex, created by `Node.lock`.

    Use it with `async with`. Waiters acquire the lock in FIFO order, and it is released
    automatically if the holder exits or leaves the cluster. If the holder may have lost the lock,
    for example because it is partitioned from the majority, its block is cancelled and raises
    `LockLost`.

    Cancellation cannot interrupt a computation or a suspended process, so two holders may briefly
    overlap. Call `check` after long computations. For strict mutual exclusion, pass `token` to the
    protected resource and have it reject any token lower than the highest it has seen.

    The lock is not reentrant. Create a separate `Lock` object for each task.

    Example:
        >>> async with node.lock("report") as lock:
        ...     await lock.check()
        ...     print(lock.token > 0)
        True
    """

    def __init__(self, node: ObjectHost, name: str, *, ttl: float | None) -> None:
        if ttl is not None and ttl <= 0:
            raise UsageError(f"ttl must be a positive number of seconds or None, got {ttl}")
        self._node = node
        self._name = name
        self._ttl = ttl
        self._coordinator: Coordinator | None = None
        self._ticket = 0
        self._token = 0
        self._granted_at = 0.0
        self._guard: LossGuard | None = None

    @property
    def token(self) -> int:
        """The fencing token, which increases with each grant, or 0 if the lock is not held."""
        return self._token

    @property
    def is_held(self) -> bool:
        """Whether the lock has been acquired and is not known to be lost."""
        coordinator = self._coordinator
        if coordinator is None or not self._token:
            return False
        return not self._loss_reason(coordinator, self._ticket)

    async def acquire(self, *, wait: bool = True, timeout: float | None = None) -> bool:
        """Acquire the lock.

        Unlike `async with`, this does not cancel the caller if the lock is lost: use `lost` or
        `check` to find out, and call `release` when done. If the call is cancelled, the request is
        withdrawn.

        Args:
            wait: If False, give up instead of waiting for another holder.
            timeout: Maximum time to wait, in seconds. None waits indefinitely.

        Returns:
            True if the lock was acquired. False is returned only if `wait` is False.

        Raises:
            ClusterTimeout: If the lock is not acquired within `timeout`.
            UsageError: If this object is already held or being acquired.
            ConnectionLost: If the connection to the daemon is lost and not restored.
        """
        if self._ticket:
            raise UsageError(
                f"lock {self._name!r} is already in use: call node.lock() separately in each task"
            )
        if timeout is not None:
            try:
                async with asyncio.timeout(timeout):
                    return await self.acquire(wait=wait)
            except TimeoutError:
                message = f"lock {self._name!r} was not acquired within {timeout} seconds"
                raise ClusterTimeout(message) from None
        self._ticket = next(_tickets)
        try:
            self._coordinator = coordinator = await open_coordinator(self._node)
            self._granted_at = asyncio.get_running_loop().time()
            table = coordinator.table
            await table.enter(self._name, self._ticket, self._ttl, wait)
            if wait:
                self._token = await self._wait_for_grant(coordinator)
            else:  # the token returned by enter() may already be stale
                current = table.find_token(self._name, self._ticket, coordinator.writer)
                self._token = current or 0
        except BaseException:
            self.release()
            raise
        if not self._token:
            self._ticket = 0
            coordinator.schedule_expiry(self._name)
        return bool(self._token)

    async def _wait_for_grant(self, coordinator: Coordinator) -> int:
        """Wait until this ticket holds the lock, and return its fencing token."""
        table = coordinator.table
        while True:
            self._granted_at = asyncio.get_running_loop().time()
            token = table.find_token(self._name, self._ticket, coordinator.writer)
            if token is None:  # removed from the queue during a partition
                await table.enter(self._name, self._ticket, self._ttl, True)
            elif token and coordinator.is_synced:
                return token
            else:
                await self._wait_for_change(coordinator)

    async def _wait_for_change(self, coordinator: Coordinator) -> None:
        """Wait until the holder changes, or this ticket is granted or removed from the queue."""
        table = coordinator.table
        holder = table.find_holder(self._name)

        def has_changed() -> bool:
            token = table.find_token(self._name, self._ticket, coordinator.writer)
            if token is None or (token and coordinator.is_synced):
                return True
            return table.find_holder(self._name) != holder

        coordinator.schedule_expiry(self._name)
        await table.until(has_changed)

    def release(self) -> None:
        """Release the lock without waiting for the cluster to confirm it.

        Does nothing if the lock is not held or has been lost.
        """
        ticket, self._ticket, self._token = self._ticket, 0, 0
        if ticket and self._coordinator is not None:
            _submit_nowait(partial(self._coordinator.table.leave, self._name, ticket))

    async def lost(self) -> str:
        """Wait until the lock may have been lost.

        Returns:
            A description of the cause.

        Raises:
            UsageError: If the lock has not been acquired.
        """
        coordinator = self._coordinator
        if coordinator is None or not self._token:
            raise UsageError(f"lock {self._name!r} is not held: acquire it first")
        find_reason = partial(self._loss_reason, coordinator, self._ticket)
        try:
            async with asyncio.timeout_at(self._expires_at):
                return await coordinator.table.until(find_reason)
        except UnisonoError as error:  # first, because ClusterTimeout is also a TimeoutError
            return str(error)
        except TimeoutError:
            return self._ttl_reason

    async def check(self) -> None:
        """Confirm with the cluster that the lock is still held.

        Raises:
            LockLost: If another client may hold the lock by now.
            UsageError: If the lock has not been acquired.
        """
        coordinator = self._coordinator
        if coordinator is None or not self._token:
            raise UsageError(f"lock {self._name!r} is not held: acquire it first")
        loss = asyncio.ensure_future(self.lost())
        read_barrier = asyncio.ensure_future(coordinator.table.latest())  # hangs if partitioned
        try:
            await asyncio.wait((loss, read_barrier), return_when=asyncio.FIRST_COMPLETED)
            if not loss.done():
                read_barrier.result()
            reason = loss.result() if loss.done() else self._loss_reason(coordinator, self._ticket)
        finally:
            for future in (loss, read_barrier):
                _ignore_result(future)
                future.cancel()
        if reason:
            raise LockLost(f"lost lock {self._name!r}: {reason}")

    def _loss_reason(self, coordinator: Coordinator, ticket: int) -> str:
        """Return why `ticket` has lost the lock according to local state, or an empty string."""
        if not coordinator.is_connected:
            return "this process is partitioned from the majority"
        if self._expires_at is not None and asyncio.get_running_loop().time() > self._expires_at:
            return self._ttl_reason
        token = coordinator.table.find_token(self._name, ticket, coordinator.writer)
        return "" if token else "the lock was granted to another client"

    @property
    def _expires_at(self) -> float | None:
        """The event loop time at which the TTL expires, or None."""
        return None if self._ttl is None else self._granted_at + self._ttl

    @property
    def _ttl_reason(self) -> str:
        return f"held for longer than its ttl of {self._ttl} seconds"

    async def __aenter__(self) -> Self:
        await self.acquire()
        self._guard = guard = LossGuard(self.lost())
        if self._expires_at is not None:
            guard.cancel_at(self._expires_at, self._ttl_reason)
        if self._node._hang_seconds_max is not None:
            guard.cancel_on_stall(self._node._hang_seconds_max)
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        guard, self._guard = self._guard, None
        assert guard is not None
        self.release()
        guard.close(f"lock {self._name!r}", error)


class Leadership(NamedTuple):
    """The current result of a leader election, as yielded by `Leader`.

    Example:
        >>> async for leadership in node.leader("scheduler"):
        ...     print(leadership.member.node_id, leadership.is_me)
        ...     break
        1 True
    """

    member: Member | None
    """The leader, or None if it is unknown because this process is partitioned."""
    token: int
    """The fencing token, which increases with each new leader, or 0 if there is none."""
    is_me: bool
    """Whether the candidate that received this value is the leader."""


class Leader:
    """A continuous leader election, created by `Node.leader`.

    Iterating with `async for` makes the caller a candidate. The iterator yields a `Leadership` for
    the current leader and again after each change. The longest-standing candidate leads until it
    stops iterating, exits or is partitioned from the majority.

    Example:
        >>> async for leadership in node.leader("scheduler"):
        ...     if leadership.is_me:
        ...         print("elected")
        ...         break
        elected
    """

    def __init__(self, node: ObjectHost, name: str) -> None:
        self._node = node
        self._name = f"leader/{name}"

    def __aiter__(self) -> AsyncGenerator[Leadership, None]:
        return self._campaign()

    async def _campaign(self) -> AsyncGenerator[Leadership, None]:
        coordinator = await open_coordinator(self._node)
        table, ticket = coordinator.table, next(_tickets)
        reported = None
        try:
            while True:
                if self._must_enter(coordinator, ticket):
                    await table.enter(self._name, ticket, None, True)
                current = self._current_leader(coordinator, ticket)
                if current != reported:
                    reported = current
                    yield current
                    continue  # the leader may have changed during the yield
                await table.until(partial(self._has_changed, coordinator, ticket, current))
        finally:
            _submit_nowait(partial(table.leave, self._name, ticket))

    def _must_enter(self, coordinator: Coordinator, ticket: int) -> bool:
        """Return True if the table is in sync but does not list `ticket` as a candidate."""
        token = coordinator.table.find_token(self._name, ticket, coordinator.writer)
        return coordinator.is_synced and token is None

    def _has_changed(self, coordinator: Coordinator, ticket: int, reported: Leadership) -> bool:
        return (
            self._must_enter(coordinator, ticket)
            or self._current_leader(coordinator, ticket) != reported
        )

    def _current_leader(self, coordinator: Coordinator, ticket: int) -> Leadership:
        holder = coordinator.table.find_holder(self._name)
        if holder is None or not coordinator.is_connected:
            return Leadership(None, 0, False)
        node, process = holder.member
        own_token = coordinator.table.find_token(self._name, ticket, coordinator.writer)
        member = Member(NodeId(node), Pid(process))
        return Leadership(member, holder.token, own_token == holder.token)


class Barrier:
    """A cluster-wide, reusable barrier, created by `Node.barrier`.

    Example:
        >>> barrier = node.barrier("loaded", 2)
        >>> await asyncio.gather(barrier.wait(), barrier.wait())
        [None, None]
    """

    def __init__(self, node: ObjectHost, name: str, parties: int) -> None:
        if parties < 1:
            raise UsageError(f"parties must be at least 1, got {parties}")
        self._node = node
        self._name = name
        self._parties = parties

    async def wait(self) -> None:
        """Wait until `parties` tasks in the cluster are waiting, then release them all.

        A task that is cancelled no longer counts as waiting.

        Raises:
            ConnectionLost: If the connection to the daemon is lost and not restored.
        """
        coordinator = await open_coordinator(self._node)
        table, ticket = coordinator.table, next(_tickets)
        try:
            while True:
                opened = await table.arrive(self._name, ticket, self._parties)
                outcome = await table.until(
                    partial(self._wait_outcome, coordinator, ticket, opened)
                )
                if outcome == "open":
                    return
        except BaseException:
            _submit_nowait(partial(table.depart, self._name, ticket))
            raise

    def _wait_outcome(self, coordinator: Coordinator, ticket: int, opened: int) -> str:
        """Return "open" if the barrier has opened, "lost" if `ticket` was dropped, else ""."""
        table = coordinator.table
        if table.count_opened(self._name) >= opened:
            return "open"
        return "" if table.is_waiting(self._name, ticket, coordinator.writer) else "lost"
