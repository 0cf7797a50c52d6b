"""The state machine of a `Queue`.

A job is ready, delayed, reserved or failed. Ready jobs are handed out in the order of their IDs. A
delayed job's timer makes it ready, and a reserved job's timer is its deadline. A reservation is
named by the consumer's lease and a ticket of the consumer's choice, so that it can be released even
if the reply has never arrived.

A job that kills its process also ends the attempts of the jobs beside it, and they would return and
fail together. A job that has one attempt left after an interruption is therefore a *suspect*, and
no lease gets two suspects at a time.

The indexes are not rolled back, so each command validates its arguments before it changes anything.
"""

from collections.abc import Callable, Iterator
from functools import partial
from heapq import merge, nsmallest
from itertools import groupby, islice
from operator import itemgetter
from struct import Struct
from typing import Any, Final, NamedTuple, Self

from unisono._base.errors import QuotaExceeded, UsageError
from unisono.replicated import _limits as limits
from unisono.replicated._state.commands import ObjectState, command, query
from unisono.replicated._state.leases import LeaseTable
from unisono.replicated._state.sorted_list import SortedList
from unisono.replicated._state.tables import NUMBER_BYTES, NumberTable
from unisono.replicated._state.timers import DUE, TIMER_COLUMNS, Timer, Timers
from unisono.replicated._wire.keys import validate_number, validate_ttl
from unisono.replicated._wire.values import decode_for_display

READY, READY_SUSPECT, DELAYED, RESERVED, FAILED = range(5)
_STATE_NAMES: Final = "ready", "ready", "delayed", "reserved", "dead"
JOB_OVERHEAD_BYTES: Final = 40
"""The approximate memory that a job occupies in the indexes."""
_ERROR_BYTES_AT_QUOTA: Final = 40
_POSTPONE_MS_MIN: Final = 1_000
_LAYOUT: Final = Struct("<BIQQI?QQ")


class Row(NamedTuple):
    """What a queue stores about a job besides its value."""

    state: int
    attempts: int
    backoff_ms: int
    due_at: int
    """When its first attempt was due, in seconds since the epoch. It is for monitoring only."""
    attempt: int = 0
    """The number of attempts that have begun."""
    is_suspect: bool = False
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
        return self._replace(state=READY_SUSPECT if self.is_suspect else READY, lease=0, ticket=0)

    @property
    def pause_ms(self) -> int:
        """The back-off after the current attempt."""
        doubled = self.backoff_ms << min(self.attempt - 1, 32)
        return max(self.backoff_ms, min(doubled, limits.JOB_BACKOFF_SECONDS_MAX * 1000))


class JobCounts(NamedTuple):
    """The number of jobs in each state."""

    ready: int = 0
    delayed: int = 0
    reserved: int = 0
    dead: int = 0
    due_at: int | None = None
    """The `Row.due_at` of the job at the head of the queue, or None if none is ready."""


class JobIndexes:
    """What each replica derives from the rows."""

    __slots__ = ("by_state", "counts", "suspects", "tickets")

    def __init__(self) -> None:
        self.by_state = [SortedList() for _ in range(FAILED + 1)]
        self.counts = [0] * (FAILED + 1)
        self.tickets: dict[int, dict[int, int]] = {}
        """The reserved jobs, by lease and ticket."""
        self.suspects: dict[int, int] = {}
        """The suspect that each lease has reserved, if any."""

    def add(self, job: int, row: Row) -> None:
        """Index a row."""
        self.by_state[row.state].add(job)
        self.counts[row.state] += 1
        if row.state == RESERVED:
            self.tickets.setdefault(row.lease, {})[row.ticket] = job
            if row.is_suspect:
                self.suspects[row.lease] = job

    def remove(self, job: int, row: Row) -> None:
        """Undo `add`."""
        if row.state == RESERVED:
            self.remove_tickets(row.lease, [row.ticket])
        else:
            self.by_state[row.state].remove(job)
            self.counts[row.state] -= 1

    def add_many(self, state: int, jobs: list[int]) -> None:
        """Index ascending jobs of one state."""
        self.by_state[state].add_many(jobs)
        self.counts[state] += len(jobs)

    def _remove_many(self, state: int, jobs: list[int]) -> None:
        self.by_state[state].remove_many(jobs)
        self.counts[state] -= len(jobs)

    def add_tickets(self, lease: int, tickets: list[int], jobs: list[int], state: int) -> None:
        """Index jobs of one state as reserved. There may be more tickets than jobs."""
        self._remove_many(state, jobs)
        self.add_many(RESERVED, jobs)
        self.tickets.setdefault(lease, {}).update(zip(tickets, jobs, strict=False))
        if state == READY_SUSPECT:
            (self.suspects[lease],) = jobs

    def remove_tickets(self, lease: int, tickets: list[int]) -> list[int]:
        """Remove the job of each ticket from the indexes, and return it, or 0 if there is none."""
        held = self.tickets.get(lease, {})
        jobs = [held.pop(ticket, 0) for ticket in tickets]
        self._remove_many(RESERVED, [*filter(None, jobs)])
        if not held:
            self.tickets.pop(lease, None)
        if lease in self.suspects and self.suspects[lease] in jobs:
            del self.suspects[lease]
        return jobs

    def find_ready(self, lease: int) -> int:
        """Return the first job that `lease` may reserve, or 0."""
        jobs = self.by_state[READY].starting_at(0)
        if self.by_state[READY_SUSPECT] and lease not in self.suspects:
            jobs = iter(merge(jobs, self.by_state[READY_SUSPECT].starting_at(0)))
        return next(jobs, 0)


def _validate_tickets(tickets: list[int]) -> None:
    if {*map(type, tickets)} != {int} or len({*tickets}) < len(tickets):
        raise UsageError("the tickets must be distinct numbers")
    validate_number("ticket", min(tickets), 0)
    validate_number("ticket", max(tickets), 0)


def _begin_attempt(data: bytes, lease: int) -> tuple[Callable[[int], bytes], bytes, int, str]:
    """Prepare the next attempt of all jobs with one row, such as new ones with the same options.

    Return the encoder of the row up to its ticket, the rest of the row, the attempt and the error.
    """
    old = Row.decode(data)
    options = old.attempts, old.backoff_ms, old.due_at
    head = RESERVED, *options, old.attempt + 1, old.is_suspect, lease
    text = old.error.decode(errors="ignore")
    return partial(_LAYOUT.pack, *head), old.error, old.attempt + 1, text


class QueueState(ObjectState):
    """A `Queue` as the members see it. The values of its jobs are encoded."""

    __slots__ = ("indexes",)
    kind = "Queue"
    timers: Timers

    def __init__(self, leases: LeaseTable, floor: int) -> None:
        super().__init__(leases, floor)
        self._items = NumberTable(self._journal)
        self._rows = NumberTable(self._journal, TIMER_COLUMNS, ranked=(DUE,))
        self.timers = Timers(self._journal, floor, self._rows)
        self._parts = (self.timers,)
        self._last_id = floor
        self._jobs_max: int | None = None
        self._bytes_max: int | None = None
        self.indexes = JobIndexes()

    def measure(self) -> int:
        """Return the approximate memory of the jobs and their timers."""
        size = self._items.measure() + self._rows.measure()
        return size + JOB_OVERHEAD_BYTES * len(self._items) + self.timers.measure()

    def check_invariants(self) -> None:
        """Assert that the size, the indexes and the timers agree with the rows."""
        self._items.check_invariants()
        self._rows.check_invariants()
        self.timers.check_invariants()
        rows, indexes = {job: self._row(job) for job in self._rows}, self.indexes
        for state, jobs in enumerate(indexes.by_state):
            expected = {job for job, row in rows.items() if row.state == state}
            assert {*jobs.starting_at(0)} == expected, "a job would be lost, or have two consumers"
            assert indexes.counts[state] == len(expected), "monitoring would misreport the backlog"
        held = {job: (x.lease, x.ticket) for job, x in rows.items() if x.state == RESERVED}
        tickets = indexes.tickets.items()
        assert held == {job: (lease, n) for lease, own in tickets for n, job in own.items()}, (
            "a reservation would outlive its lease"
        )
        for job in indexes.by_state[DELAYED].starting_at(0):
            assert self.timers.find(job), "a delayed job would never become ready"

    def find_last_number(self) -> int:
        """Return the highest ID of a job or serial number of a timer."""
        return max(self._last_id, self.timers.serial)

    def index_loaded(self, attribute: str, entries: list[bytes]) -> None:
        """Index rows that have been loaded from an image."""
        for state, run in groupby(
            entries if attribute == "_rows" else (), itemgetter(NUMBER_BYTES)
        ):
            jobs = [*map(NumberTable.unpack, run)]
            if state == RESERVED:
                for job in jobs:
                    self.indexes.add(job, self._row(job))
            else:
                self.indexes.add_many(state, jobs)

    def describe(self, job: int) -> tuple[int, bytes, int, str]:
        """Return a job's ID, value, attempt and last error."""
        row = self._row(job)
        return job, self._items[job], row.attempt, row.error.decode(errors="ignore")

    def summarize(self) -> JobCounts:
        """Count the jobs, in constant time."""
        ready, suspects, delayed, reserved, dead = self.indexes.counts
        due_at = self._row(self.indexes.find_ready(0)).due_at if ready or suspects else None
        return JobCounts(ready + suspects, delayed, reserved, dead, due_at)

    def export(self) -> Iterator[Any]:
        """Return the ID, state, attempt, last error and value of each job, as plain values."""
        for job, data, attempt, error in map(self.describe, self._items):
            yield {
                "id": job,
                "state": _STATE_NAMES[self._row(job).state],
                "attempt": attempt,
                "error": error or None,
                "value": decode_for_display(data),
            }

    def _row(self, job: int) -> Row:
        return Row.decode(self._rows[job])

    def _move(self, job: int, old: Row, new: Row | None, timer_ms: int | None = None) -> None:
        """Replace a job's row and timer. Without a new row, delete the job."""
        self.indexes.remove(job, old)
        if old.lease:
            self.leases.detach(old.lease)
        self.timers.set(job, timer_ms, self._context.token_base)
        if new is None:
            del self._items[job], self._rows[job]
            return
        self._rows[job] = new.encode()
        self.indexes.add(job, new)

    # -- queries -----------------------------------------------------------------------------------

    @query()
    def count(self) -> int:
        """Return the number of jobs that have not failed."""
        return len(self._items) - self.indexes.counts[FAILED]

    @query()
    def value(self, lease: int, ticket: int) -> bytes | None:
        """Return the value of a reserved job, or None if the reservation has ended."""
        validate_number("lease", lease, 0)
        validate_number("ticket", ticket, 0)
        job = self.indexes.tickets.get(lease, {}).get(ticket)
        return None if job is None else self._items[job]

    @query()
    def reserved(self, start: int) -> list[Any]:
        """Return some reserved jobs, and the `start` of the next page or None."""
        return self._read_page(RESERVED, start)

    @query()
    def failed(self, start: int) -> list[Any]:
        """Return some failed jobs, and the `start` of the next page or None."""
        return self._read_page(FAILED, start)

    def _read_page(self, state: int, start: int) -> list[Any]:
        validate_number("start", start, 0)
        jobs, rows, size = self.indexes.by_state[state].starting_at(start), [], 0
        for row in map(self.describe, islice(jobs, limits.JOB_PAGE_ROWS)):
            rows.append(row)
            if (size := size + len(row[1])) >= limits.JOB_PAGE_BYTES:
                break
        return [rows, next(jobs, None)]

    # -- producers ---------------------------------------------------------------------------------

    def append(self, values: list[bytes], row: Row) -> list[int]:
        """Add jobs that have the same row, and return their IDs, which rise across restores."""
        first, data = max(self._last_id, self._context.token_base) + 1, row.encode()
        jobs = [*range(first, first + len(values))]
        self._items.extend(jobs, values)
        self._rows.extend(jobs, [data] * len(jobs))
        self._last_id = first + len(jobs) - 1
        self.indexes.add_many(row.state, jobs)
        return jobs

    def _enqueue(
        self, values: list[bytes], delay_ms: int, attempts: int, backoff_ms: int
    ) -> list[int]:
        if set(map(type, values)) != {bytes}:
            raise UsageError("the values of a queue must be encoded")
        validate_ttl(delay_ms, 0)
        validate_ttl(backoff_ms, 0)
        validate_number("attempts", attempts, 1, limits.JOB_ATTEMPTS_MAX)
        self._require_room(JOB_OVERHEAD_BYTES)
        self._check_limits(values)
        state, due_at = DELAYED if delay_ms else READY, self._context.time + delay_ms // 1000
        jobs = self.append(values, Row(state, attempts, backoff_ms, due_at))
        for job in jobs if delay_ms else ():
            self.timers.set(job, delay_ms, self._context.token_base)
        return jobs

    def _check_limits(self, values: list[bytes]) -> None:
        size = self._items.size_bytes + self._rows.size_bytes - 2 * NUMBER_BYTES * len(self._items)
        size += sum(map(len, values)) + _LAYOUT.size * len(values)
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

    @command(level=3, bulk=_put_all)
    def put(self, value: bytes, delay_ms: int, attempts: int, backoff_ms: int) -> int:
        """Add a job, and return its ID."""
        return self._enqueue([value], delay_ms, attempts, backoff_ms)[0]

    @command(level=3)
    def set_limits(self, jobs_max: int | None, bytes_max: int | None) -> None:
        """Change the limits that apply to new jobs."""
        for name, limit in ("jobs_max", jobs_max), ("bytes_max", bytes_max):
            if limit is not None:
                validate_number(name, limit, 0)
        self._require_room(self._context.creation_bytes)
        self._jobs_max, self._bytes_max = jobs_max, bytes_max

    @command(level=3)
    def retry(self, job: int) -> bool:
        """Make a failed job ready again. Return False if there is no such job."""
        validate_number("the job's ID", job, 0)
        if job not in self._rows or (row := self._row(job)).state != FAILED:
            return False
        new = Row(READY, row.attempts, row.backoff_ms, self._context.time, error=row.error)
        self._move(job, row, new)
        return True

    @command(level=3)
    def discard(self, job: int) -> bool:
        """Delete a job in any state. Return False if there is none."""
        validate_number("the job's ID", job, 0)
        if job not in self._rows:
            return False
        self._move(job, self._row(job), None)
        return True

    # -- consumers ---------------------------------------------------------------------------------

    def _find_reserved(self, ticket: int) -> int:
        validate_number("ticket", ticket, 0)
        return self.indexes.tickets.get(self._context.lease, {}).get(ticket, 0)

    def _reserve_all(self, tickets: list[int], deadlines: list[int | None]) -> list[Any]:
        lease, indexes, deadline_ms = self._context.lease, self.indexes, deadlines[0]
        _validate_tickets(tickets)
        if len({*map(type, deadlines)}) > 1 or deadlines.count(deadline_ms) < len(deadlines):
            raise UsageError("the reservations have different deadlines")
        if deadline_ms is not None:
            validate_ttl(deadline_ms, 1)
        held = indexes.tickets.get(lease, {}).keys()
        has_room = len(held) + len(tickets) <= limits.RESERVATIONS_PER_LEASE_MAX
        if indexes.by_state[READY_SUSPECT] or not (has_room and held.isdisjoint(tickets)):
            raise UsageError("the reservations depend on each other")
        jobs = [*islice(indexes.by_state[READY].starting_at(0), len(tickets))]
        results = self._hand_out(jobs, tickets, deadline_ms) if jobs else []
        return results + [None] * (len(tickets) - len(jobs))

    def _hand_out(self, jobs: list[int], tickets: list[int], deadline_ms: int | None) -> list[Any]:
        """Reserve ready jobs, and return what `describe` does, with None for a large value."""
        lease, stored = self._context.lease, self._rows.read_many(jobs)
        values = self._items.read_many(jobs, limits.JOB_INLINE_BYTES_MAX + 1)
        self.leases.attach(lease)
        self.indexes.add_tickets(lease, tickets, jobs, Row.decode(stored[0]).state)
        rows, results = [], []
        templates = {data: _begin_attempt(data, lease) for data in {*stored}}
        for job, ticket, data, value in zip(jobs, tickets, stored, values, strict=False):
            pack, error, attempt, text = templates[data]
            rows.append(pack(ticket) + error)
            is_small = len(value) <= limits.JOB_INLINE_BYTES_MAX
            results.append([job, value if is_small else None, attempt, text])
        self._rows.replace_many(jobs, rows)
        if deadline_ms is not None:
            self.timers.add_many(jobs, deadline_ms, self._context.token_base)
        return results

    @command(level=3, bulk=_reserve_all)
    def reserve(self, ticket: int, deadline_ms: int | None) -> list[Any] | None:
        """Reserve the next ready job for the caller's lease, or return None if there is none."""
        lease = self._context.lease
        if deadline_ms is not None:
            validate_ttl(deadline_ms, 1)
        if self._find_reserved(ticket):
            raise UsageError(f"ticket {ticket} is already in use")
        if len(self.indexes.tickets.get(lease, ())) >= (limit := limits.RESERVATIONS_PER_LEASE_MAX):
            raise QuotaExceeded(f"too many jobs reserved by one connection (maximum {limit})")
        if not (job := self.indexes.find_ready(lease)):
            return None
        result: list[Any] = self._hand_out([job], [ticket], deadline_ms)[0]
        return result

    def _finish_all(self, tickets: list[int]) -> list[bool]:
        _validate_tickets(tickets)
        lease = self._context.lease
        found = self.indexes.remove_tickets(lease, tickets)
        if jobs := [*filter(None, found)]:
            self.timers.on_deleted(self._rows.delete_many(jobs))
            self._items.delete_many(jobs)
            self.leases.detach(lease)
        return [*map(bool, found)]

    @command(level=3, bulk=_finish_all)
    def finish(self, ticket: int) -> bool:
        """Delete a reserved job. Return False if the reservation has already ended."""
        return self._finish_all([ticket])[0]

    @command(level=3)
    def release(self, ticket: int) -> None:
        """Undo a reservation that the application has never seen."""
        if job := self._find_reserved(ticket):
            row = self._row(job)
            self._move(job, row, row.ready()._replace(attempt=row.attempt - 1))

    @command(level=3)
    def fail(self, ticket: int, error: bytes, is_interrupted: bool) -> None:
        """End the current attempt of a reserved job with an error."""
        error = self._trim_error(error)
        if job := self._find_reserved(ticket):
            self._end_attempt(job, error, is_interrupted=bool(is_interrupted))

    @command(level=3)
    def postpone(self, ticket: int, error: bytes) -> None:
        """End an attempt that has failed through no fault of its job, and allow one more instead.

        Otherwise, a full store would turn its whole backlog into dead letters, which keep it full.
        """
        error = self._trim_error(error)
        if not (job := self._find_reserved(ticket)):
            return
        old = self._row(job)
        if 1 < old.attempts < limits.JOB_ATTEMPTS_MAX:  # with one attempt, a job runs at most once
            new = old.ready()._replace(state=DELAYED, attempts=old.attempts + 1, error=error)
            self._move(job, old, new, max(old.pause_ms, _POSTPONE_MS_MIN))
        else:
            self._end_attempt(job, error)

    def _trim_error(self, error: bytes) -> bytes:
        if type(error) is not bytes:
            raise UsageError(f"the error must be bytes, got {type(error).__name__}")
        size = _ERROR_BYTES_AT_QUOTA if self._context.is_full else limits.JOB_ERROR_BYTES_MAX
        return error[:size]

    def _end_attempt(self, job: int, error: bytes, *, is_interrupted: bool = False) -> None:
        """Fail an attempt. An interrupted first one is rarely the job's fault, and has no pause."""
        old = self._row(job)
        is_suspect = is_interrupted and old.attempt == old.attempts - 1
        new = old._replace(error=error, is_suspect=is_suspect).ready()
        if old.attempt >= old.attempts:
            self._move(job, old, new._replace(state=FAILED))
        elif not old.backoff_ms or (is_interrupted and old.attempt == 1):
            self._move(job, old, new)
        else:
            self._move(job, old, new._replace(state=DELAYED), old.pause_ms)

    # -- timers and leases -------------------------------------------------------------------------

    def _on_due(self, due: list[tuple[Timer, Any]]) -> None:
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
        for job in jobs:
            self._end_attempt(job, b"the consumer's lease has ended", is_interrupted=True)
        return len(jobs)
