"""The holder's side of a lease: sessions, their renewal, and the requests that depend on them.

Locks are leases (Gray and Cheriton, 1989). Mutual exclusion rests on four rules:

1. A holder counts its lease from the time at which it *sent* its last committed renewal. Once the
   lease has run out, its locks are lost even if a later renewal commits.
2. A grant is passed to the application only while such a lease is running.
3. Members count from the time at which they *saw* that renewal, which is later. They wait for the
   lease and the grace period, stretched by the bound on clock rates.
4. Their expiry takes effect only if the log has no later renewal.

So the holder learns of a loss at least a grace period before the next grant, whatever the network
does. No rule compares the readings of two clocks. A remote client follows the first two rules on
its own clock. It learns of a commit only after the notifications that precede it in the log, so a
renewal never extends the use of a ticket that had been removed or broken.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from functools import partial
from math import inf
from typing import Final, NamedTuple, Protocol

from unisono.replicated._client.lock_channel import LockChannel
from unisono.replicated._state.lock_messages import Cause, Enter, Renew, TicketEnded, TicketState

CLOCK_RATE_RATIO_MAX: Final = 1.1
"""How much faster one process's clock may run than another's. Mutual exclusion depends on this."""
RENEWALS_PER_LEASE: Final = 10
CLOCK_POLL_SECONDS: Final = 0.5
"""The longest timer of a holder. The event loop's timers stop while the host is suspended."""
TIMER_SECONDS_MIN: Final = 0.001
LEASE_EXPIRED: Final = "its lease expired because this process was partitioned or stalled"
BROKEN: Final = "it was broken with break_lock()"


class Terms(NamedTuple):
    """The timing of a lease, in seconds. Requests with equal terms share a session."""

    lease: float
    grace: float


class RequestHost(Protocol):
    """The `Coordinator`, as its requests and sessions see it."""

    channel: LockChannel
    now: Callable[[], float]
    numbers: Iterator[int]
    is_forked: bool
    doubtful_token: int
    resumes_at: float

    def withdraw(self, request: Request) -> None:
        """Remove a request from this process and from the table."""

    def wake_followers(self, name: str | None = None) -> None:
        """Wake the followers of one election, or of all."""

    def forget(self, session: LeaseSession) -> None:
        """Drop a session that has no requests left."""

    def raise_if_stopped(self) -> None:
        """Raise the error that has stopped the coordinator or suspended its session, if any."""


class Request:
    """The client's side of a ticket, from its submission to its release.

    A party at a barrier is just that. Other tickets have a `LeasedRequest`.
    """

    def __init__(self, coordinator: RequestHost, name: str) -> None:
        self.coordinator = coordinator
        self.name = name
        self.number = next(coordinator.numbers)
        self.token = 0
        """The fencing token, once the application may use the grant."""
        self.is_queued = False
        """Whether the table has reported that it has the ticket."""
        self.end_reason = ""
        """Why the request was refused, lost or released. It is empty until then."""
        self.removal: TicketEnded | None = None
        """The table's report that it does not have the ticket, so there is nothing to release."""
        self.is_released = False
        self.watchers = 0
        """The number of `with` blocks and waiting tasks that would react to a loss."""
        self.changed = asyncio.Event()

    async def wait(self) -> None:
        """Wait for the next change."""
        self.changed.clear()
        self.watchers += 1
        try:
            await self.changed.wait()
        finally:
            self.watchers -= 1

    def on_state(self, state: TicketState) -> None:
        """Handle a report that the table has the ticket."""
        self.is_queued, self.token = True, state.token
        self.changed.set()

    def on_ended(self, removal: TicketEnded) -> None:
        """Handle a report that the table has refused or removed the ticket."""
        self.removal = removal
        self.lose(f"{BROKEN}, by force" if removal.cause is Cause.BROKEN else LEASE_EXPIRED)

    def on_submitted(self, _is_committed: bool) -> None:
        """Give up if there is no ticket, although the reason was lost with a connection."""
        if not self.is_queued:
            self.lose("the request was refused")

    def lose(self, reason: str) -> None:
        """End the request, unless it has already ended."""
        self.end_reason = self.end_reason or reason
        self.release()

    def release(self) -> None:
        """Withdraw the request without waiting for the cluster. This is idempotent."""
        if not self.is_released:
            self.is_released = True
            self.end_reason = self.end_reason or "it was released"
            self.coordinator.withdraw(self)
            self.changed.set()


class LeasedRequest(Request):
    """One attempt to acquire a lock, or to follow an election."""

    def __init__(self, session: LeaseSession, name: str, ttl: float | None) -> None:
        super().__init__(session.coordinator, name)
        self.session = session
        self.on_loss: Callable[[str], object] = lambda reason: None
        self.owner: object = None
        """The task or thread that has acquired the lock."""
        self.command: Enter | None = None
        """The command that has created the ticket."""
        self._granted_token = 0
        self._ttl = ttl
        self._ttl_deadline = inf
        self._timer: asyncio.TimerHandle | None = None
        session.request_count += 1

    @property
    def is_held(self) -> bool:
        """Whether the grant is valid at this moment. Any thread may read this."""
        deadline = min(self.session.deadline, self._ttl_deadline)
        has_ended = self.end_reason or self.coordinator.is_forked
        return bool(self.token) and not has_ended and self.coordinator.now() < deadline

    @property
    def is_waiting(self) -> bool:
        """Whether the table has queued the ticket without granting it."""
        return self.is_queued and not self._granted_token

    def on_state(self, state: TicketState) -> None:
        """Handle a report that the table has the ticket."""
        self.is_queued, self._granted_token = True, state.token
        if state.is_broken:
            self.lose(BROKEN)
        self.poll()
        self.changed.set()

    def poll(self) -> None:
        """Compare the request with the table's last report and the clock."""
        self.session.check_deadline()
        if self.end_reason:
            return
        token = self._granted_token
        if self.token and token != self.token:
            self.lose(LEASE_EXPIRED)
        elif self._ttl is not None and self.coordinator.now() >= self._ttl_deadline:
            self._on_ttl()
        elif token and not self.token:
            # Lost entries may have ended a doubtful grant. Only a holder whose lease has been
            # unbroken since then knows better.
            if token <= self.coordinator.doubtful_token:
                self.lose(LEASE_EXPIRED)
            elif self.session.is_fresh:
                self._accept(token)
            else:
                self.session.unconfirmed[self.number] = self

    def _accept(self, token: int) -> None:
        self.token = token
        self.session.holders[self.number] = self
        if self._ttl is not None:
            self._ttl_deadline = self.coordinator.now() + self._ttl
            self._set_timer(self._ttl, self._on_ttl)
        self.coordinator.wake_followers(self.name)
        self.changed.set()

    def _on_ttl(self) -> None:
        self.lose(f"held for longer than its ttl of {self._ttl} seconds")

    def lose(self, reason: str) -> None:
        """Notify the owner of the loss, and release the lock within the grace period."""
        if self.end_reason:
            return
        self.end_reason = reason
        self.session.holders.pop(self.number, None)
        self.changed.set()
        if self.token:
            self._set_timer(self.session.terms.grace, self.release)
            self.on_loss(reason)
        else:
            self.release()

    def release(self) -> None:
        """Withdraw the request without waiting for the cluster. This is idempotent."""
        if not self.is_released:
            if self._timer is not None:
                self._timer.cancel()
            session = self.session
            session.request_count -= 1
            session.holders.pop(self.number, None)
            session.unconfirmed.pop(self.number, None)
            super().release()

    def _set_timer(self, seconds: float, callback: Callable[[], None]) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(seconds, callback)


class LeaseSession:
    """A lease that is renewed through the log while it has requests."""

    def __init__(self, coordinator: RequestHost, terms: Terms) -> None:
        self.coordinator = coordinator
        self.number = next(coordinator.numbers)
        self.terms = terms
        self.deadline = -inf
        """The end of the confirmed lease."""
        self.request_count = 0
        self.holders: dict[int, LeasedRequest] = {}
        self.unconfirmed: dict[int, LeasedRequest] = {}
        """The requests that are granted in the table, but need a renewal before they are used."""
        self.is_running = False
        """Whether the lease was running when it was last checked."""
        self._is_renewing = False
        self._renewal_due = coordinator.now() + terms.lease / RENEWALS_PER_LEASE
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = inf
        self._schedule()

    @property
    def is_fresh(self) -> bool:
        """Whether a lock may be put to use now, with enough of the lease left."""
        now = self.coordinator.now()
        return self.deadline - now > self.terms.lease / 2 and now >= self.coordinator.resumes_at

    def check_deadline(self) -> None:
        """End all grants if the lease has run out."""
        if self.is_running and self.coordinator.now() >= self.deadline:
            self._set_running(is_running=False)
            for request in [*self.holders.values()]:
                request.lose(LEASE_EXPIRED)

    def confirm(self, sent_at: float) -> None:
        """Extend the lease, because a renewal that was sent at `sent_at` has been committed."""
        self.check_deadline()
        self.deadline = max(self.deadline, sent_at + self.terms.lease)
        self._renewal_due = max(self._renewal_due, sent_at + self.terms.lease / RENEWALS_PER_LEASE)
        self._set_running(is_running=self.coordinator.now() < self.deadline)
        if self.unconfirmed and self.is_fresh:
            unconfirmed, self.unconfirmed = self.unconfirmed, {}
            for request in unconfirmed.values():
                request.poll()
        self._schedule()

    def close(self) -> None:
        """Stop renewing."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer_due = -inf

    def _set_running(self, *, is_running: bool) -> None:
        if is_running != self.is_running:
            self.is_running = is_running
            self.coordinator.wake_followers()

    def _schedule(self) -> None:
        """Make sure that the timer fires in time for the next renewal and for the deadline."""
        now = self.coordinator.now()
        due = min(
            inf if self._is_renewing else self._renewal_due,
            self.deadline if self.is_running else inf,
            now + CLOCK_POLL_SECONDS,
        )
        if due < self._timer_due:
            self.close()
            self._timer_due, seconds = due, max(due - now, TIMER_SECONDS_MIN)
            self._timer = asyncio.get_running_loop().call_later(seconds, self._on_timer)

    def _on_timer(self) -> None:
        self.check_deadline()
        coordinator, now = self.coordinator, self.coordinator.now()
        if not self.request_count:
            coordinator.forget(self)
            return
        if now >= self._renewal_due and not self._is_renewing:
            self._is_renewing = True
            self._renewal_due = now + self.terms.lease / RENEWALS_PER_LEASE
            coordinator.channel.send(Renew(self.number), partial(self._on_renewed, now))
        self._timer_due = inf
        self._schedule()

    def _on_renewed(self, sent_at: float, is_committed: bool) -> None:
        self._is_renewing = False
        if is_committed:
            self.confirm(sent_at)
