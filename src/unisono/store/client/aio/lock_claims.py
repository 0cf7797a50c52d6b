"""One attempt to acquire a lock: the client's side of a ticket, from its entry to its removal."""

import logging
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Final
from weakref import WeakKeyDictionary

from msgspec import Struct

from unisono._base.errors import LeaseLost, Unavailable, UnisonoError, UsageError
from unisono._base.holds import CLOCK_RATE_RATIO_MAX, GRACE_SHARE_MAX, LEASE_EXPIRED, Hold
from unisono.store.client.aio.primitives import Event, current_owner, spawn
from unisono.store.client.aio.session import Session
from unisono.store.client.deadlines import seconds_left
from unisono.store.client.fences import Fence
from unisono.store.client.lock_checks import KIND

LOG: Final = logging.getLogger("unisono")
_FORGOTTEN: Final = (
    "the cluster has restarted without its data, so another process may already hold the lock"
)

_resumes_at: Final[WeakKeyDictionary[Session, float]] = WeakKeyDictionary()
"""For a session whose cluster has lost its data, when the old leases will be over."""
_owners: Final[set[tuple[int, str, object]]] = set()
"""The lease, the name and the owner of each acquired lock, for the warning about deadlocks."""


class Terms(Struct, frozen=True):
    """What a claim asks for."""

    name: str
    permits: int
    is_shared: bool
    value: bytes
    ttl: float | None
    grace: float | None


class Claim:
    """A request for a lock under one lease. Its creator must `release` it."""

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
