"""A lock with the interface of redis-py's: a key with a random token and a TTL.

`unisono.Lock` cannot stand in for it, because applications rely on this one to outlive its process
until its timeout, and to expire while its process runs.
"""

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from math import inf
from types import SimpleNamespace
from typing import Any, Self
from uuid import uuid4

from unisono import blocking


def _find_redis_error(name: str) -> Any:
    """Return redis-py's exception if it is installed, since unmodified applications catch that."""
    with suppress(ImportError):
        return getattr(import_module("redis.exceptions"), name)
    return ValueError


class LockError(_find_redis_error("LockError")):  # type: ignore[misc]  # an optional base
    """A `CacheLock` was not acquired in time, or was used without being held."""


class LockNotOwnedError(LockError, _find_redis_error("LockNotOwnedError")):  # type: ignore[misc]  # an optional base
    """A `CacheLock` has expired or been deleted since it was acquired."""


class CacheLock:
    """The lock that `UnisonoCache.lock` returns. It is not reentrant, and fences no writes.

    A `with` block raises `LockError` if it cannot acquire the lock, and ends with `release`.

    Args:
        locks: Returns the `Dict` of locks.
        name: The key in it.
        timeout: The seconds after which the lock expires, or None for never.
        sleep: The seconds between attempts to acquire it.
        blocking: Whether `acquire` waits.
        blocking_timeout: The seconds for which it waits, or None for no limit.
        thread_local: Whether only the thread that has acquired the lock can release it.
    """

    def __init__(
        self,
        locks: Callable[[], blocking.Dict[str, bytes]],
        name: str,
        timeout: float | None = None,
        sleep: float = 0.1,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        *,
        thread_local: bool = True,
    ) -> None:
        self._locks, self.name, self.timeout = locks, name, timeout
        self.sleep, self.blocking, self.blocking_timeout = sleep, blocking, blocking_timeout
        self.local = threading.local() if thread_local else SimpleNamespace()
        self.local.token = None

    def __enter__(self) -> Self:
        if not self.acquire():
            raise LockError(f"cannot acquire lock {self.name!r}: it is still held")
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    def acquire(
        self,
        sleep: float | None = None,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: str | bytes | None = None,
    ) -> bool:
        """Take the lock, and return False if another holder has kept it for too long.

        `token` identifies the holder, and is random by default. The other arguments override those
        of the constructor.
        """
        token = token.encode() if isinstance(token, str) else token or uuid4().hex.encode()
        waits = self.blocking if blocking is None else blocking
        seconds = self.blocking_timeout if blocking_timeout is None else blocking_timeout
        deadline = inf if seconds is None else time.monotonic() + seconds
        ttl = self.timeout or inf
        while self.locked() or not self._locks().set(self.name, token, ttl=ttl, if_revision=0):
            if not waits or (left := deadline - time.monotonic()) <= 0:
                return False
            time.sleep(min(left, self.sleep if sleep is None else sleep))
        self.local.token = token
        return True

    def locked(self) -> bool:
        """Return whether any process holds the lock."""
        return self._locks().contains(self.name)

    def owned(self) -> bool:
        """Return whether this object holds the lock."""
        return self._token is not None and self._locks().get(self.name) == self._token

    def release(self) -> None:
        """Release the lock. Raises `LockError`, or `LockNotOwnedError` if it has been lost."""
        token = self._token
        self._change(lambda entry: {"delete": [entry.key]})
        if self._token == token:  # another thread may already have acquired it through this object
            self.local.token = None

    def extend(self, additional_time: float, replace_ttl: bool = False) -> bool:
        """Add seconds to the remaining time, or replace it if `replace_ttl`, and return True.

        Raises:
            LockError: If the lock has no timeout, or has not been acquired.
            LockNotOwnedError: If it has been lost.
        """
        if self.timeout is None:
            raise LockError(f"cannot extend lock {self.name!r}: it has no timeout")

        def renew(entry: Any) -> dict[str, Any]:
            left = inf if entry.ttl is None else entry.ttl
            ttl = additional_time if replace_ttl else additional_time + left
            return {"expire": {entry.key: ttl} if ttl > 0 else {}}

        self._change(renew)
        return True

    def reacquire(self) -> bool:
        """Restart the timeout, and return True. Raises the errors of `extend`."""
        return self.extend(self.timeout or 0, replace_ttl=True)

    @property
    def _token(self) -> bytes | None:
        return getattr(self.local, "token", None)

    def _change(self, plan: Callable[[Any], dict[str, Any]]) -> None:
        """Commit the transaction that `plan` returns for the lock's entry."""
        if (token := self._token) is None:
            raise LockError(f"lock {self.name!r} has not been acquired")
        entry = self._locks().entry(self.name)
        # Without the revision, a holder that pauses here could release its successor's lock.
        if not (
            entry
            and entry.value == token
            and self._locks().transaction(require={self.name: entry.revision}, **plan(entry))
        ):
            raise LockNotOwnedError(f"lock {self.name!r} has expired or been deleted")
