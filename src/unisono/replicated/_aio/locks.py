"""Cluster-wide locks, leader election and barriers for asyncio.

Locks and leadership are leases, which `unisono.replicated._aio.leases` implements. The replicated
state is in `unisono.replicated._core.coordination`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from functools import partial
from math import inf
from types import TracebackType
from typing import Final, NamedTuple, Self, TypeAlias

from unisono._base.errors import ClusterTimeout, LockLost, UsageError
from unisono._base.ids import NodeId, Pid
from unisono._base.values import Member
from unisono.replicated._aio.leases import Coordinator, Request, Terms
from unisono.replicated._aio.lock_client import LockClient
from unisono.replicated._aio.loss_guard import LossGuard

GetClient: TypeAlias = Callable[[], Awaitable[LockClient]]


def _check_name(name: object) -> str:
    if not isinstance(name, str):
        raise UsageError(f"name must be a string, got {name!r}")
    return str.__str__(name)


def _check_timing(*, lease: object, grace: object, ttl: object = None) -> None:
    for argument, value in (("ttl", ttl), ("lease", lease)):
        if value is not None and not (isinstance(value, int | float) and 0 < value < inf):
            raise UsageError(
                f"{argument} must be a positive number of seconds or None, got {value!r}"
            )
    if not (isinstance(grace, int | float) and 0 <= grace < inf):
        raise UsageError(f"grace must be a non-negative number of seconds, got {grace!r}")


class Lock:
    """A cluster-wide mutex, created by `Node.lock`.

    Use it with `async with`. Waiters acquire the lock in FIFO order. The lock is a lease that the
    node renews in the background. If renewals fail for a whole lease, for example during a
    partition, the block is cancelled and raises `LockLost`. It then has the lock's grace period to
    stop before the next holder starts. This assumes that no member's clock runs more than 10%
    faster than another's; wall clocks play no part.

    Cancellation cannot interrupt a computation or a suspended process. Test `is_held` or call
    `check` after long computations. To be safe against a pause just after that, pass `token` to the
    protected resource and have it reject any token lower than the highest it has seen.

    Leaving the block waits until the release is committed, so that every member finds the lock
    free. It waits for at most a lease, and not at all without a majority or when it is cancelled.

    The lock is not reentrant. Create a separate `Lock` object for each task.

    Example:
        >>> async with node.lock("report") as lock:
        ...     await lock.check()
        ...     print(lock.token > 0)
        True
    """

    def __init__(
        self,
        get_client: GetClient,
        name: str,
        *,
        ttl: float | None,
        lease: float | None,
        grace: float,
    ) -> None:
        _check_timing(lease=lease, grace=grace, ttl=ttl)
        self._get_client = get_client
        self._name = _check_name(name)
        self._ttl = ttl
        self._lease = lease
        self._grace = grace
        self._is_acquiring = False
        self._request: Request | None = None
        self._is_released = True
        self._was_refused = False
        """Whether the cluster, rather than a lack of answers, ended the last `acquire`."""
        self._guard: LossGuard | None = None

    @property
    def token(self) -> int:
        """The fencing token, which increases with each grant, or 0 if the lock is not acquired."""
        request = self._request
        return 0 if request is None or self._is_released else request.token

    @property
    def is_held(self) -> bool:
        """Whether the lock has been acquired and its lease is still running."""
        request = self._request
        return request is not None and request.is_held

    @property
    def _lease_end(self) -> float:
        """The end of the confirmed lease, on the clock of `LeaseHost`."""
        return self._acquired.session.deadline

    async def acquire(self, *, wait: bool = True, timeout: float | None = None) -> bool:
        """Acquire the lock.

        Unlike `async with`, this does not cancel the caller if the lock is lost: use `lost` or
        `check` to find out, stop within the grace period, and call `release` when done. If the call
        is cancelled, the request is withdrawn.

        Args:
            wait: If False, give up instead of waiting for another holder or for a majority. While
                the cluster is starting or re-forming, the call waits for about a lease at most.
            timeout: Maximum time to wait, in seconds. None waits indefinitely.

        Returns:
            True if the lock was acquired. False is returned only if `wait` is False.

        Raises:
            ClusterTimeout: If the lock is not acquired within `timeout`.
            ClusterError: With code QUEUE_FULL, if the node has too many requests.
            UsageError: If this object is already held or being acquired, or the node is closed.
            ConnectionLost: If the connection to the daemon is lost and not restored.
        """
        if self._is_acquiring or not self._is_released:
            raise UsageError(
                f"lock {self._name!r} is already in use: call node.lock() separately in each task"
            )
        self._is_acquiring, self._was_refused = True, False
        scope = asyncio.timeout(timeout)
        try:
            async with scope:
                return await self._acquire(wait=wait)
        except TimeoutError:
            if not scope.expired():
                raise
            message = f"lock {self._name!r} was not acquired within {timeout} seconds"
            raise ClusterTimeout(message) from None
        finally:
            self._is_acquiring = False

    async def _acquire(self, *, wait: bool) -> bool:
        client = await self._get_client()
        coordinator = await (client.open() if wait else client.try_open())
        if coordinator is None:
            return False
        terms = Terms(self._lease or coordinator.lease, self._grace)
        while True:  # a waiter loses its place if its session expires
            request = coordinator.request(f"lock/{self._name}", terms, self._ttl, waits=wait)
            try:
                if not wait:
                    await coordinator.wait_for_answer(request)
                while wait and not (request.token or request.end_reason):
                    await request.wait()
            except BaseException:
                request.release()
                raise
            request.session.check_deadline()
            if request.token and not request.end_reason:
                self._request, self._is_released = request, False
                return True
            request.release()
            coordinator.raise_if_stopped()
            if request.error is not None:
                raise request.error
            if not wait:
                self._was_refused = request.is_refused
                return False

    def release(self) -> None:
        """Release the lock without waiting for the cluster to confirm it.

        Inside an `async with` block, the rest of the block runs without the lock and is no longer
        cancelled. The call does nothing if the lock has not been acquired.
        """
        self._is_released = True
        if self._guard is not None:
            self._guard.stop()
        if self._request is not None:
            self._request.release()

    async def lost(self) -> str:
        """Wait until the lock is lost or released. The grace period begins when it is lost.

        Returns:
            A description of the cause.

        Raises:
            UsageError: If the lock has not been acquired.
        """
        request = self._acquired
        request.poll()
        while not request.end_reason:
            await request.wait()
        return request.end_reason

    async def check(self) -> None:
        """Confirm with the cluster that the lock is still held.

        Without a majority, the call waits until there is one again or the lease runs out.

        Raises:
            LockLost: If the lock has been lost.
            UsageError: If the lock has not been acquired.
        """
        request = self._acquired
        coordinator = request.session.coordinator
        results: list[object] = []

        def on_renewed(result: object) -> None:
            results.append(result)
            request.changed.set()

        request.poll()
        if not request.end_reason:
            coordinator.submit(partial(coordinator.table.renew, request.session.number), on_renewed)
        while not (results or request.end_reason):
            await request.wait()
        request.poll()
        if request.end_reason:
            raise LockLost(f"lost lock {self._name!r}: {request.end_reason}")

    @property
    def _acquired(self) -> Request:
        if self._request is None or self._is_released:
            raise UsageError(f"lock {self._name!r} is not held: acquire it first")
        return self._request

    async def _enter_block(self) -> Request:
        """Acquire the lock for a block, which gets its grace period even if the node is closed."""
        await self.acquire()
        request = self._acquired
        request.watchers += 1
        return request

    def _find_loss(self) -> str:
        """Return the reason if the lock is acquired but lost, or else an empty string."""
        if self._request is None or self._is_released:
            return ""
        self._request.poll()
        return self._request.end_reason

    async def _wait_for_release(self) -> None:
        if self._request is not None:
            await self._request.session.coordinator.wait_for_release(self._request)

    async def __aenter__(self) -> Self:
        request = await self._enter_block()
        self._guard = LossGuard()
        request.on_loss = self._guard.cancel
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        guard = self._guard
        assert guard is not None
        guard.stop()
        loss = self._find_loss()  # a block that never yields cannot be cancelled
        self.release()
        self._guard = None
        guard.close(f"lock {self._name!r}", error)
        if loss and error is None:
            raise LockLost(f"lost lock {self._name!r}: {loss}")
        if error is None or isinstance(error, Exception):
            await self._wait_for_release()


class Leadership(NamedTuple):
    """The current result of a leader election, as yielded by `Leader`.

    Example:
        >>> async for leadership in node.leader("scheduler"):
        ...     print(leadership.member.node_id, leadership.is_me)
        ...     break
        1 True
    """

    member: Member | None
    """The leader, or None if there is none or this process is partitioned."""
    token: int
    """The fencing token, which increases with each new leader, or 0 if there is none."""
    is_me: bool
    """Whether the candidate that received this value is the leader."""


_NO_LEADER: Final = Leadership(None, 0, False)


class Leader:
    """A continuous leader election, created by `Node.leader`.

    Iterating with `async for` makes the caller a candidate. The iterator yields a `Leadership` once
    there is a leader, and again after each change. The longest-standing candidate leads until it
    leaves the loop, closes its node or cannot renew its lease.

    A leader that loses its lease receives a value whose `is_me` is False, and has the grace period
    to stop before the next leader starts. Keep the body of the loop short, since that value cannot
    arrive while it runs. As for `Lock`, no member's clock may run more than 10% faster than
    another's.

    Example:
        >>> async for leadership in node.leader("scheduler"):
        ...     if leadership.is_me:
        ...         print("elected")
        ...         break
        elected
    """

    def __init__(
        self, get_client: GetClient, name: str, *, lease: float | None, grace: float
    ) -> None:
        _check_timing(lease=lease, grace=grace)
        self._get_client = get_client
        self._name = f"leader/{_check_name(name)}"
        self._lease = lease
        self._grace = grace

    def __aiter__(self) -> AsyncGenerator[Leadership, None]:
        return self._campaign()

    async def _campaign(self) -> AsyncGenerator[Leadership, None]:
        coordinator = await (await self._get_client()).open()
        terms = Terms(self._lease or coordinator.lease, self._grace)
        reported = _NO_LEADER
        while True:
            request = coordinator.request(self._name, terms, None, waits=True)
            coordinator.follow(request)
            try:
                while not request.end_reason:
                    if (current := _find_leader(request)) != reported:
                        reported = current
                        yield current
                    elif not request.end_reason:
                        await request.wait()
            except BaseException:
                request.release()
                raise
            if reported.is_me:  # the lost request is released after its grace period
                reported = _NO_LEADER
                yield reported
            if request.error is not None:
                raise request.error


def _find_leader(request: Request) -> Leadership:
    """Return the leader, as far as the candidate that made `request` can vouch for it."""
    session = request.session
    request.poll()
    holder = session.coordinator.table.find_holder(request.name)
    if holder is None or not session.is_running or request.end_reason:
        return _NO_LEADER
    if session.coordinator.is_unusable(holder.ticket):
        return _NO_LEADER
    node, pid = holder.process
    return Leadership(Member(NodeId(node), Pid(pid)), holder.token, holder.ticket == request.ticket)


class Barrier:
    """A cluster-wide, reusable barrier, created by `Node.barrier`.

    Example:
        >>> barrier = node.barrier("loaded", 2)
        >>> await asyncio.gather(barrier.wait(), barrier.wait())
        [None, None]
    """

    def __init__(self, get_client: GetClient, name: str, parties: int) -> None:
        if parties < 1:
            raise UsageError(f"parties must be at least 1, got {parties}")
        self._get_client = get_client
        self._name = _check_name(name)
        self._parties = parties

    async def wait(self) -> None:
        """Wait until `parties` tasks in the cluster are waiting, then release them all.

        A task that is cancelled no longer counts as waiting.

        Raises:
            ConnectionLost: If the connection to the daemon is lost and not restored.
            UsageError: If the node is closed.
        """
        coordinator = await (await self._get_client()).open()
        table, number = coordinator.table, next(coordinator.numbers)
        try:
            while True:  # a party is dropped while it is partitioned
                generation = await table.arrive(self._name, number, self._parties)
                await table.until(partial(self._is_over, coordinator, number, generation))
                if table.generation(self._name) >= generation:
                    return
        except BaseException:
            coordinator.submit(partial(table.depart, self._name, number), lambda result: None)
            raise

    def _is_over(self, coordinator: Coordinator, number: int, generation: int) -> bool:
        table = coordinator.table
        has_opened = table.generation(self._name) >= generation
        return has_opened or not table.is_waiting(self._name, number, coordinator.client)
