"""The holder's side of leases: renewals, and the local deadlines of what depends on them. No I/O.

The locks of the store and of AIS are leases (Gray and Cheriton, 1989). Mutual exclusion rests on
four rules:

1. A holder counts its lease from the time at which it *sent* its last confirmed renewal. A grace
   period before the lease runs out, its locks are lost, even if a later renewal is confirmed.
2. A grant is passed to the application only while such a lease is running.
3. Members count from the time at which they *saw* that renewal, which is later. They wait for the
   lease, stretched by the bound on clock rates.
4. Their expiry takes effect only if the log has no later renewal.

So the holder learns of a loss at least a grace period before the next grant, whatever the network
does. No rule compares the readings of two clocks.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Container
from functools import partial
from itertools import count
from math import inf
from typing import Any, Final, Protocol

from unisono._base.errors import LeaseLost

FAILURE_DETECTION_SECONDS: Final = 8.0
"""The failure detection time to assume if the daemon does not report it."""
CLOCK_RATE_RATIO_MAX: Final = 1.1
"""How much faster one process's clock may run than another's. Mutual exclusion depends on this."""
PAIR_DECISION_SECONDS: Final = 20.0
"""How long a log with two voters is expected to pause until a quorum device or fencing decides."""
RENEWALS_PER_LEASE: Final = 8
"""The default grace period is also this fraction of the lease."""
GRACE_SHARE_MAX: Final = 0.75
"""The most that a grace period may take of the lease, which leaves time for two renewals."""
CLOCK_POLL_SECONDS: Final = 0.5
"""The longest timer of a holder. Timers stop while the host is suspended."""
LINGER_SECONDS: Final = 1.0
"""How long the connection and the thread for renewals outlast the last hold."""
LEASE_EXPIRED: Final = "its lease expired because this process was partitioned or stalled"
LEASE_ENDED: Final = "its lease expired or was revoked"
BROKEN: Final = "it was broken with break_lock()"
TAKEN_AWAY: Final = "the cluster has taken it away"
INHERITED: Final = "it belongs to the parent process"


def default_lease(failure_detection_seconds: float) -> float:
    """Return a lease that outlasts the failure of another member.

    The ring may have to detect a second failure while it re-forms, and a view change follows.

    The store, AIS and SAM thus derive their default lease from the ring's timeouts.
    """
    return 2 * failure_detection_seconds + 2


class Query(Protocol):
    """A request that waits for something on behalf of a hold."""

    is_done: bool

    def fail(self, error: Exception, /) -> object:
        """End the wait with an error."""


class LeaseState:
    """What this process knows about a lease."""

    def __init__(
        self, lease: int, seconds: float, confirmed_at: float, secret: bytes = b""
    ) -> None:
        self.id, self.seconds, self.secret = lease, seconds, secret
        self.confirmed_at = confirmed_at
        """When the last confirmed renewal was sent."""
        self.end_reason = ""
        self.is_pinned = False
        """Whether ephemeral keys may depend on it, so that it is renewed without a hold."""
        self.holds: dict[Hold, None] = {}
        self.armed: dict[Hold, None] = {}
        self.notices: set[tuple[str, int]] = set()
        self.renewal_due = inf
        self.pending = self.answered = 0
        """The IDs of the renewal that is in flight, and of the last confirmed one."""
        self.grace_max, self.ttl_deadline_min = -inf, inf
        """Bounds for all armed holds, so that a step need not visit each of them."""

    @property
    def first_deadline(self) -> float:
        """A time before which no armed hold reaches its deadline."""
        return min(self.confirmed_at + self.seconds - self.grace_max, self.ttl_deadline_min)

    def enforce_deadlines(self, now: float) -> None:
        """Lose the holds whose deadlines have passed."""
        if now >= self.first_deadline:
            for hold in [*self.armed]:
                hold.check(now)
            live = [hold for hold in self.armed if not hold.loss]
            self.grace_max = max((hold.grace for hold in live), default=-inf)
            self.ttl_deadline_min = min((hold.ttl_deadline for hold in live), default=inf)

    def on_written(self, sent_at: float) -> None:
        """Count a write as a renewal, except for held locks: its reply would not report a break."""
        if not self.armed and sent_at > self.confirmed_at:
            self.confirmed_at = sent_at


class Hold:
    """Keeps a lease renewed until it is released, even after it has been lost."""

    def __init__(
        self,
        keeper: LeaseKeeper,
        state: LeaseState,
        on_loss: Callable[[str], object] | None,
        key: Any,
    ) -> None:
        self.keeper, self.state, self.lease = keeper, state, state.id
        self.on_loss = on_loss
        self.on_notices: Callable[[], object] | None = None
        """For an owner of several holdings, which looks for them in `LeaseState.notices`."""
        self.numbers: Container[int] = ()
        """The numbers of that owner's holdings."""
        self.key = key
        """The `(kind, number)` by which renewals report its loss, or the token of a lock."""
        self.loss = state.end_reason
        self.grace = state.seconds / RENEWALS_PER_LEASE
        self.watchers = 0
        """The number of blocks and waiting tasks that need a grace period in `close`."""
        self.queries: list[Query] = []
        """The reads that fail if it is lost."""
        self._ttl: float | None = None
        self.ttl_deadline = inf

    @property
    def deadline(self) -> float:
        """When an armed hold is lost unless the lease is renewed, on the lease clock."""
        return min(self.state.confirmed_at + self.state.seconds - self.grace, self.ttl_deadline)

    @property
    def is_inherited(self) -> bool:
        """Whether this is a forked child of the holder."""
        return self.keeper.is_inherited()

    @property
    def is_held(self) -> bool:
        """Whether the hold is armed and valid at this moment. Any thread may read this."""
        is_running = self.keeper.now() < self.deadline
        return is_running and self in self.state.armed and not (self.loss or self.is_inherited)

    def arm(self, grace: float | None = None, ttl: float | None = None) -> bool:
        """Start enforcing the deadline. Return False if the lease has to be confirmed first."""
        return not self.keeper.is_inherited() and bool(self.keeper.step(self._arm, grace, ttl))

    def _arm(self, grace: float | None, ttl: float | None) -> bool:
        keeper, now = self.keeper, self.keeper.now()
        self.grace = self.grace if grace is None else grace
        self.check(now)
        is_fresh = self.deadline - now > (self.state.seconds - self.grace) / 2
        if self.loss or not is_fresh:
            return False
        self._ttl, self.ttl_deadline = ttl, inf if ttl is None else now + ttl
        self.state.armed[self] = None
        self.state.grace_max = max(self.state.grace_max, self.grace)
        self.state.ttl_deadline_min = min(self.state.ttl_deadline_min, self.ttl_deadline)
        renewal_due = self.state.confirmed_at + self.state.seconds / RENEWALS_PER_LEASE
        self.state.renewal_due = min(self.state.renewal_due, renewal_due)
        keeper.due = min(keeper.due, self.deadline, renewal_due)
        return True

    def poll(self) -> str:
        """Compare the deadline with the clock, and return the reason if the hold is lost."""
        if self.keeper.is_inherited():
            return INHERITED
        if not self.loss and (now := self.keeper.now()) >= self.deadline:
            self.keeper.step(self.check, now)
        return self.loss

    def release(self) -> None:
        """Stop renewing the lease for the sake of this hold. This is idempotent."""
        if not self.keeper.is_inherited():
            self.keeper.step(self.keeper.remove, self)

    def check(self, now: float) -> None:
        """Lose the hold if that is due. This and `lose` run within a step of the driver."""
        if self.state.notices:
            key = ("locks", self.key) if isinstance(self.key, int) else self.key
            if key in self.state.notices:
                self.lose(BROKEN if key[0] == "locks" else TAKEN_AWAY)
            if self.on_notices is not None:
                self.keeper.callbacks.append(self.on_notices)
        if self in self.state.armed and now >= self.deadline:
            overrun = f"held for longer than its ttl of {self._ttl} seconds"
            self.lose(overrun if self.deadline == self.ttl_deadline else LEASE_EXPIRED)

    def lose(self, reason: str) -> None:
        """Notify the owner, unless the hold has already been lost."""
        if not self.loss:
            self.keeper.callbacks.append(partial(self._notify, reason))
            self.loss, self.keeper.due = reason, -inf

    def _notify(self, reason: str) -> None:
        for query in self.queries:
            query.fail(LeaseLost(f"cannot keep waiting: {reason}"))
        if self.on_loss is not None and self in self.state.holds:
            self.on_loss(reason)


class LeaseKeeper(ABC):
    """Enforces the deadlines of holds and schedules renewals, which a subclass sends."""

    def __init__(self, now: Callable[[], float], step: Callable[..., Any]) -> None:
        """`step` calls a function with arguments while no other thread uses the keeper."""
        self.now, self.step = now, step
        self.leases: dict[LeaseState, None] = {}
        self.callbacks: deque[Callable[[], object]] = deque()
        """What the driver calls after the current step, so that nothing re-enters the core."""
        self.due = inf
        self.is_closing = False
        self.is_inherited: Callable[[], bool] = lambda: False
        """Returns True in a forked child, which must neither use nor release the holds."""
        self._ids = count(1)
        self._renewals: dict[int, tuple[LeaseState, float]] = {}
        self._needed_at = -inf

    @property
    def is_owed(self) -> bool:
        """Whether a renewal is in flight."""
        return bool(self._renewals)

    def keep(self, state: LeaseState) -> None:
        """Start renewing a lease. Call this before giving it a hold or a pin."""
        now = self._needed_at = self.now()
        if not (state.holds or state.is_pinned):  # the write that follows is the first renewal
            state.renewal_due = now + state.seconds / RENEWALS_PER_LEASE
        self.leases[state] = None
        self.due = min(self.due, state.renewal_due, now + CLOCK_POLL_SECONDS)

    def add(self, hold: Hold) -> None:
        """Register a hold."""
        self.keep(hold.state)
        hold.state.holds[hold] = None

    def remove(self, hold: Hold) -> None:
        """Unregister a hold."""
        hold.state.armed.pop(hold, None)
        hold.state.holds.pop(hold, None)
        if not hold.state.armed:
            hold.state.grace_max, hold.state.ttl_deadline_min = -inf, inf
        if self.is_closing:
            self.due = -inf

    def renew_now(self, state: LeaseState) -> int:
        """Ask for a renewal, and return a value that `state.answered` exceeds once it is done."""
        self.due = state.renewal_due = -inf
        return next(self._ids)

    def end(self, state: LeaseState, reason: str = LEASE_ENDED) -> None:
        """Record that the cluster no longer has a lease."""
        self.lose_holds(state, reason)
        state.end_reason, state.is_pinned, self.due = state.end_reason or reason, False, -inf

    def lose_holds(self, state: LeaseState, reason: str) -> None:
        """Notify the owners of all holds on a lease."""
        for hold in [*state.holds]:
            hold.lose(reason)

    def advance(self, now: float) -> None:
        """Enforce the deadlines, and send the renewals that are due."""
        due = now + CLOCK_POLL_SECONDS
        for state in [*self.leases]:
            if state.end_reason or not (state.holds or state.is_pinned):
                del self.leases[state]
                continue
            self._needed_at = now
            state.enforce_deadlines(now)
            due = min(due, state.first_deadline)
            if now >= state.renewal_due and not state.pending:
                self._renew(state, now)
            if state.renewal_due > now:
                due = min(due, state.renewal_due)
        if now >= self._needed_at + LINGER_SECONDS:
            self._on_idle()
            due = inf
        self.due = due

    @abstractmethod
    def _renew(self, state: LeaseState, now: float) -> None:
        """Send a renewal with the ID from `_begin_renewal`, if that is possible."""

    @abstractmethod
    def _on_idle(self) -> None:
        """Free what renewals need, because there have been no holds for a while."""

    def _begin_renewal(self, state: LeaseState, now: float) -> int:
        number = next(self._ids)
        self._renewals[number] = state, now
        state.pending, state.renewal_due = number, now + state.seconds / RENEWALS_PER_LEASE
        return number

    def _extend(self, state: LeaseState, sent_at: float) -> None:
        """Count a confirmed renewal, which does not revive a hold whose deadline has passed."""
        now = self.now()
        state.enforce_deadlines(now)
        for hold in [*state.holds] if state.notices else ():
            hold.check(now)
        state.confirmed_at = max(state.confirmed_at, sent_at)
