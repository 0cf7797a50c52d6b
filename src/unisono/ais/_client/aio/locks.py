"""The client side of the lock service (LCK)."""

from __future__ import annotations

from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

from unisono._base.errors import ClusterError, CsError, UsageError
from unisono.ais._client.aio.backend import now
from unisono.ais._client.aio.opening import Opening
from unisono.ais._client.values import nanoseconds
from unisono.ais._wire import lck as wire
from unisono.ais._wire.identity import Entry
from unisono.ais._wire.lck import LockFlag, LockMode, LockStatus

if TYPE_CHECKING:
    from unisono.ais._client.aio.session import Session

_REFUSED: Final = {
    LockStatus.DEADLOCK: (
        CsError.BUSY,
        "waiting for the lock would deadlock: release the locks that others need",
    ),
    LockStatus.NOT_QUEUED: (CsError.BUSY, "the lock is held by another client"),
    LockStatus.ORPHANED: (
        CsError.BUSY,
        "the lock is orphaned: repair what it protects, then purge the resource",
    ),
    LockStatus.NO_MORE: (CsError.NO_RESOURCES, "the lock quota is exhausted: release some locks"),
    LockStatus.DUPLICATE_EXCLUSIVE: (CsError.EXIST, "this session already holds the lock"),
}


class LockRefused(ClusterError):
    """Raised when the lock service declines to grant a lock.

    Attributes:
        status: The `LockStatus` that gives the reason.

    Example:
        >>> async with session.resource("printer") as printer, printer.lock():
        ...     try:
        ...         await printer.lock().acquire()
        ...     except unisono.ClusterError as error:
        ...         print(error.status.name)
        DUPLICATE_EXCLUSIVE
    """

    def __init__(self, status: LockStatus) -> None:
        super().__init__(*_REFUSED[status])
        self.status = status


class Resource(Opening):
    """A named object that can be locked, created by `Session.resource`.

    Open it with `async with`. It exists for as long as any client has it open or locked.

    Example:
        >>> async with session.resource("catalog") as catalog, catalog.lock(shared=True) as lock:
        ...     lock.is_held
        True
    """

    def __init__(
        self,
        session: Session,
        name: bytes,
        create: bool,
        policy: tuple[Entry, ...],
        expect: tuple[Entry, ...],
    ) -> None:
        super().__init__(session, name, wire.OpenResource(name, create, policy, expect))

    def lock(
        self,
        *,
        shared: bool = False,
        timeout: float | None = None,
        waits: bool = True,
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
        flags = (0 if waits else LockFlag.NO_QUEUE) | (LockFlag.ORPHAN if orphan else 0)
        return Lock(self._session, self, shared=shared, timeout=timeout, flags=flags, signal=signal)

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
        parts: int = (await self._session.ask(wire.Purge(self.handle, as_admin))).parts
        return parts


class Lock:
    """A cluster-wide lock, created by `Session.lock` or `Resource.lock`.

    Use it with `async with`. Waiters acquire the lock in FIFO order, and it is released if the
    holder's session or node goes away. If the lock may have been lost, because the daemon has
    disconnected or the node has lost quorum, the block ends with `LockLost`. In the asyncio API,
    the block is also cancelled; a thread cannot be, so it should call `check` regularly.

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
        session: Session,
        resource: Resource,
        *,
        shared: bool,
        timeout: float | None,
        flags: int = 0,
        signal: int = 0,
        owns: bool = False,
    ) -> None:
        self._session = session
        self._resource = resource
        self._owns = owns
        """Whether the resource is opened and closed together with the lock."""
        self._timeout = timeout
        self._mode = LockMode.SHARED if shared else LockMode.EXCLUSIVE
        self._flags = flags
        self._signal = signal
        self._number = 0

    async def __aenter__(self) -> Self:
        await self.acquire()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        with suppress(ClusterError):  # already released with the connection
            await self.release()

    @property
    def is_held(self) -> bool:
        """Whether the lock has been acquired and is not known to be lost."""
        return bool(self._number) and self._session.lost is None

    async def acquire(self) -> None:
        """Acquire the lock.

        Unlike `async with`, this does not report a later loss of the lock: use `lost` or `check` to
        find out, and call `release` when done. If the call is interrupted, the request is
        withdrawn.

        Args:
            wait: If False, give up instead of waiting for another holder.
            timeout: Maximum time to wait, in seconds. Defaults to the lock's own timeout.

        Returns:
            True if the lock was acquired. False is returned only if `wait` is False.

        Raises:
            ClusterTimeout: If the lock is not acquired in time.
            LockRefused: If the service declines the request, for example to avoid a deadlock.
            UsageError: If this object is already held.
        """
        if self._number:
            raise UsageError(f"lock {self._resource.name!r} is already held: release it first")
        if self._owns:
            await self._resource.open()
        try:
            request = wire.Lock(
                self._resource.handle, self._mode, self._flags, self._signal,
                nanoseconds(self._timeout),
            )  # fmt: skip
            locked: wire.Locked = await self._session.ask(request, self._timeout)
            if locked.status is not LockStatus.GRANTED:
                raise LockRefused(locked.status)
            self._number = locked.lock
        finally:
            if self._owns and not self._number:
                await self._resource.__aexit__(None, None, None)

    async def release(self) -> None:
        """Release the lock. Does nothing if it is not held."""
        number, self._number = self._number, 0
        connection = self._session.connection
        connection.run_locked(lambda: connection.core.inboxes.pop(number, None))
        if not connection.core.holdings.let_go(number):
            await self._session.end(wire.Unlock(number))
        if self._owns:
            await self._resource.close()

    async def wanted(self, timeout: float | None = None) -> wire.LockWanted:
        """Wait until another client requests this lock.

        Args:
            timeout: Maximum time to wait, in seconds. None waits indefinitely.

        Returns:
            The waiter's credentials, requested mode and signal.

        Raises:
            ClusterTimeout: If no request arrives in time.
            UsageError: If the lock has not been acquired.
        """
        connection = self._session.connection
        inbox = connection.core.inboxes.get(self._number)
        if inbox is None:
            raise UsageError(f"lock {self._resource.name!r} is not held: acquire it first")
        deadline = None if timeout is None else now() + timeout
        wanted: wire.LockWanted = await self._session.next(inbox, deadline)
        return wanted
