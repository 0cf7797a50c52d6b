"""The holder's side of a lease: sessions, their renewal, and the requests that depend on them.

Locks are leases (Gray and Cheriton, 1989). Mutual exclusion rests on four rules:

1. A holder counts its lease from the time at which it *sent* its last committed renewal. Once the
   lease has run out, its locks are lost even if a later renewal commits.
2. A grant is passed to the application only while such a lease is running.
3. Other members count from the time at which they *saw* that renewal, which is later. They wait for
   the lease and the grace period, stretched by the bound on clock rates.
4. Their expiry takes effect only if the log has no later renewal.

So the holder learns of a loss at least a grace period before the next grant, whatever the network
does. No rule compares the readings of two clocks.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final, NamedTuple

from unisono._base.errors import ClusterError, CommitUnknown, CsError, UnisonoError
from unisono._base.limits import GRACE_SECONDS
from unisono._linux.lease_host import LeaseHost
from unisono.replicated._aio.lease_expiry import (
    RETRY_SECONDS,
    TIMER_SECONDS_MIN,
    LeaseExpiry,
    Membership,
)
from unisono.replicated._core.coordination import Coordination, Observer, qualify
from unisono.replicated._limits import LOCK_REQUESTS_MAX

RENEWALS_PER_LEASE: Final = 10
CLOCK_POLL_SECONDS: Final = 0.5
"""The longest timer of a holder. The event loop's timers stop while the host is suspended."""
MAJORITY_POLL_SECONDS: Final = 0.1
LEASE_EXPIRED: Final = "its lease expired because this process was partitioned or stalled"


def default_lease(failure_detection_seconds: float) -> float:
    """Return a lease that outlasts the failure of another member.

    The ring may have to detect a second failure while it re-forms, and a view change follows.
    """
    return 2 * failure_detection_seconds + 2


class Terms(NamedTuple):
    """The timing of a lease, in seconds. Requests with equal terms share a session."""

    lease: float
    grace: float


class Request:
    """One attempt to acquire a lock, from its submission to its release."""

    def __init__(self, session: LeaseSession, name: str, number: int, ttl: float | None) -> None:
        self.name = name
        self.number = number
        self.ticket = qualify(session.coordinator.client, number)
        self.session = session
        self.token = 0
        """The fencing token, once the application may use the grant."""
        self.is_queued = False
        """Whether the request has been committed to the table."""
        self.end_reason = ""
        """Why the request was refused, lost or released. It is empty until then."""
        self.error: Exception | None = None
        """The error with which the request could not be committed, if any."""
        self.is_refused = False
        """Whether the table has turned the request down, so that there is nothing to release."""
        self.is_released = False
        self.watchers = 0
        """The number of `with` blocks and waiting tasks that would react to a loss."""
        self.on_loss: Callable[[str], object] = lambda reason: None
        self.changed = asyncio.Event()
        self._coordinator = session.coordinator
        self._ttl = ttl
        self._ttl_deadline = inf
        self._timer: asyncio.TimerHandle | None = None

    @property
    def is_held(self) -> bool:
        """Whether the grant is valid at this moment. Any thread may read this."""
        deadline = min(self.session.deadline, self._ttl_deadline)
        return bool(self.token) and not self.end_reason and self._coordinator.now() < deadline

    async def wait(self) -> None:
        """Wait for the next change."""
        self.changed.clear()
        self.watchers += 1
        try:
            await self.changed.wait()
        finally:
            self.watchers -= 1

    def poll(self) -> None:
        """Compare the request with the table and the clock."""
        self.session.check_deadline()
        if self.end_reason or not self.is_queued:
            return
        table = self._coordinator.table
        token = table.find_token(self.ticket)
        if token is None or (self.token and token != self.token):
            self.lose(LEASE_EXPIRED)
        elif self._coordinator.now() >= self._ttl_deadline:
            self._on_ttl()
        elif token and not self.token:
            if table.is_doubtful(token):
                self.lose(LEASE_EXPIRED)
            elif self.session.is_fresh:
                self._accept(token)
            else:
                self.session.unconfirmed[self.number] = self

    def _accept(self, token: int) -> None:
        self.token = token
        self.session.holders[self.number] = self
        if self._ttl is not None:
            self._ttl_deadline = self._coordinator.now() + self._ttl
            self._set_timer(self._ttl, self._on_ttl)
        self._coordinator.wake_followers(self.name)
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
            self.is_released = True
            self.end_reason = self.end_reason or "it was released"
            if self._timer is not None:
                self._timer.cancel()
            self._coordinator.withdraw(self)
            self.changed.set()

    def _set_timer(self, seconds: float, callback: Callable[[], None]) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(seconds, callback)


class LeaseSession:
    """A lease that is renewed through the log while it has requests."""

    def __init__(self, coordinator: Coordinator, number: int, terms: Terms) -> None:
        self.coordinator = coordinator
        self.number = number
        self.terms = terms
        self.deadline = -inf
        """The end of the confirmed lease."""
        self.request_count = 0
        self.holders: dict[int, Request] = {}
        self.unconfirmed: dict[int, Request] = {}
        """The requests that are granted in the table, but need a renewal before they are used."""
        self.is_running = False
        """Whether the lease was running when it was last checked."""
        self._is_renewing = False
        self._renewal_due = coordinator.now() + terms.lease / RENEWALS_PER_LEASE
        self._timer: asyncio.TimerHandle | None = None
        self._schedule()

    @property
    def is_fresh(self) -> bool:
        """Whether enough of the lease is left to start using a lock."""
        return self.deadline - self.coordinator.now() > self.terms.lease / 2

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
        unconfirmed, self.unconfirmed = self.unconfirmed, {}
        for request in unconfirmed.values():
            request.poll()
        self._schedule()

    def close(self) -> None:
        """Stop renewing."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None

    def _set_running(self, *, is_running: bool) -> None:
        if is_running != self.is_running:
            self.is_running = is_running
            self.coordinator.wake_followers()

    def _schedule(self) -> None:
        """Make sure that the timer fires in time for the next renewal and for the deadline."""
        due = min(
            inf if self._is_renewing else self._renewal_due,
            self.deadline if self.is_running else inf,
        )
        loop = asyncio.get_running_loop()
        seconds = min(max(due - self.coordinator.now(), TIMER_SECONDS_MIN), CLOCK_POLL_SECONDS)
        if self._timer is None or self._timer.when() > loop.time() + seconds:
            self.close()
            self._timer = loop.call_later(seconds, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self.check_deadline()
        coordinator, now = self.coordinator, self.coordinator.now()
        if not self.request_count or coordinator.has_stopped:
            coordinator.forget(self)
            return
        if now >= self._renewal_due and not self._is_renewing:
            self._is_renewing = True
            self._renewal_due = now + self.terms.lease / RENEWALS_PER_LEASE
            renew = partial(coordinator.table.renew, self.number)
            coordinator.submit(renew, partial(self._on_renewed, now))
        self._schedule()

    def _on_renewed(self, sent_at: float, result: object) -> None:
        self._is_renewing = False
        if result is True:
            self.confirm(sent_at)


class Coordinator(Observer):
    """A member's client of the lock table."""

    def __init__(
        self,
        table: Coordination,
        membership: Membership,
        host: LeaseHost,
        client: str,
        node_id: int,
        lease: float,
        numbers: Iterator[int],
    ) -> None:
        """Create the coordinator. Call `close` before the replica stops, and `fail` afterwards.

        Args:
            table: The member's replica of the table.
            membership: What the member knows about the current view.
            host: The source of the time and of process identities.
            client: The member's client ID.
            node_id: The ID of the member's node.
            lease: The default lease, in seconds.
            numbers: The source of ticket and session numbers, which a client must not reuse.
        """
        self.table = table
        self.client = client
        self.lease = lease
        self.now = host.now
        self.numbers = numbers
        self.error: BaseException | None = None
        """The reason why no more requests are accepted, if so."""
        self._membership = membership
        self._origin = (*host.identify(),)
        self._loop = asyncio.get_running_loop()
        self._expiry = LeaseExpiry(
            table, self.submit, membership, host, node_id, lease + GRACE_SECONDS
        )
        self._sessions: dict[Terms, LeaseSession] = {}
        self._requests: dict[str, Request] = {}
        self._releases: dict[int, asyncio.Future[None]] = {}
        """By ticket number: the releases that have not been committed yet."""
        self._followers: dict[str, dict[int, Request]] = {}
        """By lock name and ticket number: the requests that want to know of each new holder."""
        self._changes: list[tuple[str, str]] = []
        self._is_poll_scheduled = False
        self.has_stopped = False
        table.observe(self)
        self._schedule_poll()

    # -- requests ----------------------------------------------------------------------------------

    def request(self, name: str, terms: Terms, ttl: float | None, *, waits: bool) -> Request:
        """Submit a request for a lock."""
        self.raise_if_stopped()
        if len(self._requests) + len(self._releases) >= LOCK_REQUESTS_MAX:
            message = f"too many lock requests on this node (maximum {LOCK_REQUESTS_MAX})"
            raise ClusterError(CsError.QUEUE_FULL, message)
        session = self._sessions.get(terms)
        if session is None:
            session = self._sessions[terms] = LeaseSession(self, next(self.numbers), terms)
        request = Request(session, name, next(self.numbers), ttl)
        sent_at, seconds = self.now(), float(terms.lease + terms.grace)
        entering = self.table.enter(
            name, request.number, waits, session.number, seconds, self._origin
        )
        self._requests[request.ticket] = request
        session.request_count += 1
        self.submit(lambda: entering, partial(self._on_entered, request, sent_at))
        return request

    def _on_entered(self, request: Request, sent_at: float, result: object) -> None:
        if result is True:
            request.is_queued = True
            request.session.confirm(sent_at)
            request.poll()
            request.changed.set()
            return
        if isinstance(result, Exception) and not isinstance(result, CommitUnknown):
            request.error = result
        request.is_refused = result is False
        request.lose("the request was refused")

    def withdraw(self, request: Request) -> None:
        """Remove a request from its session and from the table."""
        session = request.session
        del self._requests[request.ticket]
        session.request_count -= 1
        session.holders.pop(request.number, None)
        session.unconfirmed.pop(request.number, None)
        followers = self._followers.get(request.name, {})
        if followers.pop(request.number, None) and not followers:
            del self._followers[request.name]
        if not (request.is_refused or self.has_stopped):
            self._releases[request.number] = self._loop.create_future()
            self._leave(request.number)

    def _leave(self, number: int) -> None:
        self.submit(partial(self.table.leave, number), partial(self._on_left, number))

    def _on_left(self, number: int, result: object) -> None:
        if isinstance(result, Exception) and not self.has_stopped:
            # Other requests may keep the session alive, so this one would never expire.
            self._loop.call_later(RETRY_SECONDS, self._leave, number)
        else:
            self._releases.pop(number).set_result(None)

    def follow(self, request: Request) -> None:
        """Wake a request whenever the holder of its lock may have changed."""
        self._followers.setdefault(request.name, {})[request.number] = request

    def wake_followers(self, name: str | None = None) -> None:
        """Wake the followers of one lock, or of all."""
        for each in self._followers if name is None else (name,):
            for request in self._followers.get(each, {}).values():
                request.changed.set()

    def is_unusable(self, ticket: str) -> bool:
        """Return True if a ticket is this member's own, and its grant is not in force."""
        request = self._requests.get(ticket)
        if request is None:
            return ticket.startswith(self.client)
        return not request.is_held

    def forget(self, session: LeaseSession) -> None:
        """Drop a session that has no requests left."""
        if self._sessions.get(session.terms) is session:
            del self._sessions[session.terms]

    def submit(
        self, command: Callable[[], Awaitable[object]], callback: Callable[[object], object]
    ) -> None:
        """Submit a command, and later call `callback` with its result or its exception."""
        try:
            future = asyncio.ensure_future(command())
        except UnisonoError as error:
            self._loop.call_soon(callback, error)
        else:
            future.add_done_callback(lambda done: callback(_outcome(done)))

    # -- bounded waits -----------------------------------------------------------------------------

    async def wait_for_answer(self, request: Request) -> None:
        """Wait until a request that does not queue is decided, or no answer can be expected."""
        deadline = self.now() + request.session.terms.lease
        while not (request.token or request.end_reason) and self._can_commit_by(deadline):
            with suppress(TimeoutError):
                async with asyncio.timeout(MAJORITY_POLL_SECONDS):
                    await request.wait()

    async def wait_for_release(self, request: Request) -> None:
        """Wait until a release is committed, for at most a lease and only with a majority."""
        if release := self._releases.get(request.number):
            await self._wait_for_commit(release, request.session.terms.lease)

    async def _wait_for_commit(self, future: asyncio.Future[None], seconds: float) -> None:
        deadline = self.now() + seconds
        while not future.done() and self._can_commit_by(deadline):
            outcome = asyncio.gather(future, return_exceptions=True)  # `wait` refuses a command
            await asyncio.wait([outcome], timeout=MAJORITY_POLL_SECONDS)

    def _can_commit_by(self, deadline: float) -> bool:
        return self.now() < deadline and not (self._membership.lacks_majority or self.has_stopped)

    # -- changes of the table ----------------------------------------------------------------------

    def on_request(self, name: str, ticket: str) -> None:
        """Schedule a poll of a changed request, if it concerns this member."""
        if ticket in self._requests or name in self._followers:
            self._changes.append((name, ticket))
        self._schedule_poll()

    def on_renewal(self) -> None:
        """Schedule a poll, which restarts the renewed session's countdown."""
        self._schedule_poll()

    def _schedule_poll(self) -> None:
        if not self._is_poll_scheduled:
            self._is_poll_scheduled = True
            self._loop.call_soon(self._poll)

    def on_view(self) -> None:
        """Schedule a poll of every request."""
        self._changes += [(request.name, ticket) for ticket, request in self._requests.items()]
        self._changes += [(name, "") for name in self._followers]
        self._schedule_poll()

    def _poll(self) -> None:
        self._is_poll_scheduled = False
        changes, self._changes = self._changes, []
        if self.has_stopped:
            return
        for name, ticket in changes:
            if request := self._requests.get(ticket):
                request.poll()
            self.wake_followers(name)
        self._expiry.poll()

    # -- shutdown ----------------------------------------------------------------------------------

    def raise_if_stopped(self) -> None:
        """Raise the error that has stopped the coordinator, if any."""
        if self.error is not None:
            raise self.error.with_traceback(None)

    async def close(self, error: BaseException) -> None:
        """Release all locks. A holder that is watching for the loss gets its grace period."""
        self.error = self.error or error
        requests = [*self._requests.values()]
        for request in requests:
            request.lose(str(error))
            if not request.watchers:
                request.release()
        for request in requests:
            while not request.is_released:
                await request.wait()
        if self._releases:  # they commit in order
            await self._wait_for_commit(next(reversed(self._releases.values())), self.lease)

    def fail(self, error: BaseException) -> None:
        """End all requests, because the replica has stopped. The other members will expire them."""
        self.error = self.error or error
        self.has_stopped = True
        self._expiry.close()
        for session in self._sessions.values():
            session.close()
        for request in [*self._requests.values()]:
            request.lose(str(error))


def _outcome(future: asyncio.Future[object]) -> object:
    if future.cancelled():
        return CommitUnknown("the command was cancelled")
    return future.exception() or future.result()
