"""Blocking wrappers around the locks and barriers of `unisono.replicated._client`.

A thread cannot be cancelled, so the holder of a lock learns that it was lost only from `is_held`,
`check`, `lost` or at the end of the `with` block.
"""

from __future__ import annotations

from contextlib import suppress
from threading import current_thread
from types import TracebackType
from typing import TYPE_CHECKING, Self

from unisono._base.errors import ClusterTimeout, ConnectionLost, LockLost
from unisono.replicated._client import barriers, locks

if TYPE_CHECKING:
    from unisono._client.sync.binding import Binding
    from unisono._client.sync.loop_thread import LoopThread


class Lock:
    """A cluster-wide lock or one permit of a semaphore, created by `Node.lock` or `Node.semaphore`.

    Acquire the lock with `with` or `acquire`. It is a lease that a background thread renews. If
    renewals fail for a whole lease, for example during a partition, the lock is lost, and the next
    holder starts no earlier than the lock's grace period after that. This assumes that no process's
    clock runs more than 10% faster than another's.

    The holder's thread cannot be interrupted, so test `is_held` or call `check` before each step,
    and keep steps shorter than the grace period. A `with` block that has lost its lock raises
    `LockLost` when it ends.

    A process can also be suspended just after such a test. To be safe against that, pass `token` to
    the protected resource, and have it reject any token lower than the highest it has seen.

    Each thread should create its own `Lock` object.

    Example:
        >>> with node.lock("report") as lock:
        ...     lock.check()
        ...     print(lock.token > 0)
        True
    """

    def __init__(self, binding: Binding[locks.Lock]) -> None:
        self._binding = binding

    @property
    def _loop(self) -> LoopThread:
        return self._binding.get()[0]

    @property
    def _lock(self) -> locks.Lock:
        return self._binding.get()[1]

    @property
    def token(self) -> int:
        """The fencing token, which increases with each grant, or 0 if the lock is not acquired."""
        return 0 if self._binding.is_inherited else self._lock.token

    @property
    def is_held(self) -> bool:
        """Whether the lock has been acquired and its lease is still running. This never blocks."""
        return not self._binding.is_inherited and self._lock.is_held

    def acquire(self, *, wait: bool = True, timeout: float | None = None) -> bool:
        """Acquire the lock.

        Args:
            wait: If False, give up instead of waiting for another holder or for a majority.
            timeout: Maximum time to wait, in seconds. None waits indefinitely.

        Returns:
            True if the lock was acquired. The caller must then call `release`.

        Raises:
            ClusterTimeout: If `timeout` or an enclosing `timeout` block expires.
            ConnectionLost: If the node is closed.
            UsageError: If this object is already holding or waiting for the lock, or the name is in
                use with another number of permits.
        """
        owner = current_thread()
        loop, lock = self._binding.get()
        return loop.run(
            lambda: lock._acquire_for(owner, wait=wait, timeout=timeout),
            undo=lambda is_held: lock.release() if is_held else None,
        )

    def release(self) -> None:
        """Release the lock. This is harmless if it was lost or the node is closed.

        The call waits until the release is committed, but for at most a lease or until an enclosing
        `timeout` block expires, and not at all without a majority.
        """
        self._release()

    def lost(self) -> str:
        """Block until the lock is lost or released. Any thread may call this.

        Returns:
            A description of the cause.

        Raises:
            ClusterTimeout: If an enclosing `timeout` block expires.
            ConnectionLost: If the node is closed.
            UsageError: If the lock has not been acquired.
        """
        return self._loop.run(self._lock.lost)

    def check(self) -> None:
        """Confirm with the cluster that the lock is still held.

        Raises:
            ClusterTimeout: If an enclosing `timeout` block expires.
            LockLost: If the lock has been lost.
            UsageError: If the lock has not been acquired.
        """
        self._loop.run(self._lock.check)

    def __enter__(self) -> Self:
        loop, lock = self._binding.get()
        loop.run(lock._enter_block, current_thread(), undo=lambda _: lock.release())
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        reason = self._release()
        if reason and error is None:
            raise LockLost(f"lost lock {self._lock._name!r}: {reason}")

    def _release(self) -> str:
        """Release the lock. Return the reason if it had already been lost, or "" otherwise."""
        if self._binding.is_inherited:
            return ""
        reason = "its node was closed" if self.token else ""

        async def release() -> None:
            nonlocal reason
            reason = self._lock._find_loss()
            self._lock.release()
            await self._lock._wait_for_release()

        with suppress(ClusterTimeout, ConnectionLost):
            self._loop.run(release)
        return reason


class Barrier:
    """A cluster-wide barrier at which threads wait for each other, created by `Node.barrier`.

    Example:
        >>> node.barrier("loaded", parties=1).wait()
    """

    def __init__(self, binding: Binding[barriers.Barrier]) -> None:
        self._binding = binding

    def wait(self) -> None:
        """Block until the required number of parties are waiting at the barrier.

        Raises:
            ClusterTimeout: If an enclosing `timeout` block expires.
            ConnectionLost: If the node is closed.
            UsageError: If the parties that are already waiting expect another number of parties.
        """
        loop, barrier = self._binding.get()
        loop.run(barrier.wait)
