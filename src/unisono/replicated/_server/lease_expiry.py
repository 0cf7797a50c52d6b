"""The other side of a lease: deciding when a silent holder can no longer be using its locks."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from heapq import heapify, heappop, heappush
from pathlib import Path
from typing import Final, NamedTuple

from unisono._base.limits import GRACE_SECONDS
from unisono._linux.process_table import process_table
from unisono._os.lease_host import ProcessIdentity, lease_host
from unisono.replicated._client.leases import CLOCK_RATE_RATIO_MAX, TIMER_SECONDS_MIN
from unisono.replicated._client.lock_channel import LockChannel
from unisono.replicated._client.session import Session
from unisono.replicated._limits import TICKETS_PER_STEP_MAX
from unisono.replicated._server.lease_horizon import LeaseHorizon
from unisono.replicated._state.lock_messages import EndDelay, Evict, Expire
from unisono.replicated._state.lock_records import Key, SessionRecord
from unisono.replicated._state.lock_table import Observer
from unisono.replicated._state.remote_clients import is_remote

EXIT_POLL_SECONDS: Final = 0.1
"""The interval between checks whether an absent member on this host has exited."""
CLIENT_EXIT_POLLS_SECONDS: Final = (0.01, 0.05, 0.25, 1.0, 4.0)
"""The pauses between such checks of a client. Its socket closes just before it has exited."""
STALE_COUNTDOWNS_MAX: Final = 1_024


class _Countdown(NamedTuple):
    renewed_at: int
    due: float


class _Neighbour(NamedTuple):
    """A member whose origin has this host's scope."""

    node: int
    pid: int
    was_seen_running: bool


class LeaseExpiry(Observer):
    """Expires silent sessions and ends lock delays. Every member runs one, and no remote client.

    A countdown starts when this member first sees a renewal, which is after the holder sent it.
    Countdowns are not stored or transferred, so a member that has restarted begins afresh.
    A renewal leaves the heap alone: an entry that comes up too early is pushed again.
    """

    def __init__(self, session: Session, query_lease: Callable[[], Awaitable[float]]) -> None:
        """Start watching the table. `query_lease` returns the default lease."""
        self._session = session
        self._table = session.catalog.locks
        self._channel = LockChannel(session)
        self._query_lease = query_lease
        self._loop = asyncio.get_running_loop()
        self._now = lease_host.get().now
        self._scope = lease_host.get().identify().scope
        self._processes = process_table.get()
        self._countdowns: dict[Key, _Countdown] = {}
        self._heap: list[tuple[float, Key]] = []
        """One entry for each countdown."""
        self._removals: deque[Expire | Evict] = deque()
        self._removing = 0
        """The number of tickets whose removal is in flight."""
        self._neighbours: dict[bytes, _Neighbour] = {}
        self._timers: dict[object, asyncio.TimerHandle] = {}
        self._delay = 0, 0.0
        """The log index of the last lock delay, and when this member first saw it."""
        self._delay_task: asyncio.Task[None] | None = None
        self._horizon: LeaseHorizon | None = None
        self._is_closed = False
        self._table.observer = self
        session.on_synced.append(self._poll_neighbours)
        session.on_ended.append(self.close)

    def close(self) -> None:
        """Stop all countdowns."""
        self._is_closed, self._table.observer = True, Observer()
        for timer in self._timers.values():
            timer.cancel()
        if self._delay_task is not None:
            self._delay_task.cancel()

    @contextmanager
    def record_horizon(self, path: Path) -> Iterator[None]:
        """Honour the leases that the file describes, and record new ones during the block."""
        with closing(LeaseHorizon(self._session, path)) as self._horizon:
            try:
                yield
            finally:
                self._horizon = None

    def _set_timer(self, key: object, seconds: float, callback: Callable[[], object]) -> None:
        if timer := self._timers.pop(key, None):
            timer.cancel()
        if not (self._is_closed or self._session.is_stopping):
            self._timers[key] = self._loop.call_later(max(seconds, TIMER_SECONDS_MIN), callback)

    # -- sessions ----------------------------------------------------------------------------------

    def on_renewal(self, session: SessionRecord) -> None:
        """Restart a session's countdown."""
        key = session.client, session.number
        due = self._now() + session.seconds * CLOCK_RATE_RATIO_MAX
        if self._horizon is not None and is_remote(session.client):
            self._horizon.extend(due)
        is_new = key not in self._countdowns
        self._countdowns[key] = _Countdown(session.renewed_at, due)
        if is_new:
            heappush(self._heap, (due, key))
            self._note_origin(session)
            if len(self._heap) > 2 * len(self._table.sessions) + STALE_COUNTDOWNS_MAX:
                self._discard_stale_countdowns()
            if self._heap[0][1] == key:
                self._set_timer("sessions", due - self._now(), self._expire_sessions)

    def on_reset(self) -> None:
        """Bring the countdowns up to date with the table."""
        for key, session in self._table.sessions.items():
            countdown = self._countdowns.get(key)
            if countdown is None or countdown.renewed_at != session.renewed_at:
                self.on_renewal(session)
        began_at = self._table.counters.delayed_at
        if began_at and began_at != self._delay[0]:
            self._delay = began_at, self._now()
            if self._delay_task is None or self._delay_task.done():
                self._delay_task = self._loop.create_task(self._wait_out_delay())

    def _discard_stale_countdowns(self) -> None:
        sessions = self._table.sessions
        self._countdowns = {key: each for key, each in self._countdowns.items() if key in sessions}
        self._heap = [entry for entry in self._heap if entry[1] in sessions]
        heapify(self._heap)

    def _expire_sessions(self) -> None:
        heap, now = self._heap, self._now()
        while heap and heap[0][0] <= now:
            _, key = heappop(heap)
            renewed_at, due = self._countdowns[key]
            if key in self._table.sessions and due > now:
                heappush(heap, (due, key))
                continue
            del self._countdowns[key]
            if key in self._table.sessions:
                self._submit(Expire(*key, renewed_at))
        if heap:
            self._set_timer("sessions", heap[0][0] - now, self._expire_sessions)

    def _submit(self, command: Expire | Evict) -> None:
        self._removals.append(command)
        self._send_removals()

    def _send_removals(self) -> None:
        """Keep only one step's work in flight, since many clients may fall silent at once."""
        while self._removals and self._removing < TICKETS_PER_STEP_MAX:
            command = self._removals.popleft()
            if not self._session.is_stopping and (count := len(self._table.find_expired(command))):
                self._removing += count
                self._channel.send(command, partial(self._on_removed, command, count))

    def _on_removed(self, command: Expire | Evict, count: int, _is_committed: bool) -> None:
        self._removing -= count
        self._submit(command)  # in case tickets are left

    async def _wait_out_delay(self) -> None:
        """End the lock delay once it outlasts the leases that lost entries may have granted."""
        seconds_min = await self._query_lease() + GRACE_SECONDS
        while (counters := self._table.counters).delayed_at and not self._session.is_stopping:
            began_at, seen_at = self._delay
            seconds = max(counters.seconds_max, seconds_min) * CLOCK_RATE_RATIO_MAX
            due = seen_at + (counters.delay_seconds or seconds)
            if due > self._now():
                await asyncio.sleep(max(due - self._now(), TIMER_SECONDS_MIN))
            else:
                await self._channel.commit(EndDelay(began_at, counters.seconds_max))

    # -- processes on this host --------------------------------------------------------------------

    def _note_origin(self, session: SessionRecord) -> None:
        origin = ProcessIdentity(*session.origin)
        if self._scope and origin.scope == self._scope and session.client not in self._neighbours:
            is_running = self._processes.is_running(origin)
            self._neighbours[session.client] = _Neighbour(session.node, origin.pid, is_running)

    def _poll_neighbours(self) -> None:
        """Evict the members that have left the view and exited.

        The scope alone is not proof that a process ID refers to this host's processes, because VMs
        cloned from a running one share its boot ID.
        """
        for client, neighbour in [*self._neighbours.items()]:
            is_local = neighbour.was_seen_running or neighbour.node == self._session.node_id
            if client in self._session.catalog.participants:
                continue
            if not is_local or client not in self._table.accounts:
                del self._neighbours[client]
            elif self._processes.has_exited(neighbour.pid):
                del self._neighbours[client]
                self._submit(Evict(client))
            else:
                self._set_timer("neighbours", EXIT_POLL_SECONDS, self._poll_neighbours)

    def on_client_lost(self, client: bytes, scope: str, pid: int) -> None:
        """Evict a remote client if its process has exited, or does so within a few seconds.

        The client must have named the same `pid` as the kernel, or that may be the ID of a proxy.
        """
        if scope and scope == self._scope:
            self._poll_client(client, pid, CLIENT_EXIT_POLLS_SECONDS)

    def _poll_client(self, client: bytes, pid: int, pauses: Sequence[float]) -> None:
        if client in self._table.accounts and self._processes.has_exited(pid):
            self._submit(Evict(client))
        elif pauses:  # its last requests may still be in flight
            self._set_timer(client, pauses[0], lambda: self._poll_client(client, pid, pauses[1:]))
            return
        self._timers.pop(client, None)
