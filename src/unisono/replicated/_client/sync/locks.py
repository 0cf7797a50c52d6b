# Generated from ../aio/locks.py by tools/generate_blocking.py.
"""Cluster-wide locks and semaphores. Their replicated state is in `_state.lock_table`."""

import weakref
from collections.abc import Callable, Generator
from contextlib import suppress
from types import TracebackType
from typing import Final, Self

from unisono._base.errors import CommitUnknown, LeaseLost, Unavailable, UsageError
from unisono._os import forks
from unisono.replicated._client import deadlines, fences
from unisono.replicated._client.exit_watch import watch_exit, watched_exit
from unisono.replicated._client.fences import Fence
from unisono.replicated._client.lock_checks import (
    KIND,
    check_count,
    check_name,
    check_seconds,
    check_value,
)
from unisono.replicated._client.sync.lock_claims import Claim, Terms
from unisono.replicated._client.sync.primitives import IS_BLOCKING, LossGuard
from unisono.replicated._client.sync.session import Session
from unisono.replicated._wire.lock_info import LockHolder, to_holders
from unisono.replicated._wire.messages import FENCES_MAX

_NO_VALUE: Final = check_value(None)


@watched_exit
class Lock:
    """A cluster-wide lock or one permit of a semaphore, created by `Cluster.lock`.

    Use it with `with`. Waiters acquire the lock in FIFO order. Writes to the cluster inside
    the block carry its fencing token, and raise `LeaseLost` instead of taking effect once the lock
    has moved.

    The lock depends on the connection's lease, which is renewed in the background. If that fails
    for too long, for example during a partition, the lock is lost and the block raises `LeaseLost`.
    The holder has the lock's grace period to stop before the next one starts. This assumes that no
    process's clock runs more than 10% faster than another's; wall clocks play no part.

    Nothing interrupts a blocking call or a computation. Before a step outside the cluster, test
    `is_held` or call `check`. To be safe against a pause just after that, pass `token` to the
    protected resource and have it reject any token lower than the highest it has seen.

    Leaving the block waits until the release is committed, so that every client finds the lock
    free. It waits for at most the connection's timeout, and not at all without a majority.

    The lock is not reentrant. Create a separate `Lock` object for each thread.

    Example:
        >>> with cluster.lock("report") as lock:
        ...     lock.check()
        ...     print(lock.token > 0)
        True
    """

    def __init__(
        self,
        session: Session,
        name: str,
        *,
        permits: int = 1,
        shared: bool = False,
        value: object = None,
        ttl: float | None = None,
        grace: float | None = None,
        timeout: float | None = None,
    ) -> None:
        self._session = session
        self._name = check_name(name)
        self._terms = Terms(
            self._name,
            check_count("permits", permits),
            bool(shared),
            _NO_VALUE if value is None else check_value(value),
            None if ttl is None else check_seconds("ttl", ttl, may_be_zero=False),
            None if grace is None else check_seconds("grace", grace),
        )
        if shared and permits != 1:
            raise UsageError(f"a shared lock has no limit on its holders: omit permits={permits}")
        self._timeout = None if timeout is None else check_seconds("timeout", timeout)
        self._user: forks.Process | None = None
        """The process that is holding or acquiring this object. A forked child may use it anew."""
        self._claim: Claim | None = None
        self._fence: Fence | None = None
        self._callers_fence: Fence | None = None
        self._guard: LossGuard | None = None
        self._exit_watch: object = None

    @property
    def token(self) -> int:
        """The fencing token, which increases with each grant, or 0 if the lock is not acquired."""
        return self._claim.token if self._claim and self._user is forks.current() else 0

    @property
    def is_held(self) -> bool:
        """Whether the lock has been acquired and its lease is still running. This does no I/O."""
        claim = self._claim
        return claim is not None and not claim.end_reason and claim.hold.is_held

    @property
    def _was_queued(self) -> bool:
        """Whether the cluster has accepted the last request, rather than failed to answer."""
        return self._claim is not None and self._claim.has_entered

    @property
    def _acquired(self) -> Claim:
        if (claim := self._claim) is None or not self.token:
            raise UsageError(f"lock {self._name!r} is not held: acquire it first")
        return claim

    def acquire(self, *, wait: bool = True, timeout: float | None = None) -> bool:
        """Acquire the lock, and fence the writes of the calling thread until `release`.

        Use `lost` or `check` to learn of a loss, stop within the grace period, and call `release`
        in any case. If the call raises, its request is withdrawn.

        Args:
            wait: If False, give up instead of waiting for another holder.
            timeout: Maximum time to wait, in seconds. It defaults to the lock's own. Without
                either, the call waits indefinitely or, if `wait` is False, for the connection's.

        Returns:
            True if the lock was acquired. False is returned only if `wait` is False.

        Raises:
            Unavailable: If the time is up.
            QuotaExceeded: If this client has too many lock requests.
            UsageError: If this object is already held or being acquired, the name is in use with
                another number of permits, the grace period is too long for the lease, or the
                connection is closed or leads over TCP to members without a data directory.
        """
        # `wait_for` and `gather` run the call in a task, which cannot change the caller's context.
        if IS_BLOCKING or len(fences.list_all()) > FENCES_MAX:
            return self._acquire(wait, timeout)
        fence = Fence(self._session, 0, lock=self._name)
        call = self._acquire_for(fence, wait, timeout)
        weakref.finalize(call, fence.lift_unless_granted)  # it may never be started
        return call

    def _acquire_for(self, fence: Fence, wait: bool, timeout: float | None) -> bool:
        fence.is_lifted = fence.is_local()
        try:
            if is_acquired := self._acquire(wait, timeout):
                fence.cluster, fence.index = self._session.cluster_id, self._session.index
                fence.token, self._callers_fence = self.token, fence
            return is_acquired
        finally:
            fence.lift_unless_granted()

    def _acquire(self, wait: bool, timeout: float | None) -> bool:
        seconds = self._timeout if timeout is None else check_seconds("timeout", timeout)
        with self._session.mutex:
            if self._user is forks.current():
                raise UsageError(
                    f"lock {self._name!r} is already in use: call cluster.lock() for each user"
                )
            self._user, self._claim = forks.current(), None
        try:
            if seconds:
                with deadlines.timeout(seconds):
                    is_acquired = self._persist(waits=bool(wait))
            else:
                is_acquired = self._persist(waits=bool(wait) and seconds is None)
        except BaseException:
            self._let_go()
            raise
        if not is_acquired:
            self._let_go()
            if wait:
                raise Unavailable(f"lock {self._name!r} was not acquired in time: it is not free")
        return is_acquired

    def _persist(self, *, waits: bool) -> bool:
        while True:
            try:
                return self._attempt(waits=waits)
            except LeaseLost:  # a waiter loses its place with its lease
                continue
            except (Unavailable, CommitUnknown) as error:
                reason = self._session.explain_unavailability() or (
                    self._was_queued and "it is not free"
                )
                message = f"lock {self._name!r} was not acquired in time: {reason or error}"
                raise Unavailable(message) from None

    def _attempt(self, *, waits: bool) -> bool:
        session = self._session
        if self._claim is not None:
            self._claim.release()
        claim = self._claim = Claim(session, self._terms, session.hold(waits=waits))
        try:
            if not claim.acquire(waits=waits):
                return False
        except CommitUnknown:
            if claim.hold.loss:
                raise LeaseLost(claim.hold.loss) from None
            raise
        self._unfence()
        self._fence = Fence(session, claim.token, session.cluster_id, session.index, self._name)
        return True

    def release(self) -> None:
        """Release the lock. The call does nothing if the lock has not been acquired.

        With asyncio it returns immediately. The blocking version waits as at the end of a block.
        Inside a block, the rest of the block runs without the lock.
        """
        if not self.token and self._user is forks.current():
            return  # it is still being acquired
        claim = self._let_go()
        if IS_BLOCKING and claim and claim.left:
            settle: Callable[..., object] = self._session.settle
            settle(claim.left)

    def _let_go(self) -> Claim | None:
        claim = self._claim
        try:
            self._end_claim(claim)
        except BaseException:  # after a signal handler's exception, the lock would stay renewed
            self._end_claim(claim)
            raise
        finally:
            self._user = self._exit_watch = None
        return claim

    def _on_exit_aborted(self, _watch: object) -> None:
        self._guard = None
        self._let_go()

    def _end_claim(self, claim: Claim | None) -> None:
        if self._guard is not None:
            self._guard.stop()
        if claim is not None:
            claim.release()
        # A block that is released from elsewhere does not know, so its writes must fail.
        if self._guard is None or (self._fence is not None and self._fence.is_local()):
            self._unfence()

    def _unfence(self) -> None:
        if self._callers_fence is not None:
            self._callers_fence.is_lifted, self._callers_fence = True, None
        if (fence := self._fence) is not None:
            fence.remove()
            self._fence = None

    def lost(self) -> str:
        """Wait until the lock is lost or released. The grace period begins when it is lost.

        Returns:
            A description of the cause.

        Raises:
            Unavailable: If an enclosing `unisono.timeout` block expires.
            UsageError: If the lock has not been acquired.
        """
        claim = self._acquired
        claim.hold.poll()
        claim.hold.watchers += 1
        try:
            if not claim.ended.wait(deadlines.seconds_left()):
                raise Unavailable(f"timed out while lock {self._name!r} was still held")
        finally:
            claim.hold.watchers -= 1
        return claim.end_reason

    def check(self) -> None:
        """Confirm with the cluster that the lock is still held.

        Without a majority, the call waits until there is one again or the lease runs out.

        Raises:
            LeaseLost: If the lock has been lost.
            Unavailable: If an enclosing `unisono.timeout` block expires.
            UsageError: If the lock has not been acquired.
        """
        claim = self._acquired
        if not claim.hold.poll():
            with suppress(LeaseLost):
                self._session.confirm(claim.hold, waits=True)
        if reason := claim.end_reason or claim.hold.poll():
            raise LeaseLost(f"lost lock {self._name!r}: {reason}")

    def holders(self) -> list[LockHolder]:
        """List the holders with a linearizable read. The caller need not hold the lock.

        Returns:
            Up to 4,096 holders, oldest first. One that has failed is listed until its lease ends.

        Raises:
            Unavailable: If no member can answer in time.
        """
        return to_holders(self._session.read(KIND, self._name, "holders"))

    def watch(self) -> Generator[list[LockHolder], None]:
        """Follow the holders, for example to find a leader. The caller need not hold the lock.

        The iterator waits through outages, and a slow reader skips to the latest holders.

        Yields:
            The result of `holders`, first immediately and then whenever a holder comes or goes.

        Raises:
            Unavailable: If an enclosing `unisono.timeout` block expires.
        """
        session, version = self._session, None
        while True:
            version, rows = session.read(KIND, self._name, "watch", (version,), waits=True)
            yield to_holders(rows)

    def __enter__(self) -> Self:
        self._acquire(wait=True, timeout=None)
        try:
            claim, self._guard = self._acquired, LossGuard()
            claim.hold.watchers, claim.on_loss = claim.hold.watchers + 1, self._guard.cancel
            if IS_BLOCKING:
                self._exit_watch = watch_exit(self, self._on_exit_aborted)
        except BaseException:  # a KeyboardInterrupt
            self._let_go()
            raise
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        try:
            guard, self._guard = self._guard, None
            assert guard is not None
            guard.stop()
            # A block that never yields has not been told.
            loss = self._claim.hold.poll() if self._claim and self.token else ""
        finally:
            claim = self._let_go()
        guard.close(f"lock {self._name!r}", error)
        if loss and error is None:
            raise LeaseLost(f"lost lock {self._name!r}: {loss}")
        if claim and claim.left and not loss and (error is None or isinstance(error, Exception)):
            self._session.settle(claim.left)
