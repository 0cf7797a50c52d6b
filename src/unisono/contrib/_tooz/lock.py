"""tooz's lock interface on top of Unisono's locks."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import NamedTuple

from tooz import locking, utils

import unisono
from unisono import blocking
from unisono._os import forks
from unisono.contrib._tooz.errors import translated


class _Hold(NamedTuple):
    """One successful call of `acquire`. Nested shared holds have the same `lock`."""

    lock: blocking.Lock
    is_shared: bool
    thread: int


class Lock(locking.Lock):
    """A cluster-wide lock, which the client renews in the background. It is thread-safe.

    As with `threading.Lock`, an exclusive `acquire` waits even if this object holds the lock.

    It fences no writes, because it belongs to no thread and tooz's callers expect no `LeaseLost`.
    The fence is therefore created in a context that is then discarded.
    """

    def __init__(
        self, name: bytes, key: str, client: Callable[[], blocking.Cluster], request_seconds: float
    ) -> None:
        super().__init__(name)
        self._key = key
        self._client = client
        self._request_seconds = request_seconds
        self._mutex = threading.Lock()
        self._holds: list[_Hold] = []
        forks.watch(self, is_lasting=True)

    def disown(self) -> None:
        """Leave the holds to the parent in a forked child."""
        self._mutex, self._holds = threading.Lock(), []

    def acquire(
        self, blocking: bool | float = True, shared: bool = False, timeout: float | None = None
    ) -> bool:
        """Acquire the lock, and return False if that is not possible within the wait.

        Args:
            blocking: Whether to wait for other holders, or for how many seconds.
            shared: Whether other shared holders are admitted.
            timeout: Maximum time to wait, in seconds. It does not limit how long the lock is held.
        """
        forks.check()
        waits, seconds = utils.convert_blocking(blocking, timeout)
        if not waits or (seconds is not None and seconds <= 0):
            waits, seconds = False, self._request_seconds
        if shared and self._share_again():
            return True
        with translated():
            lock = self._client().lock(self._key, shared=shared)
            try:
                if not lock.acquire(wait=waits, timeout=seconds):
                    return False
            except unisono.Unavailable:
                return False
        with self._mutex:
            self._holds.append(_Hold(lock, shared, threading.get_ident()))
        return True

    def release(self) -> bool:
        """Undo one `acquire`. Return False if the lock was not held, or was lost or broken."""
        forks.check()
        with self._mutex:
            hold = self._find_hold()
            if hold is None:
                return False
            self._holds.remove(hold)
            is_last = all(other.lock is not hold.lock for other in self._holds)
        with blocking.timeout(self._request_seconds):
            was_held = _confirm(hold)
            if is_last:
                hold.lock.release()
        return was_held

    def is_still_owner(self) -> bool:
        """Return True if the cluster confirms in time that the lock is held."""
        forks.check()
        with self._mutex:
            hold = self._find_hold()
        with blocking.timeout(self._request_seconds):
            return hold is not None and _confirm(hold)

    def heartbeat(self) -> bool:
        """Return the result of `is_still_owner`. The lock is renewed without this call."""
        return self.is_still_owner()

    def break_(self) -> bool:
        """Take the lock from all its holders immediately, and return whether there were any."""
        client = self._client()
        with translated(), client.unfenced(), blocking.timeout(self._request_seconds):
            return client.admin.break_lock(self._key, force=True)

    def _share_again(self) -> bool:
        """Count another use of a shared hold, since a new request would queue behind writers."""
        with self._mutex:
            hold = self._find_hold()
            if hold is None or not (hold.is_shared and hold.lock.is_held):
                return False
            self._holds.append(hold._replace(thread=threading.get_ident()))
            return True

    def _find_hold(self) -> _Hold | None:
        """Return the calling thread's latest hold or, if it has none, that of any thread."""
        own = [hold for hold in self._holds if hold.thread == threading.get_ident()]
        return next(reversed(own or self._holds), None)


def _confirm(hold: _Hold) -> bool:
    try:
        hold.lock.check()
    except unisono.UnisonoError:
        return False
    return True
