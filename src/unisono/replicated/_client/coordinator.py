"""A process's requests to the lock table. Members and remote clients run the same code."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from math import inf
from typing import Final, NamedTuple

from msgspec.structs import replace

from unisono._base.errors import ClusterError, ClusterTimeout, CsError, UsageError
from unisono._os.lease_host import LeaseHost
from unisono.replicated._client.leases import (
    CLOCK_RATE_RATIO_MAX,
    LeasedRequest,
    LeaseSession,
    Request,
    Terms,
)
from unisono.replicated._client.lock_channel import LockChannel
from unisono.replicated._client.session import LOG, Session
from unisono.replicated._limits import LOCK_REQUESTS_MAX
from unisono.replicated._state import lock_messages as messages
from unisono.replicated._state.lock_messages import Mode
from unisono.replicated._state.lock_records import FOLLOWING_MODES

MAJORITY_POLL_SECONDS: Final = 0.1
_REMOVED: Final = "its lease expired, or it was broken, while this process was disconnected"
_FORGOTTEN: Final = (
    "the cluster has restarted without its data, so another process may already hold the lock"
)
_NOT_DURABLE: Final = (
    "locks over TCP require members with a data directory, because a cluster that restarts empty "
    "could grant a lock twice: start them with `data_dir` or --data-dir"
)


class Claim(NamedTuple):
    """What a request asks for."""

    name: str
    mode: Mode = Mode.EXCLUSIVE
    permits: int = 1
    value: bytes = b""


class Coordinator:
    """Sends commands, and passes the table's notifications on to the requests."""

    def __init__(self, session: Session, host: LeaseHost, lacks_majority: Callable[[], bool]):
        """Create the coordinator. Call `close` before the session stops, and `fail` afterwards."""
        self.client = session.client
        self.channel = LockChannel(session)
        self.now: Callable[[], float] = host.now
        self.numbers: Iterator[int] = count(1)
        self.lease = 0.0
        """The default lease in seconds, which the owner sets before the first request."""
        self.error: BaseException | None = None
        """The reason why no more requests are accepted, if so."""
        self.is_forked = False
        self.doubtful_token = 0
        self.resumes_at = -inf
        """When the leases of a cluster that has lost its data will be over."""
        self.leaders: dict[str, messages.LeaderState] = {}
        """The last known result of each election that is being followed."""
        self.owners: dict[tuple[str, object], Request] = {}
        """The acquired locks, by name and by the task or thread that has acquired them."""
        self._session = session
        self._lacks_majority = lacks_majority
        self._origin = (*host.identify(),)
        self._cluster = b""
        self._sessions: dict[Terms, LeaseSession] = {}
        self._requests: dict[int, Request] = {}
        self._releasing: dict[int, Request] = {}
        """The requests whose release has not been committed yet."""
        self._followers: dict[str, dict[int, Request]] = {}
        self._pages: dict[int, messages.Page | None] = {}
        self._bounded_waits: dict[object, asyncio.Event] = {}
        self._poll_timer: asyncio.TimerHandle | None = None

    # -- requests ----------------------------------------------------------------------------------

    def request(
        self, claim: Claim, terms: Terms, ttl: float | None, *, waits: bool
    ) -> LeasedRequest:
        """Submit a request for a lock, or to follow an election."""
        self._check_room()
        if self._is_unsafe(claim.mode):
            raise UsageError(_NOT_DURABLE)
        session = self._sessions.get(terms)
        if session is None:
            session = self._sessions[terms] = LeaseSession(self, terms)
        name = claim.name
        request = LeasedRequest(session, name, ttl)
        self._requests[request.number] = request
        if claim.mode in FOLLOWING_MODES:
            self._followers.setdefault(name, {})[request.number] = request
        seconds = float(terms.lease + terms.grace)
        command = request.command = messages.Enter(
            request.number, name, session.number, seconds, self._origin, waits, *claim[1:]
        )
        self.channel.send(command, partial(self._on_entered, request, self.now()))
        return request

    def _is_unsafe(self, mode: Mode) -> bool:
        return mode is not Mode.OBSERVER and self._session.may_outlive_locks

    def _on_entered(self, request: LeasedRequest, sent_at: float, is_committed: bool) -> None:
        if is_committed and request.is_queued:  # a refused request has renewed nothing
            request.session.confirm(sent_at)
        request.on_submitted(is_committed)

    def arrive(self, name: str, parties: int) -> Request:
        """Submit a party to a barrier."""
        self._check_room()
        request = Request(self, name)
        self._requests[request.number] = request
        self.channel.send(messages.Arrive(request.number, name, parties), request.on_submitted)
        return request

    def _check_room(self) -> None:
        self.raise_if_stopped()
        if len(self._requests) + len(self._releasing) >= LOCK_REQUESTS_MAX:
            message = f"too many lock requests in this process (maximum {LOCK_REQUESTS_MAX})"
            raise ClusterError(CsError.QUEUE_FULL, message)

    def withdraw(self, request: Request) -> None:
        """Remove a request from this process and from the table."""
        name = request.name
        del self._requests[request.number]
        if isinstance(request, LeasedRequest) and self.owners.get((name, request.owner)) is request:
            del self.owners[name, request.owner]
        followers = self._followers.get(name)
        if followers and followers.pop(request.number, None) and not followers:
            del self._followers[name]
            self.leaders.pop(name, None)
        if request.removal is None:
            self._releasing[request.number] = request
            self._leave(request, is_committed=False)

    def _leave(self, request: Request, is_committed: bool) -> None:
        """Send a release until it commits, since other requests may keep the session alive."""
        if is_committed or self._session.is_stopping:
            del self._releasing[request.number]
            request.changed.set()
        else:
            self.channel.send(messages.Leave(request.number), partial(self._leave, request))

    def wake_followers(self, name: str | None = None) -> None:
        """Wake the followers of one election, or of all."""
        for each in self._followers if name is None else (name,):
            for request in self._followers.get(each, {}).values():
                request.changed.set()

    def is_unusable(self, leader: messages.LeaderState) -> bool:
        """Return True if the leader is this process, and its grant is not in force."""
        request = self._requests.get(leader.number)
        is_held = isinstance(request, LeasedRequest) and request.is_held
        return leader.client == self.client and not is_held

    def forget(self, session: LeaseSession) -> None:
        """Drop a session that has no requests left."""
        session.close()
        del self._sessions[session.terms]

    # -- bounded waits -----------------------------------------------------------------------------

    async def wait_for_answer(self, request: LeasedRequest) -> None:
        """Wait until a request that does not queue is decided, or no answer can be expected."""
        await self._wait(
            request.changed,
            lambda: request.token or request.end_reason or self._lacks_majority(),
            min(request.session.terms.lease, self.lease),
        )

    async def wait_for_release(self, request: Request, seconds: float) -> None:
        """Wait until a release is committed, but only while there is a majority."""
        await self._wait(
            request.changed,
            lambda: request.number not in self._releasing or self._lacks_majority(),
            min(seconds, self.lease),
        )

    async def commit(self, command: messages.Command) -> None:
        """Send a command until it commits. Raises ClusterTimeout if that takes a whole lease."""
        done, deadline = asyncio.Event(), self.now() + self.lease
        outcomes: list[bool] = []

        def on_done(is_committed: bool) -> None:
            outcomes.append(is_committed)
            done.set()

        while not (outcomes and outcomes.pop()):
            self.raise_if_stopped()
            if self.now() >= deadline:
                reason = self._session.explain_unavailability() or "it is overloaded"
                raise ClusterTimeout(f"the cluster did not answer in {self.lease:g} s: {reason}")
            self.channel.send(command, on_done)
            await self._wait(done, outcomes.__len__, deadline - self.now())

    async def query(self, prefix: str, start: str, *, is_exact: bool) -> messages.Page:
        """Read a page of locks through the log. Raises ClusterTimeout after a lease."""
        number = next(self.numbers)
        self._pages[number] = None
        try:
            while (page := self._pages[number]) is None:  # it may be lost with a connection
                await self.commit(messages.Query(number, prefix, start, is_exact))
        finally:
            del self._pages[number]
        return page

    async def _wait(
        self, wake: asyncio.Event, is_done: Callable[[], object], seconds: float
    ) -> None:
        """Wait for a condition or a timeout. All such waits share one timer, which is cheaper."""
        deadline = self.now() + seconds
        self._bounded_waits[is_done] = wake
        try:
            while not (is_done() or self._session.error) and self.now() < deadline:
                if self._poll_timer is None:
                    loop = asyncio.get_running_loop()
                    self._poll_timer = loop.call_later(MAJORITY_POLL_SECONDS, self._poll)
                wake.clear()
                await wake.wait()
        finally:
            del self._bounded_waits[is_done]

    def _poll(self) -> None:
        self._poll_timer = None
        for wake in self._bounded_waits.values():
            wake.set()

    # -- notifications -----------------------------------------------------------------------------

    def on_notification(self, message: messages.Notification) -> None:
        """Handle a notification from the table."""
        if isinstance(message, messages.TicketState):
            if request := self._requests.get(message.number):
                self._on_state(request, message)
        elif isinstance(message, messages.TicketEnded):
            if request := self._requests.get(message.number):
                request.on_ended(message)
        elif isinstance(message, messages.LeaderState):
            if message.name in self._followers:
                self.leaders[message.name] = message
                self.wake_followers(message.name)
        elif isinstance(message, messages.Standing):
            self._on_standing(message)
        elif message.number in self._pages:
            self._pages[message.number] = message

    def _on_state(self, request: Request, state: messages.TicketState) -> None:
        """Pass on a ticket's state, unless a failover has taken it to a cluster in memory."""
        command = request.command if isinstance(request, LeasedRequest) else None
        if command is not None and not request.token and self._is_unsafe(command.mode):
            request.lose(_NOT_DURABLE)
        else:
            request.on_state(state)

    def _on_standing(self, standing: messages.Standing) -> None:
        is_new_cluster = self._cluster not in (b"", standing.cluster)
        self._cluster, self.doubtful_token = standing.cluster, standing.doubtful_token
        if is_new_cluster:
            self._hold_back()
        states = {each.number: each for each in standing.tickets}
        for number, request in [*self._requests.items()]:
            if number in states:
                self._on_state(request, states[number])
            elif request.is_queued:  # the others are still in flight
                if is_new_cluster and request.token and isinstance(request, LeasedRequest):
                    self._stand_in(request)
                request.lose(_FORGOTTEN if is_new_cluster else _REMOVED)

    def _stand_in(self, request: LeasedRequest) -> None:
        """Enter a forgotten ticket again, so that later ones wait until its holder has stopped."""
        if not request.end_reason:
            LOG.error("Lost %s: %s", request.name, _FORGOTTEN)
        if request.command is not None and request.removal is None:
            self.channel.send(replace(request.command, waits=True))

    def _hold_back(self) -> None:
        """Use no grant while holders from the previous cluster may be running.

        The new cluster knows nothing of them. A process that was holding or awaiting a lock is the
        likeliest to get it next, and assumes that the holder's terms are like its own.
        """
        if in_use := [sum(terms) for terms, each in self._sessions.items() if each.request_count]:
            seconds = max(in_use) * CLOCK_RATE_RATIO_MAX
            self.resumes_at = self.now() + seconds
            LOG.warning("The cluster has been replaced: using no new lock for %.0f s", seconds)

    # -- shutdown ----------------------------------------------------------------------------------

    def raise_if_stopped(self) -> None:
        """Raise the error that has stopped the coordinator or suspended its session, if any."""
        if error := self.error or self._session.error:
            raise error.with_traceback(None)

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
        leased = [each for each in self._releasing.values() if isinstance(each, LeasedRequest)]
        if leased:  # they commit in order
            await self.wait_for_release(leased[-1], self.lease)

    def fail(self, error: BaseException) -> None:
        """End all requests, because nothing can be committed. The members will expire them."""
        for session in [*self._sessions.values()]:
            self.forget(session)
        for request in [*self._requests.values()]:
            request.lose(str(error))
        if self._poll_timer is not None:
            self._poll_timer.cancel()
        self._poll()
