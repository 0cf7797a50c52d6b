"""Blocking wrappers around the locks and barriers of `unisono.replicated._aio.locks`.

A thread cannot be cancelled, so the holder of a lock learns that it was lost only by calling
`check` or at the end of the `with` block.
"""

from __future__ import annotations

import asyncio
from types import TracebackType
from typing import TYPE_CHECKING, Self

from unisono._base.errors import LockLost
from unisono.replicated._aio import locks

if TYPE_CHECKING:
    from unisono._client.sync.loop_thread import LoopThread


class Lock:
    """A cluster-wide mutual exclusion lock, created by `Node.lock`.

    Acquire the lock with `with` or `acquire`. It passes to the next waiter if the holder's process
    exits, leaves the cluster or is partitioned from the majority. The holder's thread cannot be
    interrupted when that happens, so call `check` before each critical step. A `with` block that
    has lost its lock raises `LockLost` when it ends.

    A process can also be suspended just after `check`. To be safe against that, pass `token` to the
    protected resource, and have it reject any token lower than the highest it has seen.

    Each thread should create its own `Lock` object.

    Example:
        >>> with node.lock("report") as lock:
        ...     lock.check()
        ...     print(lock.token > 0)
        True
    """

    def __init__(self, loop: LoopThread, lock: locks.Lock) -> None:
        self._loop = loop
        self._lock = lock
        self._loss_watcher: asyncio.Future[str] | None = None

    @property
    def token(self) -> int:
        """The fencing token, which is greater than that of any earlier holder. 0 if not held."""
        return self._lock.token

    def acquire(self, *, wait: bool = True) -> bool:
        """Acquire the lock.

        Args:
            wait: Whether to wait if another holder has the lock.

        Returns:
            True if the lock was acquired. The caller must then call `release`.

        Raises:
            ClusterTimeout: If an enclosing `timeout` block expires.
            ConnectionLost: If the node is closed.
            UsageError: If this object is already holding or waiting for the lock.
        """
        return self._loop.run(self._acquire, wait)

    def release(self) -> None:
        """Release the lock without waiting for the cluster. This is harmless if it was lost."""
        self._loop.run(self._release)

    def check(self) -> None:
        """Confirm with the cluster that the lock is still held.

        Raises:
            LockLost: If the lock has been lost.
        """
        self._loop.run(self._lock.check)

    def __enter__(self) -> Self:
        self.acquire()
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        reason = self._loop.run(self._release)
        if reason and error is None:
            raise LockLost(reason)

    async def _acquire(self, wait: bool) -> bool:
        is_held = await self._lock.acquire(wait=wait)
        if is_held:
            self._loss_watcher = asyncio.ensure_future(self._lock.lost())
        return is_held

    async def _release(self) -> str:
        """Release the lock. Return the reason if it had already been lost, or "" otherwise."""
        watcher, self._loss_watcher = self._loss_watcher, None
        self._lock.release()
        if watcher is None:
            return ""
        if watcher.done():
            return watcher.result()
        watcher.cancel()
        return ""


class Barrier:
    """A cluster-wide barrier at which threads wait for each other, created by `Node.barrier`.

    Example:
        >>> node.barrier("loaded", parties=1).wait()
    """

    def __init__(self, loop: LoopThread, barrier: locks.Barrier) -> None:
        self._loop = loop
        self._barrier = barrier

    def wait(self) -> None:
        """Block until the required number of parties are waiting at the barrier.

        Raises:
            ClusterTimeout: If an enclosing `timeout` block expires.
            ConnectionLost: If the node is closed.
        """
        self._loop.run(self._barrier.wait)
