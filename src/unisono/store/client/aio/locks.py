"""Cluster-wide locks, semaphores and barriers.

Their replicated state is in `store.state.lock_table`. A `Lock` makes one `Claim` after another
until it gets a grant, because a waiter loses its place in the queue with its lease.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from copy import copy
from datetime import timedelta
from functools import partial
from itertools import chain
from math import inf
from types import TracebackType
from typing import Any, Final, Self
from weakref import WeakKeyDictionary

from msgspec import Struct

from unisono._base.durations import to_seconds
from unisono._base.errors import CommitUnknown, LeaseLost, Unavailable, UnisonoError, UsageError
from unisono._base.holds import CLOCK_RATE_RATIO_MAX, GRACE_SHARE_MAX, LEASE_EXPIRED, Hold
from unisono._os import forks
from unisono.store import limits
from unisono.store.client import fences
from unisono.store.client.aio.handles import FencedSession, T, create_handle
from unisono.store.client.aio.primitives import (
    IS_BLOCKING,
    Event,
    LossGuard,
    current_owner,
    defer,
    spawn,
    track_leftovers,
)
from unisono.store.client.aio.session import Session
from unisono.store.client.fences import Fence, FencedBlock, seconds_left, watch_exit, watched_exit
from unisono.store.wire.messages import NAME_BYTES_MAX
from unisono.store.wire.payloads import LockHolder, LockInfo, to_holders, to_info
from unisono.store.wire.values import encode_value

KIND: Final = "locks"
LOG: Final = logging.getLogger("unisono")
_FORGOTTEN: Final = (
    "the cluster has restarted without its data, so another process may already hold the lock"
)
_NO_VALUE: Final = encode_value(None)
_ENDED_TASK: Final = object()
_resumes_at: Final[WeakKeyDictionary[Session, float]] = WeakKeyDictionary()
"""For a session whose cluster has lost its data, when the old leases will be over."""
_owners: Final[set[tuple[int, str, object]]] = set()
"""The lease, the name and the owner of each acquired lock, for the warning about deadlocks."""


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
        self._name = _check_name(name)
        self._terms = Terms(
            self._name,
            _check_count("permits", permits),
            bool(shared),
            _NO_VALUE if value is None else _check_value(value),
            None if ttl is None else _check_seconds("ttl", ttl, may_be_zero=False),
            None if grace is None else _check_seconds("grace", grace),
        )
        if shared and permits != 1:
            raise UsageError(f"a shared lock has no limit on its holders: omit permits={permits}")
        self._timeout = None if timeout is None else _check_seconds("timeout", timeout)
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
        seconds = self._timeout if timeout is None else _check_seconds("timeout", timeout)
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
                with fences.timeout(seconds):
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
                raise Unavailable(self._session.explain_absence() or message) from None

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
            if not await claim.ended.wait(seconds_left()):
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


class Terms(Struct, frozen=True):
    """What a claim asks for."""

    name: str
    permits: int
    is_shared: bool
    value: bytes
    ttl: float | None
    grace: float | None


class Claim:
    """One attempt to acquire a lock under one lease. Its creator must `release` it.

    It is the client's side of a ticket in the lock table, from the ticket's entry to its removal.
    """

    fence: Fence
    """It exists once there is a token."""

    def __init__(self, session: Session, terms: Terms, hold: Hold) -> None:
        self.hold = hold
        self.token = 0
        """The fencing token, once the application may use the grant."""
        self.end_reason = ""
        self.ended = Event()
        self.on_loss: Callable[[str], object] | None = None
        self.left: Event | None = None
        """It exists once the claim is released, and is set when the ticket is gone."""
        self._session = session
        self._terms = terms
        self._cluster = session.cluster_id
        self._number = session.next_number()
        self._owner = hold.lease, terms.name, current_owner()
        self._may_have_ticket = self.has_entered = False
        self._on_release: list[Callable[[], object]] = []
        hold.key, hold.on_loss = (KIND, self._number), self._lose

    async def acquire(self, *, waits: bool) -> bool:
        """Return False if the lock is busy. Raises LeaseLost if another claim is needed."""
        session, terms, hold = self._session, self._terms, self.hold
        self._check_terms()
        resumes_at = _resumes_at.get(session, -inf)
        if not waits and session.now() < resumes_at:
            return False
        token = await self._enter(waits=waits)
        if token is None:
            self._may_have_ticket = False
            return False
        token = token or await self._wait_for_grant()
        if (seconds := resumes_at - session.now()) > 0:
            if not await self.ended.wait(left := seconds_left(seconds)) and left != seconds:
                raise Unavailable(_FORGOTTEN)
        while not self._accept(token):
            await session.confirm(hold, waits=waits)
        if terms.permits == 1:
            _owners.add(self._owner)
        return True

    def _check_terms(self) -> None:
        grace, seconds = self._terms.grace, self.hold.state.seconds
        if grace is not None and grace > seconds * GRACE_SHARE_MAX:
            raise UsageError(
                f"a grace of {grace:g} s is too long for this connection (maximum "
                f"{seconds * GRACE_SHARE_MAX:g} s): pass a longer `lease` to connect()"
            )

    async def _enter(self, *, waits: bool) -> int | None:
        terms, lease = self._terms, self.hold.lease
        arguments = self._number, terms.permits, terms.is_shared, terms.value, waits
        self._may_have_ticket = True
        token: int | None = await self._session.command(
            KIND, terms.name, "enter", arguments, lease=lease, is_fenced=False, waits=waits
        )
        self.has_entered = True
        return token

    async def _wait_for_grant(self) -> int:
        name, key = self._terms.name, (self.hold.lease, self._number)
        if self._owner in _owners:
            LOG.warning(
                "Possible deadlock: a task or thread is waiting for lock %r, which it has "
                "already acquired; locks are not reentrant",
                name,
            )
        token: int = await self._session.read(KIND, name, "grant", key, waits=True, hold=self.hold)
        if not token:
            raise LeaseLost(f"the request for lock {name!r} has expired or been broken")
        return token

    def _accept(self, token: int) -> bool:
        """Put a grant to use, unless too little of the lease is certain to be left."""
        with self._session.mutex:
            if self.hold.arm(self._terms.grace, self._terms.ttl):
                self.fence = Fence(self._session, token, self._cluster, self._terms.name)
                self.token = token
        return bool(self.token)

    def _lose(self, reason: str) -> None:
        """Notify the owner of a loss, and release the lock within the grace period."""
        session = self._session
        if self.has_entered and session.cluster_id != self._cluster:
            reason = _FORGOTTEN
            self._narrow_overlap()
        elif reason == LEASE_EXPIRED and (problem := session.explain_unavailability()):
            reason = f"{reason} ({problem})"
        self.end_reason = self.end_reason or reason
        self.ended.set()
        if self.token and session.is_closed and not self.hold.watchers:
            self.release()
        elif self.token:
            self._on_release.append(session.call_later(self.hold.grace, self.release).cancel)
        if (on_loss := self.on_loss) is not None:
            on_loss(reason)

    def _narrow_overlap(self) -> None:
        """Do what a client can for a new cluster that may know nothing of the old holders.

        A client that was holding or awaiting a lock is the likeliest to get it next. It holds back,
        on the assumption that the holder's lease is like its own.
        """
        session, seconds = self._session, self.hold.state.seconds * CLOCK_RATE_RATIO_MAX
        if _resumes_at.get(session, -inf) < session.now():
            LOG.warning("The cluster has been replaced: using no new lock for %.0f s", seconds)
        _resumes_at[session] = session.now() + seconds
        if self.token:
            LOG.error("Lost lock %r: %s", self._terms.name, _FORGOTTEN)
            released = Event()
            self._on_release.append(released.set)
            spawn(lambda: self._stand_in(released), "unisono-lock")

    async def _stand_in(self, released: Event) -> None:
        """Enter a forgotten ticket again, so that later ones wait until its holder has stopped."""
        with suppress(UnisonoError):
            claim = Claim(self._session, self._terms, await self._session.hold())
            try:
                await claim._enter(waits=True)
                await released.wait(self.hold.grace)
            finally:
                claim.release()

    def forget_owner(self) -> None:
        """Drop the references to a task that has ended."""
        _owners.discard(self._owner)
        self._owner, self.on_loss = (self.hold.lease, self._terms.name, None), None

    def release(self) -> None:
        """Remove the ticket without waiting for the cluster. This is idempotent."""
        session, hold = self._session, self.hold
        with session.mutex:
            if self.left is None and self._may_have_ticket and not hold.is_inherited:
                name, arguments = self._terms.name, (self._number,)
                self.left = session.clean_up(KIND, name, "leave", arguments, lease=hold.lease)
                if self.token:
                    _owners.discard(self._owner)
            hold.release()
            self.end_reason = self.end_reason or "it was released"
            self.ended.set()
            while self._on_release:
                self._on_release.pop()()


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


def _keep_fencing_leftovers(block: FencedBlock) -> None:
    """Keep work that has outlived its block from overwriting the next holder's data."""
    block.lingers = track_leftovers(partial(fences.is_inherited_by, block))


class Barrier:
    """A cluster-wide, reusable barrier, created by `Cluster.barrier`.

    Example:
        >>> await cluster.barrier("loaded", parties=1).wait()
    """

    def __init__(self, session: Session, name: str, parties: int) -> None:
        self._session = session
        self._name = _check_name(name)
        self._parties = _check_count("parties", parties)

    async def wait(self) -> None:
        """Wait until `parties` tasks in the cluster are waiting, then release them all.

        A task that gives up no longer counts once the cluster has learned of that. One whose
        process has died or is partitioned counts until its lease ends.

        Raises:
            Unavailable: If an enclosing `unisono.timeout` block expires.
            QuotaExceeded: If this client has too many lock requests.
            UsageError: If those already waiting expect another number of parties, or the
                connection is closed.
        """
        session, has_passed = self._session, False
        while not has_passed:
            number = session.next_number()
            hold = await session.hold(waits=True)
            try:
                has_passed = await self._arrive(hold.lease, number)
            finally:
                session.clean_up(KIND, self._name, "leave", (number,), lease=hold.lease)
                hold.release()

    async def _arrive(self, lease: int, number: int) -> bool:
        """Wait under one lease. Return False if that ends before the barrier opens."""
        session, arguments = self._session, (number, self._parties)
        with suppress(LeaseLost, CommitUnknown):  # the read tells what has happened
            if await session.command(
                KIND, self._name, "arrive", arguments, lease=lease, is_fenced=False, waits=True
            ):
                return True
        return bool(await session.read(KIND, self._name, "passed", (lease, number), waits=True))


# -- Administration --------------------------------------------------------------------------------


async def list_locks(session: Session, prefix: str) -> list[LockInfo]:
    """Return the locks whose names start with `prefix`, reading one page at a time."""
    start: bytes | None = b""
    found: list[LockInfo] = []
    while start is not None:
        rows, start = await session.read(KIND, _check_name(prefix), "list", (start,))
        found += map(to_info, rows)
    return found


async def break_lock(session: Session, name: str, *, force: bool) -> bool:
    """Break the current grants of a lock. Return False if there is none."""
    return bool(await session.command(KIND, _check_name(name), "break", (bool(force),), alone=True))


# -- Arguments -------------------------------------------------------------------------------------


def _check_name(name: object) -> str:
    """Return `name` as a plain string. Raises UsageError if it is not a valid name."""
    if not isinstance(name, str):
        raise UsageError(f"name must be a string, got {name!r}")
    try:
        size = len(name.encode())
    except UnicodeEncodeError:
        raise UsageError(f"name must be valid Unicode, got {name!r}") from None
    if size > NAME_BYTES_MAX:
        raise UsageError(f"name too long: {size} bytes (maximum {NAME_BYTES_MAX})")
    return str.__str__(name)


def _check_count(argument: str, count: object) -> int:
    """Return a number of permits or parties. Raises UsageError if it is out of range."""
    if not (isinstance(count, int) and 1 <= count <= limits.PERMITS_MAX):
        raise UsageError(f"{argument} must be from 1 to {limits.PERMITS_MAX}, got {count!r}")
    return int(count)


def _check_seconds(argument: str, value: object, *, may_be_zero: bool = True) -> float | None:
    """Return a duration or None. Raises UsageError if it is neither."""
    if value is None:
        return None
    value = to_seconds(value)
    if isinstance(value, int | float) and (value > 0 or (may_be_zero and value == 0)):
        return min(value, limits.TTL_SECONDS_MAX)
    sign = "non-negative" if may_be_zero else "positive"
    raise UsageError(f"{argument} must be a {sign} number of seconds or None, got {value!r}")


def _check_value(value: object) -> bytes:
    """Encode a holder's value. Raises UsageError if that is impossible or it is too large."""
    data, size_max = encode_value(value), limits.LOCK_VALUE_BYTES_MAX
    if len(data) > size_max:
        raise UsageError(f"value too large: {len(data)} bytes (maximum {size_max})")
    return data
