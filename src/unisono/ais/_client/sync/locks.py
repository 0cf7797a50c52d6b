# Generated from src/unisono/ais/_client/aio/locks.py by tools/generate_blocking.py.
"""Locks: held within `with`, by one program or shared, and ended with it."""

from __future__ import annotations

from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

from unisono._base.errors import ClusterError, CsError, UsageError
from unisono.ais._client.sync.backend import now
from unisono.ais._client.sync.opening import Opening
from unisono.ais._client.values import nanoseconds
from unisono.ais._wire import lck as wire
from unisono.ais._wire.identity import Entry
from unisono.ais._wire.lck import LockFlag, LockMode, LockStatus

if TYPE_CHECKING:
    from unisono.ais._client.sync.session import Session

_REFUSED: Final = {
    LockStatus.DEADLOCK: (CsError.BUSY, "It would wait for itself: release what others wait for"),
    LockStatus.NOT_QUEUED: (CsError.BUSY, "Somebody else has the lock"),
    LockStatus.ORPHANED: (
        CsError.BUSY, "Its holder has ended: see to what it protects, then purge the resource",
    ),
    LockStatus.NO_MORE: (CsError.NO_RESOURCES, "There are too many locks: release some"),
    LockStatus.DUPLICATE_EXCLUSIVE: (CsError.EXIST, "This connection has the lock already"),
}  # fmt: skip


class LockRefused(ClusterError):
    """The lock is not granted, and `status` says why."""

    def __init__(self, status: LockStatus) -> None:
        super().__init__(*_REFUSED[status])
        self.status = status


class Resource(Opening):
    """What can be locked. It is there as long as anybody has it open or locked."""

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
        """A lock, held within `with`.

        * `waits`: False: LockRefused at once if somebody else has it.
        * `orphan`: it stays when its holder ends without releasing it, until `purge`.
        * `signal`: told to those who have it.
        """
        flags = (0 if waits else LockFlag.NO_QUEUE) | (LockFlag.ORPHAN if orphan else 0)
        return Lock(self._session, self, shared=shared, timeout=timeout, flags=flags, signal=signal)

    def purge(self, *, as_admin: bool = False) -> int:
        """Remove locks whose holders have ended; how many."""
        parts: int = (self._session.ask(wire.Purge(self.handle, as_admin))).parts
        return parts


class Lock:
    """A lock within `with`."""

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
        """The resource is open as long as the lock is held."""
        self._timeout = timeout
        self._mode = LockMode.SHARED if shared else LockMode.EXCLUSIVE
        self._flags = flags
        self._signal = signal
        self._number = 0

    def __enter__(self) -> Self:
        self.acquire()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        with suppress(ClusterError):  # it has ended with its connection
            self.release()

    @property
    def is_held(self) -> bool:
        """Whether the program has it for certain: not after `Session.wait_lost`."""
        return bool(self._number) and self._session.lost is None

    def acquire(self) -> None:
        """Wait for it. LockRefused, ClusterError TIMEOUT."""
        if self._number:
            raise UsageError("the lock is held already")
        if self._owns:
            self._resource.open()
        try:
            request = wire.Lock(
                self._resource.handle, self._mode, self._flags, self._signal,
                nanoseconds(self._timeout),
            )  # fmt: skip
            locked: wire.Locked = self._session.ask(request, self._timeout)
            if locked.status is not LockStatus.GRANTED:
                raise LockRefused(locked.status)
            self._number = locked.lock
        finally:
            if self._owns and not self._number:
                self._resource.__exit__(None, None, None)

    def release(self) -> None:
        """Whoever waits has it next."""
        number, self._number = self._number, 0
        connection = self._session.connection
        connection.order(lambda: connection.core.inboxes.pop(number, None))
        if not connection.core.holdings.let_go(number):
            self._session.end(wire.Unlock(number))
        if self._owns:
            self._resource.close()

    def wanted(self, timeout: float | None = None) -> wire.LockWanted:
        """Wait until somebody else waits for this lock: `who`, and his `signal`."""
        connection = self._session.connection
        inbox = connection.core.inboxes.get(self._number)
        if inbox is None:
            raise UsageError("the lock is not held")
        deadline = None if timeout is None else now() + timeout
        wanted: wire.LockWanted = self._session.next(inbox, deadline)
        return wanted
