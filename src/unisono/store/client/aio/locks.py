"""Cluster-wide locks and semaphores. Their replicated state is in `store.state.lock_table`."""

from collections.abc import AsyncGenerator, Awaitable, Iterator
from contextlib import contextmanager, suppress
from copy import copy
from datetime import timedelta
from functools import partial
from itertools import chain
from types import TracebackType
from typing import Any, Final, Self

from unisono._base.errors import CommitUnknown, LeaseLost, Unavailable, UsageError
from unisono._os import forks
from unisono.store.client import deadlines, fences
from unisono.store.client.aio.handles import FencedSession, T, create_handle
from unisono.store.client.aio.lock_claims import Claim, Terms
from unisono.store.client.aio.primitives import (
    IS_BLOCKING,
    LossGuard,
    current_owner,
    defer,
    track_leftovers,
)
from unisono.store.client.aio.session import Session
from unisono.store.client.exit_watch import watch_exit, watched_exit
from unisono.store.client.fences import Fence, FencedBlock
from unisono.store.client.lock_checks import (
    KIND,
    check_count,
    check_name,
    check_seconds,
    check_value,
)
from unisono.store.wire.lock_info import LockHolder, to_holders

_NO_VALUE: Final = check_value(None)
_ENDED_TASK: Final = object()


@watched_exit
class Lock:
    """A cluster-wide lock or one permit of a semaphore, created by `Cluster.lock`.

    Use it with `async with`. Waiters acquire the lock in FIFO order. The handles from `open` carry
    its fencing token, so their writes raise `LeaseLost` instead of taking effect once the lock has
    moved. So do all other writes that the code of the block makes.

    The lock depends on the connection's lease, which is renewed in the background. If that fails
    for too long, for example during a partition, the lock is lost and the block raises `LeaseLost`.
    The holder has the lock's grace period to stop before the next one starts. This assumes that no
    process's clock runs more than 10% faster than another's; wall clocks play no part.

    Cancelling the block is how the lock reports a loss, so the block stops at its next `await`.

    Nothing interrupts a blocking call or a computation. Before a step outside the cluster, test
    `is_held` or call `check`. To be safe against a pause just after that, pass `token` to the
    protected resource and have it reject any token lower than the highest it has seen.

    Leaving the block waits until the release is committed, so that every client finds the lock
    free. It waits for at most the connection's timeout, and not at all without a majority.

    The lock is not reentrant. Several tasks may have blocks on one object, but `acquire` needs an
    object of its own.

    Example:
        >>> async with cluster.lock("report") as lock:
        ...     await lock.check()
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
        ttl: float | timedelta | None = None,
        grace: float | timedelta | None = None,
        timeout: float | timedelta | None = None,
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
        self._reset()

    def _reset(self) -> None:
        self._user: forks.Process | None = None
        """The process that is holding or acquiring this object. A forked child may use it anew."""
        self._claim: Claim | None = None
        self._block: FencedBlock | None = None
        self._owner: Any = None
        """The task that has entered the block."""
        self._twins: dict[Self, None] = {}
        """The copies for the blocks that began while this object was in use."""
        self._guard: LossGuard | None = None
        self._exit_watch: object = None

    @property
    def _own(self) -> Self:
        """The object that has the caller's acquisition."""
        if not self._twins:
            return self
        users, owner = [self, *self._twins], current_owner()
        owned = (each for each in users if owner is not None and each._owner is owner)
        inherited = (each for each in users if (block := each._block) and block.encloses_caller())
        return next(chain(owned, inherited), self)

    @property
    def token(self) -> int:
        """The fencing token, which increases with each grant, or 0 if the lock is not acquired."""
        own = self._own
        return claim.token if (claim := own._claim) and own._user is forks.current() else 0

    @property
    def is_held(self) -> bool:
        """Whether the lock has been acquired and its lease is still running. This does no I/O."""
        claim = self._own._claim
        return claim is not None and not claim.end_reason and claim.hold.is_held

    @property
    def _was_queued(self) -> bool:
        """Whether the cluster has accepted the last request, rather than failed to answer."""
        return self._claim is not None and self._claim.has_entered

    @property
    def _acquired(self) -> Claim:
        if (claim := self._own._claim) is None or not self.token:
            raise UsageError(f"lock {self._name!r} is not held: acquire it first")
        return claim

    async def open(self, name: str, kind: type[T]) -> T:
        """Return a handle whose writes depend on the current acquisition of the lock.

        The handle may be passed to any other code in the process. Its writes raise `LeaseLost` once
        the lock has moved or been released, even if it has been acquired again. This does no I/O.

        Args:
            name: The name of the object.
            kind: Its type, as for `Cluster.open`.

        Returns:
            The handle.

        Raises:
            UsageError: If the lock has not been acquired, or an argument is invalid.
        """
        return create_handle(FencedSession(self._session, self._acquired.fence), name, kind)

    async def acquire(self, *, wait: bool = True, timeout: float | timedelta | None = None) -> bool:
        """Acquire the lock without a block. Only the handles from `open` are then fenced.

        Use `lost` or `check` to learn of a loss, and stop within the grace period. Call `release`,
        or leave a lock with a `ttl` to expire. If the call raises, its request is withdrawn.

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
        seconds = self._timeout if timeout is None else check_seconds("timeout", timeout)
        self._occupy()
        return await self._acquire(wait, seconds)

    def _occupy(self) -> None:
        with self._session.mutex:
            if self._user is forks.current():
                raise UsageError(
                    f"lock {self._name!r} is already in use: call cluster.lock() for each user"
                )
            self._user, self._claim = forks.current(), None

    async def _acquire(self, wait: bool, seconds: float | None) -> bool:
        try:
            if seconds:
                with deadlines.timeout(seconds):
                    is_acquired = await self._persist(waits=bool(wait))
            else:
                is_acquired = await self._persist(waits=bool(wait) and seconds is None)
        except BaseException:
            self._let_go()
            raise
        if not is_acquired:
            self._let_go()
            if wait:
                raise Unavailable(f"lock {self._name!r} was not acquired in time: it is not free")
        return is_acquired

    async def _persist(self, *, waits: bool) -> bool:
        while True:
            try:
                return await self._attempt(waits=waits)
            except LeaseLost:  # a waiter loses its place with its lease
                continue
            except (Unavailable, CommitUnknown) as error:
                reason = self._session.explain_unavailability() or (
                    self._was_queued and "it is not free"
                )
                message = f"lock {self._name!r} was not acquired in time: {reason or error}"
                raise Unavailable(message) from None

    async def _attempt(self, *, waits: bool) -> bool:
        session = self._session
        if self._claim is not None:
            self._claim.release()
        claim = self._claim = Claim(session, self._terms, await session.hold(waits=waits))
        try:
            return await claim.acquire(waits=waits)
        except CommitUnknown:
            if claim.hold.loss:
                raise LeaseLost(claim.hold.loss) from None
            raise

    def release(self) -> Awaitable[None]:
        """Release the lock. The call does nothing if the lock has not been acquired.

        With asyncio the release begins immediately, and awaiting the result is optional. That waits
        as at the end of a block, which the blocking version always does. Inside a block, the rest
        of the block runs without the lock.
        """
        own = self._own
        # A block that is released from elsewhere does not know, so its writes must fail.
        if own._block and own._owner is current_owner():
            own._block.is_open = False
        is_being_acquired = not own.token and own._user is forks.current()
        return defer(self._settle, None if is_being_acquired else own._let_go())

    async def _settle(self, claim: Claim | None) -> None:
        if claim and claim.left:
            await self._session.settle(claim.left)

    def _let_go(self) -> Claim | None:
        claim = self._claim
        try:
            self._end_claim(claim)
        except BaseException:  # after a signal handler's exception, the lock would stay renewed
            self._end_claim(claim)
            raise
        finally:
            self._user = None
        return claim

    def _end_claim(self, claim: Claim | None) -> None:
        if self._guard is not None:
            self._guard.stop()
        if claim is not None:
            claim.release()

    async def lost(self) -> str:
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
            if not await claim.ended.wait(deadlines.seconds_left()):
                raise Unavailable(f"timed out while lock {self._name!r} was still held")
        finally:
            claim.hold.watchers -= 1
        return claim.end_reason

    async def check(self) -> None:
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
                await self._session.confirm(claim.hold, waits=True)
        if reason := claim.end_reason or claim.hold.poll():
            raise LeaseLost(f"lost lock {self._name!r}: {reason}")

    async def holders(self) -> list[LockHolder]:
        """List the holders with a linearizable read. The caller need not hold the lock.

        Returns:
            Up to 4,096 holders, oldest first. One that has failed is listed until its lease ends.

        Raises:
            Unavailable: If no member can answer in time.
        """
        return to_holders(await self._session.read(KIND, self._name, "holders"))

    async def watch(self) -> AsyncGenerator[list[LockHolder], None]:
        """Follow the holders, for example to find a leader. The caller need not hold the lock.

        The iterator waits through outages, and a slow reader skips to the latest holders.

        Yields:
            The result of `holders`, first immediately and then whenever a holder comes or goes.

        Raises:
            Unavailable: If an enclosing `unisono.timeout` block expires.
        """
        session, version = self._session, None
        while True:
            version, rows = await session.read(KIND, self._name, "watch", (version,), waits=True)
            yield to_holders(rows)

    # -- blocks ------------------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        own = self._occupy_for_block()
        try:
            await own._acquire(True, self._timeout)
            claim, own._guard = own._acquired, LossGuard()
            claim.hold.watchers, claim.on_loss = claim.hold.watchers + 1, own._guard.cancel
            own._block = FencedBlock(claim.fence, self._session.stranded)
            if claim.end_reason:  # another thread has noticed it before there was a guard
                own._guard.cancel(claim.end_reason)
            if IS_BLOCKING:
                own._exit_watch = watch_exit(self, lambda _: self._vacate(own))
            else:
                own._owner.add_done_callback(own._on_owner_done)
        except BaseException:
            self._vacate(own)
            raise
        return own

    def _on_owner_done(self, task: Any) -> None:
        """Forget the task, whose traceback would keep an abandoned generator's block open."""
        if self._owner is task and self._block and self._claim:
            self._block.orphan(may_continue=not task.cancelled())
            self._claim.forget_owner()
            self._owner, self._guard = _ENDED_TASK, None

    def _occupy_for_block(self) -> Self:
        with self._session.mutex:
            own, owner = self._own, current_owner()
            if own._owner not in (None, owner):
                own = copy(self)
                own._reset()
                self._twins[own] = None
            own._occupy()
            own._owner = owner
            return own

    def _vacate(self, own: Self) -> Claim | None:
        """End a block. If a signal handler aborts this, the watch on the exit repeats it."""
        if own._block is not None:
            own._block.end()
            if not IS_BLOCKING and own._owner is not _ENDED_TASK:
                own._owner.remove_done_callback(own._on_owner_done)
        claim = own._let_go()
        self._twins.pop(own, None)
        own._block = own._guard = own._exit_watch = own._owner = None
        return claim

    def _find_leaver(self) -> Self:
        """Return the object whose block is ending. Outside its context, that is a guess."""
        own = self._own
        if own._block and (own._owner is current_owner() or own._block.encloses_caller()):
            return own
        users = [each for each in (self, *self._twins) if each._block]
        return next((each for each in users if each._owner is _ENDED_TASK), users[0])

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        own = self._find_leaver()
        guard, block = own._guard or LossGuard(), own._block
        assert block is not None
        try:
            guard.stop()
            # A block that never yields has not been told.
            loss = own._claim.hold.poll() if own._claim and own.token else ""
            has_strayed = block.is_open and not block.encloses_caller()
            is_interrupted = not isinstance(error, Exception | None)
            if block.is_open and (loss or is_interrupted or isinstance(error, LeaseLost)):
                _keep_fencing_leftovers(block)
        finally:
            claim = self._vacate(own)
        if has_strayed and error is None:
            raise block.describe_stranding()
        guard.close(f"lock {self._name!r}", error)
        if loss and error is None:
            raise LeaseLost(f"lost lock {self._name!r}: {loss}")
        if not (loss or is_interrupted):
            await self._settle(claim)


def _keep_fencing_leftovers(block: FencedBlock) -> None:
    """Keep work that has outlived its block from overwriting the next holder's data."""
    block.lingers = track_leftovers(partial(fences.is_inherited_by, block))


@contextmanager
def fenced(session: Session, token: int) -> Iterator[None]:
    """Add a token to a block, and to the work that it starts. Raises UsageError."""
    fences.check_token(token)
    block = FencedBlock(Fence(session, token), session.stranded)
    try:
        yield
    finally:
        _keep_fencing_leftovers(block)
        block.end()
