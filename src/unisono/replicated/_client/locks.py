"""Cluster-wide locks and semaphores for asyncio.

Locks are leases, which `unisono.replicated._client.leases` implements. The replicated state is in
`unisono.replicated._state.lock_table`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from types import TracebackType
from typing import Self, TypeAlias

from unisono._base.errors import ClusterTimeout, LockLost, UsageError
from unisono._os.loss_guard import LossGuard
from unisono.replicated._client.coordinator import Claim, Coordinator
from unisono.replicated._client.leases import LeasedRequest, Terms
from unisono.replicated._client.lock_checks import (
    check_count,
    check_name,
    check_timing,
    raise_if_rejected,
)
from unisono.replicated._client.lock_client import LockClient
from unisono.replicated._client.session import LOG
from unisono.replicated._state.lock_messages import LOCKS, Mode, Renew

GetClient: TypeAlias = Callable[[], Awaitable[LockClient]]


class Lock:
    """A cluster-wide lock or one permit of a semaphore, created by `Node.lock` or `Node.semaphore`.

    Use it with `async with`. Waiters acquire the lock in FIFO order. The lock is a lease that the
    node renews in the background. If renewals fail for a whole lease, for example during a
    partition, the block is cancelled and raises `LockLost`. It then has the lock's grace period to
    stop before the next holder starts. This assumes that no process's clock runs more than 10%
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
        shared: bool = False,
        permits: int = 1,
    ) -> None:
        check_timing(lease=lease, grace=grace, ttl=ttl)
        self._get_client = get_client
        self._name = check_name(name)
        mode = Mode.SHARED if shared else Mode.EXCLUSIVE
        self._claim = Claim(LOCKS + self._name, mode, check_count("permits", permits))
        self._ttl = ttl
        self._lease = lease
        self._grace = grace
        self._is_acquiring = False
        self._request: LeasedRequest | None = None
        self._coordinator: Coordinator | None = None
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
                the cluster is starting or re-forming, the call waits for at most the lock's lease
                or the default lease, whichever is shorter.
            timeout: Maximum time to wait, in seconds. None waits indefinitely.

        Returns:
            True if the lock was acquired. False is returned only if `wait` is False.

        Raises:
            ClusterTimeout: If the lock is not acquired within `timeout`.
            ClusterError: With code QUEUE_FULL, if the node has too many requests.
            UsageError: If this object is already held or being acquired, the name is in use with
                another number of permits, the node is closed, or it is a TCP client of members
                that have no data directory.
            ConnectionLost: If the connection to the daemon is lost and not restored.
        """
        return await self._acquire_for(asyncio.current_task(), wait=wait, timeout=timeout)

    async def _acquire_for(self, owner: object, *, wait: bool, timeout: float | None) -> bool:
        """Acquire the lock for a task or a thread."""
        if self._is_acquiring or not self._is_released:
            raise UsageError(
                f"lock {self._name!r} is already in use: call node.lock() separately in each task"
            )
        self._is_acquiring, self._was_refused = True, False
        scope = None if timeout is None else asyncio.timeout(timeout)
        try:
            async with scope or nullcontext():
                return await self._acquire(owner, wait=wait)
        except TimeoutError:
            if scope is None or not scope.expired():
                raise
            message = f"lock {self._name!r} was not acquired within {timeout} seconds"
            raise ClusterTimeout(message) from None
        finally:
            self._is_acquiring = False

    async def _acquire(self, owner: object, *, wait: bool) -> bool:
        client = await self._get_client()
        coordinator = await (client.open() if wait else client.try_open())
        if coordinator is None or (not wait and coordinator.now() < coordinator.resumes_at):
            return False
        terms = Terms(self._lease or coordinator.lease, self._grace)
        while True:  # a waiter loses its place if its session expires
            request = coordinator.request(self._claim, terms, self._ttl, waits=wait)
            try:
                await (
                    self._queue(coordinator, request, owner)
                    if wait
                    else coordinator.wait_for_answer(request)
                )
            except BaseException:
                request.release()
                raise
            request.session.check_deadline()
            if request.token and not request.end_reason:
                request.owner, coordinator.owners[request.name, owner] = owner, request
                self._request, self._coordinator, self._is_released = request, coordinator, False
                return True
            request.release()
            raise_if_rejected(request, "permits", self._claim.permits)
            if not wait:
                self._was_refused = request.removal is not None
                return False

    async def _queue(self, coordinator: Coordinator, request: LeasedRequest, owner: object) -> None:
        """Wait for the grant, and warn if the waiter itself stands in the way."""
        may_warn = self._claim.permits == 1
        while not (request.token or request.end_reason):
            if may_warn and request.is_waiting and (request.name, owner) in coordinator.owners:
                may_warn = False
                LOG.warning(
                    "Possible deadlock: a task or thread is waiting for lock %r, which it has "
                    "already acquired; locks are not reentrant",
                    self._name,
                )
            await request.wait()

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
        results: list[bool] = []

        def on_renewed(is_committed: bool) -> None:
            results.append(is_committed)
            request.changed.set()

        request.poll()
        while not (request.end_reason or (results and results.pop())):
            request.coordinator.channel.send(Renew(request.session.number), on_renewed)
            while not (results or request.end_reason):
                await request.wait()
        request.poll()
        if request.end_reason:
            raise LockLost(f"lost lock {self._name!r}: {request.end_reason}")

    @property
    def _acquired(self) -> LeasedRequest:
        if self._request is None or self._is_released:
            raise UsageError(f"lock {self._name!r} is not held: acquire it first")
        return self._request

    async def _enter_block(self, owner: object) -> LeasedRequest:
        """Acquire the lock for a block, which gets its grace period even if the node is closed."""
        await self._acquire_for(owner, wait=True, timeout=None)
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
        if (request := self._request) is not None and self._coordinator is not None:
            await self._coordinator.wait_for_release(request, request.session.terms.lease)

    async def __aenter__(self) -> Self:
        request = await self._enter_block(asyncio.current_task())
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
