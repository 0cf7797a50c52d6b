"""The standard functions that acquire and release locks (LCK).

A lock ID is valid from the request onwards. Unlocking a request that is still waiting cancels it.
"""

from functools import partial
from typing import Any, Final

from unisono._base.errors import ClusterError, CsError
from unisono.ais.client.core import Refusal
from unisono.ais.sa.functions import standard_function
from unisono.ais.sa.service import (
    Invocation,
    ObjectHandle,
    Service,
    find,
    find_all,
    find_object,
    find_service,
)
from unisono.ais.services.arguments import check_lock_flags
from unisono.ais.wire import lck
from unisono.ais.wire.lck import LockStatus
from unisono.ais.wire.objects import END

OPT_ORPHAN_LOCKS, OPT_DEADLOCK_DETECTION = 1, 2
_GRANT: Final = "saLckLockGrantCallback"
_UNLOCK: Final = "saLckResourceUnlockCallback"
_WITHDRAWN: Final = (None, CsError.NOT_EXIST)
"""The grant callback's status and error for a request that the application has unlocked."""


class Lock(ObjectHandle):
    """A lock that is held, or a request for one, in which case `number` is 0."""

    def __init__(self, resource: ObjectHandle, number: int = 0) -> None:
        self.resource = resource
        self.request: Invocation | None = None
        """The asynchronous request, until it has been answered."""
        self.outcome: tuple[LockStatus | None, CsError] = _WITHDRAWN
        """The status and error that the grant callback will report."""
        self.is_releasing = False
        """Whether an asynchronous unlock is in flight."""
        service = resource.service
        with service.mutex:
            super().__init__(service, number, parent=resource)
            service.lock_ids = range(service.lock_ids.start or self.handle, self.handle + 1)

    def on_answer(self, invocation: int, answer: Any) -> None:
        """Record the answer to the asynchronous request and schedule the grant callback."""
        self.request = None
        if not isinstance(answer, Refusal):
            self.number, self.outcome = answer.lock, (answer.status, CsError.OK)
        elif answer.code is not CsError.INTERRUPT:
            self.outcome = None, answer.code
        self.service.schedule_lazily(_GRANT, partial(self._report, invocation), self.resource)
        if self.number:
            self.service.register(self)
        else:
            self.invalidate()

    def _report(self, invocation: int) -> tuple[Any, ...]:
        """Return the grant callback's arguments, without presenting a lost lock as granted."""
        if self.is_lost:
            self.invalidate()
            return invocation, None, CsError.TIMEOUT
        return invocation, *self.outcome

    def withdraw(self) -> None:
        """Cancel the request if it is waiting. The lock may turn out to have been granted."""
        self.service.collect_answers()
        if (request := self.request) is not None:
            self.service.cancel(request)
            if self.request is not None:
                raise ClusterError(CsError.TRY_AGAIN, "the lock request has not been answered")

    def check_not_lost(self) -> None:
        """Invalidate a lock that was lost, and raise NOT_EXIST for it."""
        if self.is_lost:
            self._forget()
            self.service.update_readiness()
            raise ClusterError(CsError.NOT_EXIST, "the lock was lost")

    def release(self, timeout: int) -> None:
        """Release a held lock and wait for the result."""
        self.check_not_lost()
        try:
            self.service.ask(lck.Unlock(self.number, timeout), timeout)
        except ClusterError as error:
            if error.code is not CsError.BAD_HANDLE and not self.is_lost:
                raise
            self._forget()
            raise ClusterError(CsError.NOT_EXIST, "the lock was lost") from error
        self._forget()

    def _forget(self) -> None:
        """Invalidate the ID, and keep a grant that has not been dispatched from being reported."""
        self.outcome = _WITHDRAWN
        self.invalidate()

    def on_released(self, invocation: int, answer: Any) -> None:
        """Schedule the unlock callback. After TRY_AGAIN the lock is still held."""
        code = answer.code if isinstance(answer, Refusal) else CsError.OK
        self.is_releasing = False
        if code is not CsError.TRY_AGAIN:
            self.invalidate()
        code = CsError.NOT_EXIST if code is CsError.BAD_HANDLE else code
        self.service.schedule_callback(_UNLOCK, invocation, code, owner=self.resource)


def _find_lock(handle: int) -> Lock:
    """Return a lock. Raise NOT_EXIST if it has been released, and BAD_HANDLE if it is unknown."""
    try:
        lock = find(handle, Lock)
    except ClusterError:
        if not any(handle in service.lock_ids for service in find_all(Service)):
            raise
        raise ClusterError(CsError.NOT_EXIST) from None
    if lock.is_releasing:
        raise ClusterError(CsError.NOT_EXIST)
    return lock


def _lock_request(resource: ObjectHandle, mode: int, flags: int, *rest: int) -> lck.Lock:
    if mode not in list(lck.LockMode):
        raise ClusterError(CsError.INVALID_PARAM)
    check_lock_flags(flags)
    return lck.Lock(resource.number, lck.LockMode(mode), flags, *rest)


@standard_function("saLckOptionCheck", "options")
def check_options(handle: int) -> int:
    """Return the supported options."""
    find_service(handle, "Lck")
    return OPT_ORPHAN_LOCKS | OPT_DEADLOCK_DETECTION


@standard_function("saLckResourceLock", "lock status")
def lock_resource(
    handle: int, mode: int, flags: int = 0, signal: int = 0, timeout: int = END
) -> tuple[int | None, LockStatus]:
    """Acquire a lock, and return its ID and the lock status."""
    resource = find_object(handle, "Lck")
    locked = resource.service.ask(_lock_request(resource, mode, flags, signal, timeout), timeout)
    return Lock(resource, locked.lock).handle if locked.lock else None, locked.status


@standard_function("saLckResourceLockAsync", "lock")
def begin_lock(handle: int, invocation: int, signal: int, mode: int, flags: int = 0) -> int:
    """Request a lock and return its ID. The callback reports whether it was granted."""
    resource = find_object(handle, "Lck")
    service = resource.service
    service.require_callback(_GRANT)
    request = _lock_request(resource, mode, flags, signal)
    service.ensure_connected()
    with service.mutex:  # the answer must not be processed before `request` is set
        lock = Lock(resource)
        try:
            lock.request = service.begin(request, partial(lock.on_answer, invocation))
        except BaseException:
            lock.invalidate()
            raise
    return lock.handle


@standard_function("saLckResourceUnlock")
def unlock(handle: int, timeout: int = END) -> None:
    """Release a lock, or cancel a request that is still waiting."""
    lock = _find_lock(handle)
    if timeout <= 0:
        raise ClusterError(CsError.TIMEOUT)
    lock.withdraw()
    if lock.number:
        lock.release(timeout)


@standard_function("saLckResourceUnlockAsync")
def begin_unlock(handle: int, invocation: int) -> None:
    """Release a lock or cancel a waiting request, and report the result through the callback.

    Cancelling waits for the daemon, so that a grant that overtakes it is released at once.
    """
    lock = _find_lock(handle)
    service = lock.service
    service.require_callback(_UNLOCK)
    service.connection.read_now()
    service.collect_answers()
    if lock.request is not None or not lock.number:
        lock.withdraw()
        if lock.number:
            lock.release(END)
        service.schedule_callback(_UNLOCK, invocation, CsError.OK, owner=lock.resource)
        service.update_readiness()
        return
    lock.check_not_lost()
    with service.mutex:
        service.begin(lck.Unlock(lock.number), partial(lock.on_released, invocation))
        lock.is_releasing = True
