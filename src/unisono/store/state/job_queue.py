"""The state machine of a `Queue`.

A job is ready, delayed, reserved or failed. Ready jobs are handed out by priority, and then in the
order of their *places*. A job's place is its ID until it is handed back. It then moves to the back,
or else one that always returns would starve those behind it.

A delayed job's timer makes it ready, and a reserved job's timer is its deadline. A reservation is
named by the consumer's lease and a ticket of the consumer's choice, so that it can be released even
if the reply has never arrived. An acknowledgement names only the job, and is a `discard`.

An attempt is *interrupted* if its consumer dies or is cancelled. That is rarely the job's fault, so
interruptions are counted apart from failures, and have their own back-off.

A job may have a *key*, which it holds while it is ready, delayed or reserved. No other job can then
be added with that key. A failed job keeps its key without holding it, so that a retry can check it.

The indexes are not rolled back, so each command validates its arguments before it changes anything.
"""

from collections.abc import Callable, Iterator
from functools import partial
from hashlib import sha256
from heapq import merge, nsmallest
from itertools import chain, groupby, islice, takewhile
from operator import itemgetter
from struct import Struct, calcsize
from typing import Final, NamedTuple, Self

from unisono._base.errors import QuotaExceeded, UsageError
from unisono.store import limits
from unisono.store.state.commands import ObjectState, command, query
from unisono.store.state.leases import LeaseTable
from unisono.store.state.tables import NUMBER_BYTES, KeyTable, NumberTable, SortedList
from unisono.store.state.timers import DUE, TIMER_COLUMNS, Timer, Timers
from unisono.store.wire.calls import JobPage, JobRow, QueueCalls, as_row
from unisono.store.wire.keys import (
    StoredKey,
    decode_key_for_display,
    validate_key,
    validate_number,
    validate_ttl,
)
from unisono.store.wire.values import decode_for_display

READY, DELAYED, RESERVED, FAILED = range(4)
_STATE_NAMES: Final = "ready", "delayed", "reserved", "dead"
JOB_OVERHEAD_BYTES: Final = 40
"""The approximate memory that a job occupies in the indexes."""
_MOVED_JOB_BYTES: Final = 100
_ERROR_BYTES_AT_QUOTA: Final = 40
_PAUSE_MS_MIN: Final = 1_000
_LAYOUT: Final = Struct("<BBIQQQIIB?QQ")
_PLACE_AT: Final = NUMBER_BYTES + calcsize("<BBIQQ")
_get_lane_and_place: Final = itemgetter(
    NUMBER_BYTES, NUMBER_BYTES + 1, slice(_PLACE_AT, _PLACE_AT + NUMBER_BYTES)
)


class Row(NamedTuple):
    """What a queue stores about a job besides its value."""

    state: int
    priority: int
    attempts: int
    backoff_ms: int
    due_at: int
    """When its first attempt was due, in seconds since the epoch. It is for monitoring only."""
    place: int = 0
    """Its place if it has moved to the back. That is an ID that no job of the queue gets."""
    attempt: int = 0
    """The number of attempts that have begun."""
    interruptions: int = 0
    crashes: int = 0
    """The interruptions while it was running, which are the only ones that it may have caused."""
    is_running: bool = False
    """Whether its consumer is known to work on it, as opposed to holding it for later."""
    lease: int = 0
    ticket: int = 0
    error: bytes = b""

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Return the row that `encode` has encoded."""
        return tuple.__new__(cls, (*_LAYOUT.unpack_from(data), data[_LAYOUT.size :]))

    def encode(self) -> bytes:
        """Return the row as it is stored."""
        return _LAYOUT.pack(*self[:-1]) + self.error

    def ready(self) -> Self:
        """Return this row as it is when the job can be reserved."""
        return self._replace(state=READY, is_running=False, lease=0, ticket=0)

    @property
    def pause_ms(self) -> int:
        """The back-off after the current attempt."""
        return _back_off(self.backoff_ms, self.attempt - self.interruptions)


def _back_off(first_ms: int, number: int) -> int:
    doubled = first_ms << min(number - 1, 32)
    return max(first_ms, min(doubled, limits.JOB_BACKOFF_SECONDS_MAX * 1000))


def _hash(salt: int, job: int) -> int:
    return int.from_bytes(sha256(b"%d %d" % (job, salt)).digest())


def _find_interruption_pause_ms(job: int, row: Row) -> int:
    """Return the back-off that keeps a job from killing one process after another.

    It grows only for a job that was running: one that is held for later, perhaps for days, sees
    many unrelated deaths. It has "equal jitter" (Brooker, Exponential Backoff and Jitter, 2015), or
    the jobs beside the culprit would return and die with it each time.
    """
    number = row.crashes - limits.JOB_PROMPT_RETURNS_MAX if row.is_running else 1
    half = _back_off(_PAUSE_MS_MIN, max(number, 1)) // 2
    return half + _hash(row.interruptions, job) % half


class JobCounts(NamedTuple):
    """The number of jobs in each state."""

    ready: int = 0
    delayed: int = 0
    reserved: int = 0
    dead: int = 0
    due_at: int | None = None
    """The earliest `Row.due_at` of the first ready job of each priority, if there is one."""


class JobIndexes:
    """What each replica derives from the rows."""

    __slots__ = ("_lanes", "counts", "moved", "tickets")

    def __init__(self) -> None:
        self._lanes: list[dict[int, SortedList]] = [{} for _ in _STATE_NAMES]
        """The places of waiting jobs and the IDs of the others. Only ready ones have priorities."""
        self.moved: dict[int, int] = {}
        """The waiting jobs whose place is not their ID, by place."""
        self.counts = [0] * len(_STATE_NAMES)
        self.tickets: dict[int, dict[int, int]] = {}
        """The reserved jobs, by lease and ticket."""

    def list_lanes(self, state: int, start: int = 0) -> Iterator[Iterator[int]]:
        """Return the ascending entries from `start` on for each priority, the highest first."""
        lanes = self._lanes[state]
        return (lanes[priority].starting_at(start) for priority in sorted(lanes, reverse=True))

    def list_jobs(self, state: int) -> Iterator[int]:
        """Return the jobs of a state. Ready ones are in the order in which they are handed out."""
        return map(self.find_job, chain.from_iterable(self.list_lanes(state)))

    def find_job(self, entry: int) -> int:
        """Return the job for an entry of a lane."""
        return self.moved.get(entry, entry)

    def add(self, job: int, row: Row) -> None:
        """Index a row."""
        if row.place and row.state in (READY, DELAYED):
            self.moved[row.place], job = job, row.place
        self.add_many(row.state, row.priority, [job])
        if row.state == RESERVED:
            self.tickets.setdefault(row.lease, {})[row.ticket] = job

    def remove(self, job: int, row: Row) -> None:
        """Undo `add`."""
        if row.state == RESERVED:
            self.remove_tickets(row.lease, [row.ticket])
        else:
            entry = row.place if self.moved.pop(row.place, None) else job
            self._remove_many(row.state, row.priority, [entry])

    def add_many(self, state: int, priority: int, jobs: list[int]) -> None:
        """Index ascending jobs of one state and priority."""
        lanes, key = self._lanes[state], priority if state == READY else 0
        if key not in lanes:
            lanes[key] = SortedList()
        lanes[key].add_many(jobs)
        self.counts[state] += len(jobs)

    def _remove_many(self, state: int, priority: int, jobs: list[int]) -> None:
        lanes, key = self._lanes[state], priority if state == READY else 0
        lanes[key].remove_many(jobs)
        if not lanes[key]:
            del lanes[key]
        self.counts[state] -= len(jobs)

    def add_tickets(self, lease: int, tickets: list[int]) -> list[int]:
        """Index the next ready job as reserved for each ticket, and return those jobs."""
        lanes, reserved = self._lanes[READY], list[int]()
        while len(reserved) < len(tickets):
            priority = max(lanes)
            jobs = [*islice(lanes[priority].starting_at(0), len(tickets) - len(reserved))]
            self._remove_many(READY, priority, jobs)
            if self.moved:
                jobs = [*map(self.moved.pop, jobs, jobs)]
            self.add_many(RESERVED, priority, sorted(jobs))
            reserved += jobs
        self.tickets.setdefault(lease, {}).update(zip(tickets, reserved, strict=True))
        return reserved

    def remove_tickets(self, lease: int, tickets: list[int]) -> None:
        """Remove the job of each ticket from the indexes."""
        held = self.tickets[lease]
        self._remove_many(RESERVED, 0, [*map(held.pop, tickets)])
        if not held:
            del self.tickets[lease]


def _validate_numbers(name: str, numbers: list[int]) -> None:
    if {*map(type, numbers)} != {int} or len({*numbers}) < len(numbers):
        raise UsageError(f"the {name}s must be distinct numbers")
    validate_number(name, min(numbers), 0)
    validate_number(name, max(numbers), 0)


def _begin_attempt(
    data: bytes, lease: int, is_running: bool
) -> tuple[Callable[[int], bytes], bytes, int, str]:
    """Prepare the next attempt of all jobs with one row, such as new ones with the same options.

    Return the encoder of the row up to its ticket, the rest of the row, the attempt and the error.
    """
    old = Row.decode(data)
    options = old.priority, old.attempts, old.backoff_ms, old.due_at, old.place
    head = RESERVED, *options, old.attempt + 1, old.interruptions, old.crashes, is_running, lease
    text = old.error.decode(errors="ignore")
    return partial(_LAYOUT.pack, *head), old.error, old.attempt + 1, text


class QueueState(ObjectState):
    """A `Queue` as the members see it. The values of its jobs are encoded."""

    __slots__ = ("indexes",)
    kind = QueueCalls.kind
    timers: Timers[int]

    def __init__(self, leases: LeaseTable, floor: int) -> None:
        super().__init__(leases, floor)
        self._items = NumberTable(self._journal)
        self._rows = NumberTable(self._journal, TIMER_COLUMNS, ranked=(DUE,))
        self._keys = NumberTable(self._journal)
        """The packed key of each job that has one. An empty table adds nothing to an image."""
        self._key_holders = KeyTable(self._journal)
        """The packed ID of the job that holds each key."""
        self.timers = Timers(self._journal, floor, self._rows)
        self._parts = (self.timers,)
        self.last_id = 0
        self._jobs_max: int | None = None
        self._bytes_max: int | None = None
        self.indexes = JobIndexes()

    def measure(self) -> int:
        """Return the approximate memory of the jobs and their timers."""
        size = self._items.memory_bytes + self._rows.memory_bytes
        size += self._keys.memory_bytes + self._key_holders.memory_bytes
        size += _MOVED_JOB_BYTES * len(self.indexes.moved)
        return size + JOB_OVERHEAD_BYTES * len(self._items) + self.timers.measure()

    def check_invariants(self) -> None:
        """Assert that the size, the indexes and the timers agree with the rows."""
        for part in self._items, self._rows, self._keys, self._key_holders, self.timers:
            part.check_invariants()
        rows, indexes = {job: self._row(job) for job in self._rows}, self.indexes
        for state in range(len(_STATE_NAMES)):
            expected = {job for job, row in rows.items() if row.state == state}
            jobs = {*indexes.list_jobs(state)}
            assert jobs == expected, "a job would be lost, or have two consumers"
            assert indexes.counts[state] == len(expected), "monitoring would misreport the backlog"
        held = {job: (x.lease, x.ticket) for job, x in rows.items() if x.state == RESERVED}
        tickets = indexes.tickets.items()
        assert held == {job: (lease, n) for lease, own in tickets for n, job in own.items()}, (
            "a reservation would outlive its lease"
        )
        for job in indexes.list_jobs(DELAYED):
            assert self.timers.find(job), "a delayed job would never become ready"
        assert rows.keys() >= self._keys.keys(), "the key of a deleted job would use memory forever"
        live = {job: self._key(job) for job in self._keys if rows[job].state != FAILED}
        assert live == {NumberTable.unpack(job): key for key, job in self._key_holders.items()}, (
            "two jobs would share a key, or a key would never be free again"
        )

    def find_last_number(self) -> int:
        """Return the highest serial number of a timer. The catalog remembers the last job."""
        return self.timers.serial

    def index_loaded(self, attribute: str, entries: list[bytes]) -> None:
        """Index rows that have been loaded from an image."""
        for (state, priority, place), run in groupby(
            entries if attribute == "_rows" else (), _get_lane_and_place
        ):
            jobs = [*map(NumberTable.unpack, run)]
            if state == RESERVED or any(place):
                for job in jobs:
                    self.indexes.add(job, self._row(job))
            else:
                self.indexes.add_many(state, priority, jobs)

    def describe(self, job: int) -> tuple[int, bytes, int, str]:
        """Return a job's ID, value, attempt and last error."""
        row = self._row(job)
        return job, self._items[job], row.attempt, row.error.decode(errors="ignore")

    def summarize(self) -> JobCounts:
        """Count the jobs, without visiting them."""
        ready, delayed, reserved, dead = self.indexes.counts
        lanes = self.indexes.list_lanes(READY) if ready else ()
        times = [self._row(self.indexes.find_job(next(lane))).due_at for lane in lanes]
        return JobCounts(ready, delayed, reserved, dead, min(times, default=None))

    def export(self) -> Iterator[dict[str, object]]:
        """Return the ID, state, attempt, last error, value and any key of each job."""
        for job, data, attempt, error in map(self.describe, self._items):
            yield {
                "id": job,
                "state": _STATE_NAMES[self._row(job).state],
                "attempt": attempt,
                "error": error or None,
                "value": decode_for_display(data),
                **({"key": decode_key_for_display(self._key(job))} if job in self._keys else {}),
            }

    def _row(self, job: int) -> Row:
        return Row.decode(self._rows[job])

    def _key(self, job: int) -> StoredKey:
        return KeyTable.unpack(self._keys[job])

    def _move_key(self, job: int, old_state: int, new_state: int | None) -> None:
        """Let a job hold its key, if any, only until it fails or is deleted (state None)."""
        if job not in self._keys:
            return
        if old_state != FAILED and new_state in (FAILED, None):
            del self._key_holders[self._key(job)]
        if new_state is None:
            del self._keys[job]
        elif old_state == FAILED:
            self._key_holders[self._key(job)] = NumberTable.pack(job)

    def _move(self, job: int, old: Row, new: Row | None, timer_ms: int | None = None) -> None:
        """Replace a job's row and timer. Without a new row, delete the job."""
        self.indexes.remove(job, old)
        if old.lease:
            self.leases.detach(old.lease)
        self.timers.set(job, timer_ms, self._context.token_base)
        self._move_key(job, old.state, None if new is None else new.state)
        if new is None:
            del self._items[job], self._rows[job]
            return
        self._rows[job] = new.encode()
        self.indexes.add(job, new)

    def _requeue(self, job: int, old: Row, new: Row, pause_ms: int | None) -> None:
        """End a reservation. The job is ready after the pause, or has failed if that is None."""
        state = FAILED if pause_ms is None else DELAYED if pause_ms else READY
        self._move(job, old, new.ready()._replace(state=state), pause_ms or None)

    def _send_back(self, job: int, old: Row, new: Row, pause_ms: int | None) -> None:
        """Call `_requeue`, and place the job behind all that have been put so far."""
        self.last_id += 1
        self._requeue(job, old, new._replace(place=self.last_id), pause_ms)

    # -- queries -----------------------------------------------------------------------------------

    @query(QueueCalls.count)
    def count(self, reserved: bool = True) -> int:
        """Return the number of jobs that have not failed, with or without the reserved ones."""
        counts = self.indexes.counts
        return len(self._items) - counts[FAILED] - (0 if reserved else counts[RESERVED])

    @query(QueueCalls.value)
    def value(self, lease: int, ticket: int) -> bytes | None:
        """Return the value of a reserved job, or None if the reservation has ended."""
        validate_number("lease", lease, 0)
        validate_number("ticket", ticket, 0)
        job = self.indexes.tickets.get(lease, {}).get(ticket)
        return None if job is None else self._items[job]

    @query(QueueCalls.waiting)
    def waiting(self, start: int) -> JobPage:
        """Return some ready or delayed jobs, and the `start` of the next page or None."""
        return self._read_page(start, READY, DELAYED)

    @query(QueueCalls.reserved)
    def reserved(self, start: int) -> JobPage:
        """Return some reserved jobs, and the `start` of the next page or None."""
        return self._read_page(start, RESERVED)

    @query(QueueCalls.failed)
    def failed(self, start: int) -> JobPage:
        """Return some failed jobs, and the `start` of the next page or None."""
        return self._read_page(start, FAILED)

    def _read_page(self, start: int, *states: int) -> JobPage:
        validate_number("start", start, 0)
        lanes = [lane for state in states for lane in self.indexes.list_lanes(state, start)]
        entries, rows, size = merge(*lanes), list[JobRow](), 0
        jobs = map(self.indexes.find_job, entries)
        for row in map(self.describe, islice(jobs, limits.JOB_PAGE_ROWS)):
            rows.append(row)
            if (size := size + len(row[1])) >= limits.JOB_PAGE_BYTES:
                break
        return as_row((rows, next(entries, None)))

    # -- producers ---------------------------------------------------------------------------------

    def append(self, values: list[bytes], row: Row) -> list[int]:
        """Add jobs that have the same row, and return their IDs, which rise across restores."""
        first = max(self.last_id, self._context.last_job, self._context.token_base) + 1
        jobs = [*range(first, first + len(values))]
        self._items.extend(jobs, values)
        self._rows.extend(jobs, [row.encode()] * len(jobs))
        self.last_id = first + len(jobs) - 1
        self.indexes.add_many(row.state, row.priority, jobs)
        return jobs

    def _enqueue(
        self,
        values: list[bytes],
        delay_ms: int,
        attempts: int,
        backoff_ms: int,
        priority: int = 0,
        *,
        is_limited: bool = True,
        key_bytes: int = 0,
    ) -> list[int]:
        if set(map(type, values)) != {bytes}:
            raise UsageError("the values of a queue must be encoded")
        validate_ttl(delay_ms, 0)
        validate_ttl(backoff_ms, 0)
        validate_number("attempts", attempts, 1, limits.JOB_ATTEMPTS_MAX)
        validate_number("priority", priority, 0, limits.JOB_PRIORITY_MAX)
        self._require_room(JOB_OVERHEAD_BYTES)
        if is_limited and (self._jobs_max, self._bytes_max) != (None, None):
            self._check_limits(values, key_bytes)
        state, due_at = DELAYED if delay_ms else READY, self._context.time + delay_ms // 1000
        jobs = self.append(values, Row(state, priority, attempts, backoff_ms, due_at))
        for job in jobs if delay_ms else ():
            self.timers.set(job, delay_ms, self._context.token_base)
        return jobs

    def _check_limits(self, values: list[bytes], key_bytes: int) -> None:
        size = self._items.size_bytes + self._rows.size_bytes - 2 * NUMBER_BYTES * len(self._items)
        size += sum(map(len, values)) + _LAYOUT.size * len(values)
        size += self._keys.size_bytes - NUMBER_BYTES * len(self._keys) + key_bytes
        for unit, total, limit in (
            ("jobs", len(self._items) + len(values), self._jobs_max),
            ("bytes", size, self._bytes_max),
        ):
            if limit is not None and total > limit:
                raise QuotaExceeded(
                    f"the queue is full: it would have {total} {unit} (maximum {limit}), "
                    f"including {self.indexes.counts[FAILED]} dead letters"
                )

    def _put_all(self, values: list[bytes], *options: list[int]) -> list[int]:
        if any(set(map(type, each)) != {int} or len({*each}) > 1 for each in options):
            raise UsageError("the jobs have different options")
        return self._enqueue(values, *(each[0] for each in options))

    @command(QueueCalls.put, bulk=_put_all)
    def put(
        self, value: bytes, delay_ms: int, attempts: int, backoff_ms: int, priority: int = 0
    ) -> int:
        """Add a job, and return its ID."""
        return self._enqueue([value], delay_ms, attempts, backoff_ms, priority)[0]

    @command(QueueCalls.follow_up)
    def follow_up(
        self, value: bytes, delay_ms: int, attempts: int, backoff_ms: int, priority: int
    ) -> int:
        """Add the next step of a job. If a backlog could refuse it, that would never drain."""
        return self._enqueue([value], delay_ms, attempts, backoff_ms, priority, is_limited=False)[0]

    def _enqueue_with_key(
        self, key: StoredKey, value: bytes, *options: int, is_limited: bool
    ) -> tuple[int, bool]:
        validate_key(key)
        if holder := self._key_holders.read(key):  # this needs no room, so no limit applies
            return as_row((NumberTable.unpack(holder), False))
        packed = KeyTable.pack(key)
        (job,) = self._enqueue([value], *options, is_limited=is_limited, key_bytes=len(packed))
        self._keys[job], self._key_holders[key] = packed, NumberTable.pack(job)
        return as_row((job, True))

    @command(QueueCalls.put_with_key)
    def put_with_key(
        self,
        key: StoredKey,
        value: bytes,
        delay_ms: int,
        attempts: int,
        backoff_ms: int,
        priority: int,
    ) -> tuple[int, bool]:
        """Add a job unless one holds `key`. Return the holder's ID, and whether it is new."""
        options = delay_ms, attempts, backoff_ms, priority
        return self._enqueue_with_key(key, value, *options, is_limited=True)

    @command(QueueCalls.follow_up_with_key)
    def follow_up_with_key(
        self,
        key: StoredKey,
        value: bytes,
        delay_ms: int,
        attempts: int,
        backoff_ms: int,
        priority: int,
    ) -> tuple[int, bool]:
        """Act like `put_with_key`, with the exemptions of `follow_up`."""
        options = delay_ms, attempts, backoff_ms, priority
        return self._enqueue_with_key(key, value, *options, is_limited=False)

    @command(QueueCalls.set_limits)
    def set_limits(self, jobs_max: int | None, bytes_max: int | None) -> None:
        """Change the limits that apply to new jobs."""
        for name, limit in ("jobs_max", jobs_max), ("bytes_max", bytes_max):
            if limit is not None:
                validate_number(name, limit, 0)
        self._require_room(self._context.creation_bytes)
        self._jobs_max, self._bytes_max = jobs_max, bytes_max

    @command(QueueCalls.retry)
    def retry(self, job: int) -> bool:
        """Make a failed job ready again. Return False if there is none, or its key is held."""
        validate_number("the job's ID", job, 0)
        if job not in self._rows or (row := self._row(job)).state != FAILED:
            return False
        if job in self._keys and self._key(job) in self._key_holders:
            return False
        new = row._replace(attempt=0, interruptions=0, crashes=0)
        self._move(job, row, new._replace(state=READY, due_at=self._context.time))
        return True

    def _discard_all(self, jobs: list[int]) -> list[bool]:
        held = self.indexes.tickets.get(lease := self._context.lease, {})
        _validate_numbers("job", jobs)
        tickets = [_LAYOUT.unpack_from(data)[-1] for data in self._rows.read_many(jobs)]
        if jobs != [*map(held.get, tickets)]:
            raise UsageError("the caller does not hold all of the jobs")
        self.indexes.remove_tickets(lease, tickets)
        self.timers.on_deleted(self._rows.delete_many(jobs))
        self._items.delete_many(jobs)
        for job in jobs if self._keys else ():
            self._move_key(job, RESERVED, None)
        self.leases.detach(lease)
        return [True] * len(jobs)

    @command(QueueCalls.discard, bulk=_discard_all)
    def discard(self, job: int) -> bool:
        """Delete a job in any state. Return False if there is none.

        If an acknowledgement needed the reservation, a job that outlasts its lease or deadline
        would pass from one consumer to the next, and succeed again and again.
        """
        validate_number("the job's ID", job, 0)
        if job not in self._rows:
            return False
        self._move(job, self._row(job), None)
        return True

    @command(QueueCalls.purge)
    def purge(self, has_failed: bool, last: int | None) -> tuple[int, int | None]:
        """Delete some failed jobs, or else some that are ready or delayed, up to the ID `last`.

        Return their number, and the `last` for the next step, or None if no job is left. Without
        that bound, a purge would not end while producers keep up with it.
        """
        last = self.last_id if last is None else last
        validate_number("the job's ID", last, 0)
        states = (FAILED,) if has_failed else (READY, DELAYED)
        lanes = chain.from_iterable(map(self.indexes.list_lanes, states))
        entries = chain.from_iterable(takewhile(last.__ge__, lane) for lane in lanes)
        found = map(self.indexes.find_job, entries)
        jobs = [*islice(found, limits.JOBS_PER_STEP_MAX - self._context.keys_swept)]
        has_more = any(found)
        self._context.keys_swept += len(jobs)
        for job in jobs:
            self._move(job, self._row(job), None)
        return as_row((len(jobs), last if has_more else None))

    # -- consumers ---------------------------------------------------------------------------------

    def _find_reserved(self, ticket: int) -> int:
        validate_number("ticket", ticket, 0)
        return self.indexes.tickets.get(self._context.lease, {}).get(ticket, 0)

    def _reserve(
        self, tickets: list[int], deadline_ms: int | None, is_running: bool
    ) -> list[JobRow]:
        """Reserve a job for as many of the tickets as possible."""
        _validate_numbers("ticket", tickets)
        if deadline_ms is not None:
            validate_ttl(deadline_ms, 1)
        held = self.indexes.tickets.get(self._context.lease, {}).keys()
        if not held.isdisjoint(tickets):
            raise UsageError("a ticket is already in use")
        tickets = tickets[: self.indexes.counts[READY]]
        if len(held) + len(tickets) > (limit := limits.RESERVATIONS_PER_LEASE_MAX):
            raise QuotaExceeded(f"too many jobs reserved by one connection (maximum {limit})")
        return self._hand_out(tickets, deadline_ms, is_running) if tickets else []

    def _hand_out(
        self, tickets: list[int], deadline_ms: int | None, is_running: bool
    ) -> list[JobRow]:
        """Reserve ready jobs, and return what `describe` does, with None for a large value."""
        self.leases.attach(lease := self._context.lease)
        jobs = self.indexes.add_tickets(lease, tickets)
        stored = self._rows.read_many(jobs)
        values = self._items.read_many(jobs, limits.JOB_INLINE_BYTES_MAX + 1)
        rows, results = [], []
        templates = {data: _begin_attempt(data, lease, is_running) for data in {*stored}}
        for job, ticket, data, value in zip(jobs, tickets, stored, values, strict=True):
            pack, error, attempt, text = templates[data]
            rows.append(pack(ticket) + error)
            is_small = len(value) <= limits.JOB_INLINE_BYTES_MAX
            results.append(as_row((job, value if is_small else None, attempt, text)))
        self._rows.replace_many(jobs, rows)
        if deadline_ms is not None:
            self.timers.add_many(jobs, deadline_ms, self._context.token_base)
        return results

    def _reserve_all(self, tickets: list[int], deadlines: list[int | None]) -> list[JobRow | None]:
        if len({*map(type, deadlines)}) > 1 or deadlines.count(deadlines[0]) < len(deadlines):
            raise UsageError("the reservations have different deadlines")
        results = self._reserve(tickets, deadlines[0], is_running=True)
        return results + [None] * (len(tickets) - len(results))

    @command(QueueCalls.reserve, bulk=_reserve_all)
    def reserve(self, ticket: int, deadline_ms: int | None) -> JobRow | None:
        """Reserve the next ready job to run it now, or return None if there is none."""
        return next(iter(self._reserve([ticket], deadline_ms, is_running=True)), None)

    @command(QueueCalls.take)
    def take(self, tickets: list[int], deadline_ms: int | None) -> list[JobRow]:
        """Reserve up to one job for each ticket. The caller may hold them for later."""
        if type(tickets) is not list or len(tickets) > limits.JOBS_PER_STEP_MAX:
            raise UsageError(f"expected a list of up to {limits.JOBS_PER_STEP_MAX} tickets")
        return self._reserve(tickets, deadline_ms, is_running=False)

    @command(QueueCalls.release)
    def release(
        self, ticket: int, delay_ms: int = 0, error: bytes = b"", keeps_place: bool = True
    ) -> None:
        """End a reservation without counting its attempt."""
        error = self._trim_error(error)
        validate_ttl(delay_ms, 0)
        if job := self._find_reserved(ticket):
            row = self._row(job)
            new = row._replace(attempt=row.attempt - 1, error=error or row.error)
            (self._requeue if keeps_place else self._send_back)(job, row, new, delay_ms)

    @command(QueueCalls.fail)
    def fail(self, ticket: int, error: bytes, is_interrupted: bool) -> None:
        """End the current attempt of a reserved job with an error."""
        error = self._trim_error(error)
        if job := self._find_reserved(ticket):
            (self._interrupt if is_interrupted else self._end_attempt)(job, error)

    @command(QueueCalls.postpone)
    def postpone(self, ticket: int, error: bytes) -> None:
        """End an attempt that has failed through no fault of its job, and allow one more instead.

        Otherwise, a full store would turn its whole backlog into dead letters, which keep it full.
        """
        error = self._trim_error(error)
        if not (job := self._find_reserved(ticket)):
            return
        old = self._row(job)
        if 1 < old.attempts < limits.JOB_ATTEMPTS_MAX:  # with one attempt, a job runs at most once
            new = old._replace(attempts=old.attempts + 1, error=error)
            self._send_back(job, old, new, max(old.pause_ms, _PAUSE_MS_MIN))
        else:
            self._end_attempt(job, error)

    def _trim_error(self, error: bytes) -> bytes:
        if type(error) is not bytes:
            raise UsageError(f"the error must be bytes, got {type(error).__name__}")
        size = _ERROR_BYTES_AT_QUOTA if self._context.is_full else limits.JOB_ERROR_BYTES_MAX
        return error[:size]

    def _end_attempt(self, job: int, error: bytes) -> None:
        old = self._row(job)
        is_last = old.attempt - old.interruptions >= old.attempts
        self._send_back(job, old, old._replace(error=error), None if is_last else old.pause_ms)

    def _interrupt(self, job: int, error: bytes) -> None:
        old = self._row(job)
        crashes = old.crashes + old.is_running
        new = old._replace(error=error, interruptions=old.interruptions + 1, crashes=crashes)
        # With one attempt, a job runs at most once.
        if crashes >= limits.JOB_INTERRUPTIONS_MAX or old.attempts == 1:
            self._send_back(job, old, new, None)
        elif new.interruptions > limits.JOB_PROMPT_RETURNS_MAX:
            self._send_back(job, old, new, _find_interruption_pause_ms(job, new))
        else:
            self._requeue(job, old, new, 0)

    # -- timers and leases -------------------------------------------------------------------------

    def _on_due(self, due: list[tuple[Timer, int]]) -> None:
        """Handle the timers. They have no renewals to lose, so a restore does not restart them."""
        for _, job in due:
            if (row := self._row(job)).state == RESERVED:
                self._end_attempt(job, b"the deadline has passed")
            else:
                self._move(job, row, row.ready())

    def list_leases(self) -> list[int]:
        """Return the leases that have reserved jobs."""
        return [*self.indexes.tickets]

    def has_lease(self, lease: int) -> bool:
        """Return True if `lease` has reserved a job."""
        return lease in self.indexes.tickets

    def _remove_holdings(self, lease: int, count_max: int) -> int:
        jobs = nsmallest(count_max, self.indexes.tickets.get(lease, {}).values())
        # In an unchanging order, the jobs behind one that kills its consumers would never begin.
        for job in sorted(jobs, key=partial(_hash, self.last_id)):
            self._interrupt(job, b"the consumer's lease has ended")
        return len(jobs)
