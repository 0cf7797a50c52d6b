"""The client side of the lock service (LCK)."""

from __future__ import annotations

import threading
from contextlib import suppress
from types import TracebackType
from typing import Self

from unisono._base.errors import ClusterError, ClusterTimeout, CsError, LeaseLost, UsageError
from unisono._base.holds import INHERITED
from unisono._os import forks
from unisono._os.loss_guard import LossGuard  # only with an event loop
from unisono.ais.client.aio.backend import Call, current_owner, now
from unisono.ais.client.aio.link import Link
from unisono.ais.client.aio.named_object import NamedObject
from unisono.ais.client.core import LockRefused
from unisono.ais.client.values import nanoseconds
from unisono.ais.wire import lck as wire
from unisono.ais.wire.lck import LockFlag, LockMode, LockStatus, LockWanted


class Resource(NamedObject):
    """A named object that can be locked, created by `Session.resource`.

    Open it with `async with`. It exists for as long as any client has it open or locked.

    Example:
        >>> async with session.resource("catalog") as catalog, catalog.lock(shared=True) as lock:
        ...     lock.is_held
        True
    """

    def lock(
        self,
        *,
        shared: bool = False,
        timeout: float | None = None,
        wait: bool = True,
        orphan: bool = False,
        signal: int = 0,
    ) -> Lock:
        """Create a lock on this resource, to be acquired with `async with`.

        Args:
            shared: If True, other shared locks may be held at the same time.
            timeout: Maximum time to wait for the lock, in seconds. None waits indefinitely.
            wait: If False, raise `LockRefused` instead of waiting for another holder.
            orphan: If True and this client disconnects without releasing the lock, it remains held
                until `purge` is called.
            signal: A value that the current holders receive from `Lock.wanted`.

        Returns:
            A lock that is not held yet.
        """
        flags = (0 if wait else LockFlag.NO_QUEUE) | (LockFlag.ORPHAN if orphan else 0)
        return Lock(self._link, self, shared=shared, timeout=timeout, flags=flags, signal=signal)

    async def purge(self, *, as_admin: bool = False) -> int:
        """Remove all orphan locks from the resource.

        Args:
            as_admin: Whether to act with administrator privileges.

        Returns:
            The number of locks removed.

        Raises:
            Refusal: With code ACCESS, if a lock belongs to another user and the caller may not
                manage the resource.
        """
        parts: int = (await self._link.request(wire.Purge(self._open_handle, as_admin))).parts
        return parts


class Lock:
    """A cluster-wide lock, created by `Session.lock` or `Resource.lock`.

    Use it with `async with`. Waiters acquire the lock in FIFO order, and it is released if the
    holder's session or node goes away. If the lock may have been lost, the block ends with
    `LeaseLost`. In the asyncio API, the block is also cancelled; a thread cannot be, so it should
    test `is_held` or call `check` regularly.

    The lock is a lease, which the library renews in the background and counts down by itself. If
    renewals are not confirmed, the lock is lost an eighth of the lease before it can pass on, which
    is at least a second by default. A blocked event loop sends no renewals.

    A suspended process may learn of the loss too late. To guard against that, pass `token` to the
    protected resource and have it reject any token lower than the highest it has seen.

    Example:
        >>> async with session.lock("master") as lock:
        ...     await lock.check()
        ...     print(lock.token > 0)
        True
    """

    def __init__(
        self,
        link: Link,
        resource: Resource,
        *,
        shared: bool,
        timeout: float | None,
        flags: int = 0,
        signal: int = 0,
        owns_resource: bool = False,
    ) -> None:
        self._link = link
        self._resource = resource
        self._owns_resource = owns_resource
        """Whether the resource is opened and closed together with the lock."""
        self._timeout = timeout
        self._mode = LockMode.SHARED if shared else LockMode.EXCLUSIVE
        self._flags = flags
        self._signal = signal
        self._lock_id = 0
        self._handle = 0
        self._token = 0
        self._holder = forks.current()
        self._owner: object = None
        self._acquiring = threading.Lock()
        """Nobody waits for it. It keeps a second request from overwriting the first one's grant."""
        self._label = resource.name.decode(errors="backslashreplace")
        self._guard: LossGuard | None = None  # only with an event loop

    async def __aenter__(self) -> Self:
        await self.acquire()
        self._guard = LossGuard(self.lost())  # only with an event loop
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        reason = self._find_loss() if self.token else None
        guard, self._guard = self._guard, None  # only with an event loop
        try:
            if guard is not None:  # only with an event loop
                guard.close(f"lock {self._label!r}", error)  # only with an event loop
            if reason is not None and error is None:
                raise self._lost_error(reason)
        finally:
            with suppress(ClusterError):  # already released with the connection
                await self._release(self._owner)

    @property
    def token(self) -> int:
        """The fencing token, or 0 if the lock is not held.

        Tokens increase from one exclusive holder to the next, also across a full stop. If the
        state is lost or restored from a backup, they continue from the wall clock.

        Do not use the token of a shared lock for fencing: it may be higher than the token of the
        next exclusive holder.
        """
        return 0 if self._holder.is_ancestor() else self._token

    @property
    def is_held(self) -> bool:
        """Whether the lock has been acquired, is not known to be lost, and its lease is running."""
        return bool(self._lock_id) and self._find_loss() is None

    def acquire(self, *, wait: bool = True, timeout: float | None = None) -> Call[bool]:
        """Acquire the lock.

        Unlike `async with`, this does not report a later loss of the lock: use `lost` or `check` to
        find out, and call `release` when done. If the call is interrupted, the request is
        withdrawn.

        Args:
            wait: If False, give up instead of waiting for another holder.
            timeout: Maximum time to wait for another holder, in seconds. Defaults to the lock's
                own timeout. If the cluster does not respond, the session's timeout is added.

        Returns:
            True if the lock was acquired. False is returned only if `wait` is False.

        Raises:
            ClusterTimeout: If the lock is not acquired in time.
            LockRefused: If the service declines the request, for example to avoid a deadlock.
            UsageError: If this object is already held or being acquired.
        """
        # The owner is the caller, even if `asyncio.wait_for` runs the rest in a task of its own.
        return self._acquire(current_owner(), wait, timeout)

    async def _acquire(self, owner: object, wait: bool, timeout: float | None) -> bool:
        if not self._acquiring.acquire(blocking=False):
            raise UsageError(f"lock {self._label!r} is already being acquired")
        try:
            if self._lock_id:
                raise UsageError(f"lock {self._label!r} is already held: release it first")
            self._owner = owner
            return await self._request(wait, timeout)
        finally:
            self._acquiring.release()

    async def _request(self, wait: bool, timeout: float | None) -> bool:
        timeout = self._timeout if timeout is None else timeout
        flags = self._flags | (0 if wait else LockFlag.NO_QUEUE)
        if self._owns_resource:
            await self._resource.open()
        try:
            request = wire.Lock(
                self._resource._open_handle, self._mode, flags, self._signal, nanoseconds(timeout)
            )
            locked: wire.Locked = await self._link.request(request, timeout if wait else 0.0)
            if locked.status is LockStatus.NOT_QUEUED and not wait:
                return False
            if locked.status is not LockStatus.GRANTED:
                raise LockRefused(locked.status)
            self._lock_id, self._handle, self._holder = locked.lock, request.handle, forks.current()
            # Lock IDs come from a replicated counter, and exclusive requests are granted in order.
            self._token = self._link.connection.core.handles.daemon_id(locked.lock)
        finally:
            if self._owns_resource and not self._lock_id:
                await self._resource.__aexit__(None, None, None)
        return True

    def release(self) -> Call[None]:
        """Release the lock. Does nothing if it is not held.

        Raises:
            UsageError: If another task has acquired it. A caller that was refused therefore
                cannot free the lock under its holder.
        """
        return self._release(current_owner())

    async def _release(self, caller: object) -> None:
        if caller is not self._owner:
            if self.token:
                raise UsageError(f"lock {self._label!r} is held by another thread or task")
            return
        lock_id, self._lock_id, self._token = self._lock_id, 0, 0
        if not lock_id:
            return
        if self._guard is not None:  # only with an event loop
            self._guard.stop()  # only with an event loop
        connection = self._link.connection
        was_lost = connection.run_locked(lambda: connection.core.release_lock(lock_id))
        if not (was_lost or self._holder.is_ancestor()) and self._resource._handle == self._handle:
            unlock = wire.Unlock(lock_id)
            if self._owns_resource:  # it shares one entry in the log with the `Close`
                connection.run_locked(lambda: connection.core.defer_release(unlock))
            else:
                await self._link.release(unlock)
        if self._owns_resource:
            await self._resource.close()

    async def lost(self) -> str:
        """Wait until the lock may have been lost.

        Returns:
            A description of the cause.

        Raises:
            UsageError: If the lock has not been acquired.
        """
        self._require_acquired()
        connection = self._link.connection
        while True:
            seen = connection.core.version
            if (reason := connection.core.lost or self._find_loss()) is not None:
                return str(reason)
            await connection.wait_for_change(seen, None)

    async def check(self) -> None:
        """Confirm with the cluster that the lock is still held.

        Raises:
            LeaseLost: If another client may hold the lock by now, or the cluster does not respond.
            UsageError: If the lock has not been acquired.
        """
        self._require_acquired()
        await self._confirm_lease()
        if (reason := self._find_loss()) is not None:
            raise self._lost_error(reason)

    async def _confirm_lease(self) -> None:
        """Wait until a new renewal is confirmed, or the lock is lost."""
        connection, deadline = self._link.connection, now() + self._link.timeout
        core = connection.core
        mark = 0 if self._find_loss() else connection.run_locked(core.keeper.confirm)
        while True:
            seen = core.version
            if self._find_loss() or core.keeper.state.answered > mark:
                return
            try:
                await connection.wait_for_change(seen, deadline)
            except ClusterTimeout as error:
                raise self._lost_error(error) from error

    def _find_loss(self) -> ClusterError | None:
        if self._lock_id and self._holder.is_ancestor():
            return ClusterError(CsError.BAD_HANDLE, INHERITED)
        if self._lock_id and self._resource._handle != self._handle:
            return ClusterError(CsError.BAD_HANDLE, "its resource was closed")
        return self._link.find_loss()

    def _require_acquired(self) -> None:
        if not self._lock_id:
            raise UsageError(f"lock {self._label!r} is not held: acquire it first")

    def _lost_error(self, reason: ClusterError) -> LeaseLost:
        return LeaseLost(f"lost lock {self._label!r}: {reason}")

    async def wanted(self, timeout: float | None = None) -> LockWanted:
        """Wait until another client requests this lock.

        Args:
            timeout: Maximum time to wait, in seconds. None waits indefinitely.

        Returns:
            The waiter's credentials, requested mode and signal.

        Raises:
            ClusterTimeout: If no request arrives in time.
            UsageError: If the lock has not been acquired.
        """
        connection = self._link.connection
        inbox = connection.core.inboxes.get(self._lock_id)
        if inbox is None:
            raise UsageError(f"lock {self._label!r} is not held: acquire it first")
        deadline = None if timeout is None else now() + timeout
        wanted: LockWanted = await self._link.next_notification(inbox, deadline)
        return wanted
