"""The members' side of a lease: its renewal and its expiry.

`Renewals` gets a client's renewals into the log, even if its member is far behind. `LeaseExpiry`
decides when a silent holder can no longer be using its lease.

Mutual exclusion rests on four rules (Gray and Cheriton, 1989), none of which compares two clocks:

1. A holder counts from the time at which it *sent* its last confirmed renewal.
2. It uses a grant only while that count leaves it a grace period in which to stop.
3. Members count from the time at which they *saw* the renewal, which is later, and stretch the
   lease by the bound on clock rates.
4. Their expiry takes effect only if the log has no later renewal.

Expiring later is always safe, so members do not count time in which the holder could not renew. Nor
does it matter how far a member lags behind the log: it sees a renewal later (rule 3), and an expiry
that it submits in the meantime is void (rule 4).

Members log the progress of long countdowns, as etcd does with its lease checkpoints. Otherwise a
lease of a day would never end under daily restarts. A member that continues from a checkpoint has
seen it after it was measured, so rule 3 still holds.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from functools import partial
from heapq import heapify, heappop, heappush
from itertools import islice
from math import inf
from typing import Annotated, Final, TypeAlias

from msgspec import DecodeError, Meta, Struct, msgpack
from msgspec.structs import replace

from unisono._base.conditions import Code, Condition
from unisono._base.errors import CommitUnknown
from unisono._base.holds import CLOCK_RATE_RATIO_MAX, RENEWALS_PER_LEASE
from unisono._os.lease_host import ProcessIdentity, lease_host
from unisono._os.linux.process_table import process_table
from unisono._os.wall_clock import wall_time
from unisono.replication.driver import LOG, ReplicaDriver
from unisono.replication.protocol.client import CommitCallback
from unisono.replication.status import StoreWait
from unisono.store.limits import (
    CLOCK_CHECKPOINT_SECONDS,
    FIRST_CHECKPOINT_SECONDS,
    LEASES_PER_ENTRY_MAX,
)
from unisono.store.state.catalog import Catalog
from unisono.store.state.job_rows import TIMES_LEVEL
from unisono.store.state.lease_records import LeaseRecord
from unisono.store.state.leases import LeaseTable
from unisono.store.state.lock_table import FOUNDING_INDEX
from unisono.store.state.operations import (
    EndDelay,
    Evict,
    Expire,
    LeaseCheckpoint,
    Renewal,
    encode_operation,
)

TICK_SECONDS: Final = 0.25
STEP_SECONDS_MAX: Final = 0.4
"""The most that counts of the time between two ticks. For the rest, this member was stalled."""
OUTAGE_SECONDS: Final = 1.0
"""The time without a majority after which all countdowns return to their last checkpoint."""
REPRIEVE_SECONDS: Final = 2.0
"""The time left after a view change, before which the ring may have been stuck unnoticed."""
REPRIEVES_MAX: Final = 3
"""How often one countdown is extended like that, so that a flapping member cannot stop it."""
CHECKPOINT_PROGRESS_SECONDS: Final = 4.0
"""The least progress that is logged. It keeps members from repeating each other's checkpoints."""
TIMER_SECONDS_MIN: Final = 0.001
EXIT_POLL_SECONDS: Final = 0.1
"""The interval between checks whether an absent member on this host has exited."""
CLIENT_EXIT_POLLS_SECONDS: Final = (0.01, 0.05, 0.25, 1.0, 4.0)
"""The pauses between such checks of a client. Its socket closes just before it has exited."""
STALE_COUNTDOWNS_MAX: Final = 1_024
RENEWAL_SPACING_SECONDS: Final = 0.02
"""The minimum time between a member's entries with routine renewals, so that many share one."""
ROUTINE_INTERVALS: Final = 0.9, 1.5
"""How many of a keeper's intervals may lie between two renewals that count as routine."""
HEDGE_SECONDS: Final = 0.4
"""How long a renewal waits before the primary is asked, or is asked again."""
Notices: TypeAlias = list[tuple[str, int]] | None
"""The holdings that a lease has lost, or None if it has ended."""
RenewalCallback: TypeAlias = Callable[[Notices, CommitUnknown | None], object]
_BatchId: TypeAlias = tuple[bytes, int]
"""A replica's client ID and a number. If one were reused, an old answer could extend a lease."""


class LeaseExpiry:
    """Ends silent leases and lock delays. Every member runs one.

    A renewal leaves the heap alone: an entry that comes up too early is pushed again.
    """

    def __init__(self, driver: ReplicaDriver, catalog: Catalog, default_seconds: float) -> None:
        """Prepare the countdowns. `default_seconds` is the length of a default session."""
        self.connected: dict[int, int] = {}
        """The attempt of each session whose client is connected to this member."""
        self._driver = driver
        self._default_seconds = default_seconds
        self._catalog = catalog
        self._table = catalog.leases
        self._loop = asyncio.get_running_loop()
        self._now = lease_host.get().now
        self._scope = lease_host.get().identify().scope
        self._processes = process_table.get()
        self._clock, self._read_at = 0.0, self._now()
        self._paused_at: float | None = self._now()
        self._countdowns: dict[int, _Countdown] = {}
        self._heap: list[tuple[float, int]] = []
        self._overdue: dict[int, _Countdown] = {}
        self._is_proposing = self._is_tick_due = False
        self._checkpoint_at = self._checkpoint_seconds = FIRST_CHECKPOINT_SECONDS
        self._unvisited: list[int] = []
        """The leases that the current checkpoint has yet to look at."""
        self._reviews: deque[Iterator[None]] = deque()
        """The visits to all leases that are under way. Nothing expires before they are done."""
        self._neighbours: dict[int, bool] = {}
        """The sessions in members' processes on this host, and whether each was seen running."""
        self._timers: dict[Hashable, asyncio.TimerHandle] = {}
        self._delay = 0, 0.0
        """The log index of the last lock delay, and when this member first saw it."""
        self._has_logged_delay = False
        self._is_closed = False

    def close(self) -> None:
        """Stop all countdowns."""
        self._is_closed = True
        for timer in self._timers.values():
            timer.cancel()

    def _set_timer(self, key: Hashable, seconds: float, callback: Callable[[], object]) -> None:
        if timer := self._timers.pop(key, None):
            timer.cancel()
        if not (self._is_closed or self._driver.stopped.is_set()):
            self._timers[key] = self._loop.call_later(max(seconds, TIMER_SECONDS_MIN), callback)

    def _submit(self, operation: object, callback: CommitCallback = bool) -> None:
        if isinstance(operation, Expire | Evict) and self._catalog.level >= TIMES_LEVEL:
            operation = replace(operation, time=wall_time() // 10**9)
        if not self._driver.stopped.is_set():
            self._driver.submit((encode_operation(operation),), callback)

    # -- the clock ---------------------------------------------------------------------------------

    def _read_clock(self) -> float:
        """Return the time in which holders could renew. It never runs faster than the host's."""
        now = self._now()
        if self._paused_at is None:
            self._clock += min(now - self._read_at, STEP_SECONDS_MAX)
        self._read_at = now
        return self._clock

    def on_synced(self, default_seconds: float) -> None:
        """Handle the start of a view, which may need longer sessions or have lost a neighbour."""
        self._default_seconds = default_seconds
        self._poll_neighbours()

    def on_status(self) -> None:
        """Stop the clock while there is no majority."""
        self._read_clock()
        if not self._driver.is_synced:
            self._paused_at = self._read_at if self._paused_at is None else self._paused_at
        elif self._paused_at is not None:
            if self._read_at - self._paused_at > OUTAGE_SECONDS:
                self._review(self._restart_live, self._table.live)
            self._paused_at = None
            self._tick_soon()

    async def advance(self, seconds: float) -> None:
        """Skip time for the leases that outlive their processes. This is for tests."""
        for number, countdown in self._countdowns.items():
            if not self._table.live[number].client:
                self._countdowns[number] = replace(countdown, due=countdown.due - seconds)
        self._rebuild_heap()
        self._tick()
        while self._overdue or self._table.ending:
            await asyncio.sleep(TIMER_SECONDS_MIN)
            self._tick()

    # -- countdowns --------------------------------------------------------------------------------

    def on_renewal(self, lease: LeaseRecord) -> None:
        """Restart a lease's countdown. For a session that holds nothing, that can wait."""
        is_plain_session = lease.client and not (lease.holdings or lease.origin)
        if is_plain_session and lease.id in self._countdowns:
            return
        self._restart(lease)
        if lease.origin is not None and lease.id not in self._neighbours:
            self._note_neighbour(lease.id, ProcessIdentity(*lease.origin))

    def on_attached(self, lease: LeaseRecord) -> None:
        """Start counting for a session that has been left alone because it held nothing."""
        countdown = self._countdowns.get(lease.id) or self._overdue.get(lease.id)
        if countdown is None or countdown.renewed_at != lease.renewed_at:
            self._restart(lease)

    def on_ended(self, lease: LeaseRecord) -> None:
        """Discard a countdown, and see to any holdings that this entry leaves."""
        for index in (self._countdowns, self._overdue, self._neighbours):
            index.pop(lease.id, None)
        if len(self._heap) > 2 * len(self._countdowns) + STALE_COUNTDOWNS_MAX:
            self._rebuild_heap()
        if self._table.ending:
            self._tick_soon()

    def on_reset(self) -> None:
        """Bring the countdowns up to date with the table."""
        self._review(self._reconcile, {**self._table.live, **self._countdowns, **self._overdue})
        now = self._read_clock()
        self._checkpoint_seconds = FIRST_CHECKPOINT_SECONDS  # more restarts are likely to follow
        self._checkpoint_at = min(self._checkpoint_at, now + FIRST_CHECKPOINT_SECONDS)
        began_at = self._catalog.locks.counters.delayed_at
        if began_at and began_at != self._delay[0]:
            self._delay = began_at, self._now()
            self._check_delay_soon(None)

    def _review(self, visit: Callable[[int], None], numbers: Iterable[int]) -> None:
        self._reviews.append(self._visit_in_steps(visit, [*numbers]))
        if len(self._reviews) == 1:
            self._continue_review()

    def _visit_in_steps(self, visit: Callable[[int], None], numbers: list[int]) -> Iterator[None]:
        for count, number in enumerate(numbers, 1):
            visit(number)
            if not count % LEASES_PER_ENTRY_MAX:
                yield

    def _continue_review(self) -> None:
        for _ in self._reviews[0]:
            self._set_timer("review", 0, self._continue_review)
            return
        self._reviews.popleft()
        if self._reviews:
            self._continue_review()
        else:
            self._rebuild_heap()  # another member's checkpoint can bring a deadline forward
            self._tick_soon()

    def _restart_live(self, number: int) -> None:
        if lease := self._table.find(number):
            self._restart(lease)

    def _reconcile(self, number: int) -> None:
        old = self._countdowns.pop(number, None) or self._overdue.pop(number, None)
        if (lease := self._table.find(number)) is None:
            return
        now = self._read_clock()
        earliest = now + min(REPRIEVE_SECONDS, lease.seconds)
        if old is None or old.renewed_at != lease.renewed_at:
            self.on_renewal(lease)
        elif old.due < earliest and old.reprieves < REPRIEVES_MAX:
            self._countdowns[number] = _Countdown(old.renewed_at, earliest, old.reprieves + 1)
        else:
            due = min(old.due, now + self._find_remaining(lease))
            self._countdowns[number] = replace(old, due=due)

    def _find_remaining(self, lease: LeaseRecord) -> float:
        """Return the seconds that the log leaves a lease, but enough for a holder to reconnect."""
        seconds = lease.seconds * CLOCK_RATE_RATIO_MAX
        return max(seconds - lease.silent_seconds, min(REPRIEVE_SECONDS, seconds))

    def _restart(self, lease: LeaseRecord) -> None:
        due = self._read_clock() + self._find_remaining(lease)
        if lease.id not in self._countdowns:
            self._overdue.pop(lease.id, None)
            heappush(self._heap, (due, lease.id))
            if self._heap[0][1] == lease.id:
                self._tick_soon()
        self._countdowns[lease.id] = _Countdown(lease.renewed_at, due)

    def _rebuild_heap(self) -> None:
        self._heap = [(each.due, number) for number, each in self._countdowns.items()]
        heapify(self._heap)

    def _tick_soon(self) -> None:
        """Bring the next tick forward. A stream of new sessions must not keep postponing it."""
        if not self._is_tick_due:
            self._is_tick_due = True
            self._set_timer("tick", 0, self._tick)

    def _tick(self) -> None:
        self._is_tick_due = False
        if self._paused_at is not None or self._reviews:
            return
        heap, now = self._heap, self._read_clock()
        for _ in range(LEASES_PER_ENTRY_MAX):
            if not heap or heap[0][0] > now:
                break
            self._check(heappop(heap)[1], now)
        self._expire()
        self._checkpoint(now)
        if heap:
            self._set_timer("tick", min(heap[0][0] - now, TICK_SECONDS), self._tick)

    def _check(self, number: int, now: float) -> None:
        if (countdown := self._countdowns.get(number)) is None:
            return
        if countdown.due > now:
            heappush(self._heap, (countdown.due, number))
            return
        del self._countdowns[number]
        if (lease := self._table.live[number]).renewed_at != countdown.renewed_at:
            self._restart(lease)
        elif not self._is_left_alone(lease):
            self._overdue[number] = countdown

    def _is_left_alone(self, lease: LeaseRecord) -> bool:
        """Return True for a session that holds nothing, if its client may still be connected."""
        if lease.holdings:
            return False
        if lease.gateway == self._driver.core.client.id:
            return lease.id in self.connected
        return lease.gateway in self._catalog.participants

    def _expire(self) -> None:
        """Keep only one step's work in flight, since many clients may fall silent at once."""
        has_work = self._overdue or self._table.ending
        if has_work and not self._is_proposing:
            first = islice(self._overdue.items(), LEASES_PER_ENTRY_MAX)
            leases = tuple((number, each.renewed_at) for number, each in first)
            self._propose(Expire(self._catalog.view_index, leases))

    def _checkpoint(self, now: float) -> None:
        """Log the progress of the next few countdowns, if a checkpoint is due or under way."""
        if now >= self._checkpoint_at and not self._unvisited:
            self._unvisited = [*self._countdowns]
            self._checkpoint_seconds = min(2 * self._checkpoint_seconds, CLOCK_CHECKPOINT_SECONDS)
            self._checkpoint_at = now + self._checkpoint_seconds
        if self._is_proposing:
            return
        rows = []
        for _ in range(min(len(self._unvisited), LEASES_PER_ENTRY_MAX)):
            number = self._unvisited.pop()
            lease, countdown = self._table.find(number), self._countdowns.get(number)
            if lease and countdown and self._needs_checkpoints(lease):
                seconds = lease.seconds * CLOCK_RATE_RATIO_MAX - (countdown.due - now)
                if seconds >= lease.silent_seconds + CHECKPOINT_PROGRESS_SECONDS:
                    rows.append((number, countdown.renewed_at, seconds))
        if rows:
            self._propose(LeaseCheckpoint(self._catalog.view_index, tuple(rows)))

    def _needs_checkpoints(self, lease: LeaseRecord) -> bool:
        """Return False for a default session, whose holder needs all of it after an outage."""
        is_long = lease.seconds > self._default_seconds
        return not lease.client or (is_long and bool(lease.holdings))

    def _propose(self, operation: Expire | LeaseCheckpoint) -> None:
        self._is_proposing = True
        # A primary that is partitioned unawares would append this, and commit it after the
        # outage. A read only finishes in the next view then, where the operation is void.
        if not self._driver.stopped.is_set():
            self._driver.read(lambda _: self._submit(operation, self._on_proposed))

    def _on_proposed(self, _unknown: CommitUnknown | None) -> None:
        self._is_proposing = False
        self._tick_soon()

    # -- the lock delay ----------------------------------------------------------------------------

    def _check_delay_soon(self, _unknown: CommitUnknown | None) -> None:
        self._set_timer("delay", 0, self._check_delay)

    def describe_delay(self) -> StoreWait | None:
        """Return the lock delay, if one is in force."""
        counters, (_, seen_at) = self._catalog.locks.counters, self._delay
        if not counters.delayed_at:
            return None
        seconds = max(counters.seconds_max, self._default_seconds) * CLOCK_RATE_RATIO_MAX
        remaining = seen_at + seconds - self._now()
        delay = Condition(Code.LOCK_DELAY)
        return StoreWait("lock-delay", str(delay), max(remaining, 0.0), delay.code.value)

    def _check_delay(self) -> None:
        """End the lock delay once it outlasts the leases that lost entries may have granted."""
        delay = self.describe_delay()
        if delay is None:
            if self._has_logged_delay:
                LOG.info("The lock delay has ended")
            self._has_logged_delay = False
        elif not self._driver.is_synced:
            self._set_timer("delay", TICK_SECONDS, self._check_delay)
        elif delay.seconds_left:
            # Every cluster starts with a delay, which is worth a warning only if a client waits.
            is_routine = self._delay[0] == FOUNDING_INDEX and not self._catalog.locks.queues
            if not (self._has_logged_delay or is_routine):
                LOG.warning("Lock delay of %.0f s: %s", delay.seconds_left, delay.text)
                self._has_logged_delay = True
            self._set_timer("delay", min(delay.seconds_left, TICK_SECONDS), self._check_delay)
        else:
            counters = self._catalog.locks.counters
            end = EndDelay(counters.delayed_at, counters.seconds_max)
            self._submit(end, self._check_delay_soon)

    # -- processes on this host --------------------------------------------------------------------

    def _note_neighbour(self, session: int, origin: ProcessIdentity) -> None:
        if self._scope and origin.scope == self._scope:
            self._neighbours[session] = self._processes.is_running(origin)

    def _poll_neighbours(self) -> None:
        """Evict the sessions of members that have left the view and exited.

        The scope alone is not proof that a process ID refers to this host's processes, because VMs
        cloned from a running one share its boot ID.
        """
        for number, was_seen_running in [*self._neighbours.items()]:
            lease = self._table.find(number)
            if lease is not None and lease.gateway in self._catalog.participants:
                continue
            if lease is None or lease.origin is None:
                del self._neighbours[number]
            elif not (was_seen_running or lease.process[0] == self._driver.me[0]):
                continue
            elif self._processes.has_exited(lease.origin[1]):
                del self._neighbours[number]
                self._submit(Evict(number))
            else:
                self._set_timer("neighbours", EXIT_POLL_SECONDS, self._poll_neighbours)

    def on_client_lost(self, session: int, attempt: int, scope: str, pid: int) -> None:
        """Start counting for a disconnected client, and evict it if its process exits soon.

        The client must have named the same `pid` as the kernel, or that may be the ID of a proxy.
        """
        if self.connected.get(session) != attempt:
            return
        del self.connected[session]
        if (lease := self._table.find(session)) and not lease.holdings:
            self._restart(lease)
        if scope and scope == self._scope:
            self._poll_client(session, pid, CLIENT_EXIT_POLLS_SECONDS)

    def _poll_client(self, session: int, pid: int, pauses: Sequence[float]) -> None:
        if timer := self._timers.pop(session, None):
            timer.cancel()
        if session not in self._table.live:
            return
        if self._processes.has_exited(pid):
            self._submit(Evict(session))
        elif pauses:
            poll = partial(self._poll_client, session, pid, pauses[1:])
            self._set_timer(session, pauses[0], poll)


class _Countdown(Struct, frozen=True, gc=False):
    renewed_at: int
    due: float
    reprieves: int = 0


class Renewals:
    """The renewals that are waiting at one member. Its gateways limit their number.

    A renewal is an entry that overtakes the member's unsent operations. A lagging member would
    execute it too late for the holder, so it asks the primary to log the renewal and to report the
    outcome. That exchange goes through the group, because the link from the primary is full of
    entries. A member may not know yet that it lags, so it also asks whenever its own entry is late
    (a hedged request; Dean and Barroso, "The Tail at Scale", 2013).

    Either way, the holder's answer comes from a member that has executed an entry which was logged
    after the holder sent its request. The four rules of mutual exclusion need no more than that.
    """

    def __init__(self, driver: ReplicaDriver, table: LeaseTable) -> None:
        self._driver, self._table = driver, table
        self._loop = asyncio.get_running_loop()
        self._queue: list[tuple[int, RenewalCallback]] = []
        self._sent_at, self._count = -inf, 0
        self._timer: asyncio.Handle | None = None
        self._is_awaited = False
        """Whether one of the queued renewals is not routine."""
        self._seen_at: dict[int, float] = {}
        self._waiting: dict[_BatchId, tuple[_RenewalRequest, tuple[RenewalCallback, ...]]] = {}
        self._logged: set[_BatchId] = set()
        """The batches of any member that this one has submitted and not yet executed."""
        driver.on_note = self._on_note

    def renew(self, lease: LeaseRecord, callback: RenewalCallback) -> None:
        """Renew a lease. This hardly waits for earlier ones, or an expiry could overtake it."""
        if not self._queue:
            due = max(self._loop.time(), self._sent_at + RENEWAL_SPACING_SECONDS)
            self._timer = self._loop.call_at(due, self._flush)
        self._queue.append((lease.id, callback))
        if not (self._is_routine(lease) or self._is_awaited):
            self._is_awaited = True
            self._loop.call_soon(self._hurry)

    def _is_routine(self, lease: LeaseRecord) -> bool:
        """Note a renewal, and return True if it keeps to the schedule of a client's keeper.

        Any other has a caller who is waiting for it, or is overdue.
        """
        if len(self._seen_at) > 2 * len(self._table.live) + STALE_COUNTDOWNS_MAX:
            self._seen_at = {x: at for x, at in self._seen_at.items() if x in self._table.live}
        last, self._seen_at[lease.id] = (
            self._seen_at.get(lease.id, -inf),
            (now := self._loop.time()),
        )
        low, high = ROUTINE_INTERVALS
        return low <= (now - last) * RENEWALS_PER_LEASE / lease.seconds <= high

    def _hurry(self) -> None:
        """Skip the spacing for callers, one entry at a time, so that they cannot starve writes."""
        if self._is_awaited and self._timer and not self._waiting:
            self._is_awaited = False
            if len(dict(self._queue)) == len(self._queue):  # one who waits sends no second renewal
                self._timer.cancel()
                self._flush()

    def _flush(self) -> None:
        core, self._timer, self._is_awaited = self._driver.core, None, False
        queue, self._queue, self._sent_at = self._queue, [], self._loop.time()
        for start in range(0, len(queue), LEASES_PER_ENTRY_MAX):
            leases, callbacks = zip(*queue[start : start + LEASES_PER_ENTRY_MAX], strict=True)
            self._count += 1
            request = _RenewalRequest((core.client.id, self._count), core.state.cluster, leases)
            self._waiting[request.id] = request, callbacks
            self._keep_trying(request)

    def _keep_trying(self, request: _RenewalRequest) -> None:
        if request.id in self._waiting:
            self._loop.call_later(HEDGE_SECONDS, self._keep_trying, request)
            self._attempt(request)

    def on_status(self) -> None:
        """Try again without delay, because the member may have joined a view or stopped."""
        for request, _ in self._waiting.values():
            if request.id not in self._logged:
                self._loop.call_soon(self._attempt, request)

    def _attempt(self, request: _RenewalRequest) -> None:
        driver = self._driver
        if driver.stopped.is_set():
            self._finish(_RenewalAnswer(request.id, {}), CommitUnknown("the member has stopped"))
        elif not (driver.core.is_behind or request.id in self._logged):
            self._log(request)
        elif not (driver.core.is_primary or driver.is_blocked or driver.storage_error):
            driver.send_note(msgpack.encode(request))

    def _log(self, request: _RenewalRequest) -> None:
        self._logged.add(request.id)
        operation = encode_operation(Renewal(request.leases))
        self._driver.submit_urgent(operation, partial(self._on_executed, request))

    def _on_executed(self, request: _RenewalRequest, unknown: CommitUnknown | None) -> None:
        self._logged.remove(request.id)
        live = filter(None, map(self._table.find, request.leases))
        answer = _RenewalAnswer(request.id, {lease.id: [*lease.notices] for lease in live})
        if request.id[0] == self._driver.client_id:
            self._finish(answer, unknown)
        elif unknown is None:
            self._driver.send_note(msgpack.encode(answer))

    def _finish(self, answer: _RenewalAnswer, unknown: CommitUnknown | None) -> None:
        if answer.id in self._waiting:
            request, callbacks = self._waiting.pop(answer.id)
            for lease, callback in zip(request.leases, callbacks, strict=True):
                callback(answer.notices.get(lease), unknown)
            self._hurry()

    def _on_note(self, data: bytes) -> None:
        core = self._driver.core
        try:
            note = _decode_note(data)
        except (DecodeError, UnicodeError, RecursionError):
            core.counters["malformed_messages"] += 1
            return
        if isinstance(note, _RenewalAnswer):
            self._finish(note, None)
        # The primary of another cluster in this group would answer for the wrong leases.
        elif core.is_primary and note.cluster == core.state.cluster and note.id not in self._logged:
            self._log(note)


class _RenewalRequest(Struct, frozen=True, array_like=True, tag=0):
    id: _BatchId
    cluster: bytes
    leases: Annotated[tuple[int, ...], Meta(max_length=LEASES_PER_ENTRY_MAX)]


class _RenewalAnswer(Struct, frozen=True, array_like=True, tag=1):
    id: _BatchId
    notices: dict[int, Notices]
    """It leaves out the leases that have ended."""


_decode_note: Final = msgpack.Decoder(_RenewalRequest | _RenewalAnswer).decode
