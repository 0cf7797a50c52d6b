"""The commands of a `Queue`.

`job_life` has the states of a job and their transitions; read it first. The commands here validate
their arguments, and use these parts:

* `job_table`: the storage, the keys, the dead letters and the queries.
* `job_admission`: adds new jobs.
* `reservations`: hands ready jobs to consumers.
* `job_attempts`: takes them back when their attempts end.
* `job_imports`: compares and adds the jobs of an import.

Reservations and counters are not rolled back, so each command validates its arguments before it
changes anything.
"""

from itertools import chain, islice, takewhile
from typing import Final

from unisono._base.errors import UsageError
from unisono.store import limits
from unisono.store.state import job_admission, job_attempts, job_imports, job_life
from unisono.store.state.commands import clock_query, command, query
from unisono.store.state.job_rows import (
    BLOCKED,
    FAILED,
    READY,
    RESERVED,
    WAITING,
    JobOptions,
    Row,
    read_ticket,
)
from unisono.store.state.job_table import JobTable
from unisono.store.state.leases import LeaseTable
from unisono.store.state.operations import Tick
from unisono.store.state.reservations import Reservations, validate_distinct
from unisono.store.state.tables import NumberTable
from unisono.store.wire.calls import Columns, DumpPage, JobRow, QueueCalls, Wire, as_row, to_wire
from unisono.store.wire.import_rows import (
    DIFFERENT,
    select_rows,
)
from unisono.store.wire.keys import StoredKey, validate_number, validate_ttl

_ERROR_BYTES_AT_QUOTA: Final = 40
"""How much of an error is kept while the store is full. A failure must never be refused."""


def _validate_step(name: str, numbers: list[int]) -> None:
    if type(numbers) is not list or len(numbers) > limits.JOBS_PER_STEP_MAX:
        raise UsageError(f"expected a list of up to {limits.JOBS_PER_STEP_MAX} {name}s")


def _find_common(deadlines: list[int | None]) -> int | None:
    """Return the deadline that a run of reservations shares. Raises UsageError if there is none."""
    if len({*map(type, deadlines)}) > 1 or deadlines.count(deadlines[0]) < len(deadlines):
        raise UsageError("the reservations have different deadlines")
    return deadlines[0]


class QueueState(JobTable):
    """A `Queue` as the members see it."""

    __slots__ = ("_reservations",)
    import_marks = b""
    """What `client.import_progress` keeps here. It enters the image with the first import."""

    def __init__(self, leases: LeaseTable, floor: int) -> None:
        super().__init__(leases, floor)
        self._reservations = Reservations(
            values=self._items,
            rows=self._rows,
            keys=self._keys,
            idempotency_keys=self.idempotency_keys,
            indexes=self.indexes,
            timers=self.timers,
            leases=self.leases,
        )

    # -- producers ---------------------------------------------------------------------------------

    def _put_all(self, values: list[bytes], *columns: list[int]) -> list[int]:
        if any(set(map(type, each)) != {int} or len({*each}) > 1 for each in columns):
            raise UsageError("the jobs have different options")
        return job_admission.enqueue(
            self, self._context, values, JobOptions(*(each[0] for each in columns)), is_limited=True
        )

    @command(QueueCalls.put, bulk=_put_all)
    def put(
        self, value: bytes, delay_ms: int, attempts: int, backoff_ms: int, priority: int = 0
    ) -> int:
        """Add a job, and return its ID."""
        options = JobOptions(delay_ms, attempts, backoff_ms, priority)
        (job,) = job_admission.enqueue(self, self._context, [value], options, is_limited=True)
        return job

    @command(QueueCalls.follow_up)
    def follow_up(
        self, value: bytes, delay_ms: int, attempts: int, backoff_ms: int, priority: int
    ) -> int:
        """Add the next step of a job. If a backlog could refuse it, that would never drain."""
        options = JobOptions(delay_ms, attempts, backoff_ms, priority)
        (job,) = job_admission.enqueue(self, self._context, [value], options, is_limited=False)
        return job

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
        options = JobOptions(delay_ms, attempts, backoff_ms, priority)
        return job_admission.enqueue_with_key(
            self, self._context, key, value, options, is_limited=True
        )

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
        options = JobOptions(delay_ms, attempts, backoff_ms, priority)
        return job_admission.enqueue_with_key(
            self, self._context, key, value, options, is_limited=False
        )

    @command(QueueCalls.replace)
    def replace(
        self,
        key: StoredKey,
        value: bytes,
        delay_ms: int,
        attempts: int,
        backoff_ms: int,
        priority: int,
    ) -> tuple[int, bool]:
        """Add a job in place of the waiting one with `key`, and behind one that is reserved."""
        options = JobOptions(delay_ms, attempts, backoff_ms, priority)
        dead = self._list_superseded(key)
        return job_admission.enqueue_with_key(
            self, self._context, key, value, options, is_limited=True, replaces=True, dead=dead
        )

    @command(QueueCalls.follow_up_and_replace)
    def follow_up_and_replace(
        self,
        key: StoredKey,
        value: bytes,
        delay_ms: int,
        attempts: int,
        backoff_ms: int,
        priority: int,
    ) -> tuple[int, bool]:
        """Act like `replace`, with the exemptions of `follow_up`."""
        options = JobOptions(delay_ms, attempts, backoff_ms, priority)
        dead = self._list_superseded(key)
        return job_admission.enqueue_with_key(
            self, self._context, key, value, options, is_limited=False, replaces=True, dead=dead
        )

    # -- operators ---------------------------------------------------------------------------------

    @command(QueueCalls.set_limits)
    def set_limits(self, jobs_max: int | None, bytes_max: int | None) -> None:
        """Change the limits that apply to new jobs, and keep dead letters for good."""
        self._set_limits(jobs_max, bytes_max, None)

    @command(QueueCalls.set_limits_and_retention)
    def set_limits_and_retention(
        self, jobs_max: int | None, bytes_max: int | None, retention_ms: int
    ) -> None:
        """Change the limits, and for how long dead letters are kept."""
        validate_ttl(retention_ms, 1)
        self._set_limits(jobs_max, bytes_max, retention_ms)

    def _set_limits(
        self, jobs_max: int | None, bytes_max: int | None, retention_ms: int | None
    ) -> None:
        for name, limit in ("jobs_max", jobs_max), ("bytes_max", bytes_max):
            if limit is not None:
                validate_number(name, limit, 0)
        self._context.require_room(self._context.creation_bytes)
        self._jobs_max = jobs_max
        self._bytes_max = bytes_max
        if retention_ms == self.retention_ms:  # or each start of a program would prolong it
            return
        if retention_ms is None:  # older members expect an image without the attribute
            del vars(self)["retention_ms"]
        else:
            vars(self)["retention_ms"] = retention_ms
        self._apply_retention(0)

    @command(QueueCalls.retry)
    def retry(self, job: int) -> bool:
        """Make a failed job ready again, and reset its attempts, interruptions and crashes.

        Return False if there is none, its key is held, or a newer job has superseded it.
        """
        validate_number("the job's ID", job, 0)
        if job not in self._rows:
            return False
        row = self.read_row(job)
        if row.state != FAILED:
            return False
        if job in self._keys and (self._key(job) in self._key_holders or self._is_superseded(job)):
            return False
        fresh = row._replace(
            state=READY,
            due_at=self._context.time,
            attempt=0,
            interruptions=0,
            crashes=0,
            is_settled=False,
        )
        self.move(job, row, fresh)
        return True

    def _discard_all(self, jobs: list[int]) -> list[bool]:
        """Acknowledge jobs that the caller has reserved, without decoding their rows."""
        lease = self._context.lease
        held = self.indexes.tickets.get(lease, {})
        validate_distinct("job", jobs)
        tickets = [*map(read_ticket, self._rows.read_many(jobs))]
        if jobs != [*map(held.get, tickets)]:
            raise UsageError("the caller does not hold all of the jobs")
        has_keys = bool(self._keys)
        if has_keys:
            for job in jobs:
                self.delete_superseded(job)
        if self._imported:
            self._imported.delete_many([job for job in jobs if job in self._imported])
        self.indexes.remove_tickets(lease, tickets)
        self.timers.on_deleted(self._rows.delete_many(jobs))
        self._items.delete_many(jobs)
        if has_keys:
            for job in jobs:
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
        row = self.read_row(job)
        if row.attempt and row.state != FAILED:  # it has succeeded, possibly after it had returned
            self.delete_superseded(job)
        self.move(job, row, None)
        return True

    @command(QueueCalls.discard_with_receipt)
    def discard_with_receipt(self, job: int, lease: int) -> bool:
        """Delete a job, and return True if this call or one with the same `lease` has done so.

        A caller that has missed the answer could otherwise not tell its own deletion from that of
        another consumer, and would either drop the job or run it a second time. The receipt ends
        with the lease. It is smaller than any job, and so needs no room of its own.
        """
        validate_number("the job's ID", job, 0)
        validate_number("lease", lease, 0)
        self.leases.attach(lease)
        self.leases.table.check_use(self._context.lease, lease)
        receipt = NumberTable.pack(job)
        if lease in self._receipts:
            if self._receipts[lease] != receipt:
                raise UsageError("a lease can have only one receipt in a queue")
            return True
        was_there = self.discard(job)
        if was_there:
            self._receipts[lease] = receipt
        return was_there

    def is_unsettled(self, job: int) -> bool:
        """Return True if a job exists, and no transaction has decided its outcome."""
        validate_number("the job's ID", job, 0)
        return job in self._rows and not self.read_row(job).is_settled

    @command(QueueCalls.bury)
    def bury(self, job: int, error: bytes) -> bool:
        """Make a job a dead letter for a transaction. Return False if it is gone or settled."""
        error = self._trim_error(error)
        if not self.is_unsettled(job):
            return False
        row = self.read_row(job)
        context = self._context
        ending = job_life.bury(row, error, context.time, is_rehearsal=context.is_rehearsal)
        job_attempts.end(self, job, row, ending)
        return True

    @command(QueueCalls.cancel)
    def cancel(self, job: int | None, key: StoredKey | None) -> bool:
        """Delete what `_find_jobs` returns, and tell any consumer. Return False if that is none."""
        jobs = self._find_jobs(job, key)
        for each in reversed(jobs):
            row = self.read_row(each)
            self._notify_holder(row)
            self.move(each, row, None)
        return bool(jobs)

    @command(QueueCalls.take_back)
    def take_back(self, job: int | None, key: StoredKey | None) -> bool:
        """Interrupt the attempt of a job, and tell its consumer. Return False if there is none."""
        jobs = self._find_jobs(job, key)
        if not jobs:
            return False
        holder = jobs[0]
        row = self.read_row(holder)
        if row.state != RESERVED:
            return False
        self._notify_holder(row)
        job_attempts.interrupt(self, self._context, holder, b"it was taken back from its consumer")
        return True

    def _notify_holder(self, row: Row) -> None:
        if row.lease:
            self.leases.table.notify(row.lease, self.kind, row.ticket)

    @command(QueueCalls.purge)
    def purge(self, has_failed: bool, last: int | None) -> tuple[int, int | None]:
        """Delete some failed jobs, or else some waiting ones, up to the ID `last`.

        Return their number, and the `last` for the next step, or None if no job is left. Without
        that bound, a purge would not end while producers keep up with it.
        """
        if last is None:
            last = self.last_id
        validate_number("the job's ID", last, 0)
        states = (FAILED,) if has_failed else WAITING
        lanes = chain.from_iterable(map(self.indexes.list_lanes, states))
        entries = chain.from_iterable(takewhile(last.__ge__, lane) for lane in lanes)
        found = map(self.indexes.find_job, entries)
        is_bulk = self.can_delete_many
        step = limits.JOBS_PER_PURGE_MAX if is_bulk else limits.JOBS_PER_STEP_MAX
        jobs = [*islice(found, max(step - self._context.keys_swept, 0))]
        has_more = any(found)
        self._context.keys_swept += len(jobs)
        if is_bulk:
            self.delete_many(jobs)
        else:
            for job in jobs:
                self.move(job, self.read_row(job), None)
        return as_row((len(jobs), last if has_more else None))

    # -- exports and imports -----------------------------------------------------------------------

    @clock_query(QueueCalls.dump)
    def dump(self, clock_ms: float, start: int | None) -> Wire[DumpPage]:
        """Return the records of some jobs, by ID."""
        rows, following = self.list_page(clock_ms, start or 0, None)
        retention = self.retention_ms and self.retention_ms / 1000
        given = {"jobs_max": self._jobs_max, "bytes_max": self._bytes_max, "retention": retention}
        given = {name: each for name, each in given.items() if each is not None}
        return to_wire(DumpPage(rows, following, len(self._rows), given))

    @query(QueueCalls.imports)
    def imports(self) -> tuple[bytes, int]:
        """Return the marks of the latest imports, and the last ID."""
        return as_row((self.import_marks, self.last_id))

    @query(QueueCalls.compare)
    def compare(self, columns: Columns) -> bytes:
        """Compare each job with its original, if that is still here, and with its key's holder."""
        return job_imports.compare(self, job_imports.read_jobs(self, columns))

    @command(QueueCalls.stage)
    def stage(self, head: bytes) -> None:
        """Keep the head of a large value for the next `restore`."""
        self._stage(head)

    @command(QueueCalls.restore)
    def restore(self, columns: Columns, policy: str, old_marks: bytes, marks: bytes) -> bytes:
        """Add the jobs that `policy` selects, move the marks, and return as `compare` does."""
        jobs = self._unstage(job_imports.read_jobs(self, columns))
        verdicts = job_imports.compare(self, jobs)
        job_imports.validate_batch(jobs, marks)
        # After a batch that has failed, or beside another run, jobs would be lost or added twice.
        if old_marks != self.import_marks:
            raise UsageError("another import has changed the queue, or it has been deleted")
        if policy == "fail" and DIFFERENT in verdicts:
            return verdicts
        job_imports.restore(self, self._context, select_rows(jobs, verdicts, policy))
        vars(self)["import_marks"] = marks
        return verdicts

    # -- consumers: beginning an attempt -----------------------------------------------------------

    def _reserve_all(self, tickets: list[int], deadlines: list[int | None]) -> list[JobRow | None]:
        deadline_ms = _find_common(deadlines)
        results = self._reservations.reserve(self._context, tickets, deadline_ms, is_running=True)
        return results + [None] * (len(tickets) - len(results))

    @command(QueueCalls.reserve, bulk=_reserve_all)
    def reserve(self, ticket: int, deadline_ms: int | None) -> JobRow | None:
        """Reserve the next ready job to run it now, or return None if there is none."""
        results = self._reservations.reserve(self._context, [ticket], deadline_ms, is_running=True)
        return results[0] if results else None

    def _discard_and_reserve_all(
        self, jobs: list[int], tickets: list[int], deadlines: list[int | None]
    ) -> list[JobRow | None]:
        deadline_ms = _find_common(deadlines)
        self._reservations.validate(self._context.lease, tickets, deadline_ms)
        if self.indexes.counts[BLOCKED]:
            raise UsageError("each deletion may change which job is next")
        self._discard_all(jobs)
        results = self._reservations.hand_out(self._context, tickets, deadline_ms, is_running=True)
        return results + [None] * (len(tickets) - len(results))

    @command(QueueCalls.discard_and_reserve, bulk=_discard_and_reserve_all)
    def discard_and_reserve(self, job: int, ticket: int, deadline_ms: int | None) -> JobRow | None:
        """Run `discard` and `reserve`, so that a consumer needs one entry of the log for each job.

        A caller that has too many reservations gets no job, since its deletion must not fail.
        """
        self._reservations.validate(self._context.lease, [ticket], deadline_ms)
        self.discard(job)
        results = self._reservations.hand_out(self._context, [ticket], deadline_ms, is_running=True)
        return results[0] if results else None

    @command(QueueCalls.take)
    def take(self, tickets: list[int], deadline_ms: int | None) -> list[JobRow]:
        """Reserve up to one job for each ticket. The caller may hold them for later."""
        _validate_step("ticket", tickets)
        return self._reservations.reserve(self._context, tickets, deadline_ms, is_running=False)

    @command(QueueCalls.prefetch)
    def prefetch(
        self, finished: list[int], tickets: list[int], deadline_ms: int | None
    ) -> list[JobRow]:
        """Delete finished jobs, and reserve either a batch or else one job that runs now.

        The jobs of a batch get their deadline from `begin`, or one that waits would be charged an
        attempt. Batches leave half of a connection's reservations to its other consumers.
        """
        context = self._context
        reservations = self._reservations
        _validate_step("job", finished)
        _validate_step("ticket", tickets)
        reservations.validate(context.lease, tickets, deadline_ms)
        if finished:
            self._discard_finished(finished)
        free = reservations.count_free_tickets(context.lease)
        room = max(free - limits.RESERVATIONS_PER_LEASE_MAX // 2, 0)
        count = reservations.count_batchable(min(len(tickets), room))
        if count > 1:
            return reservations.hand_out(context, tickets[:count], None, is_running=False)
        if finished:  # their deletion must not fail, so too many reservations are no error
            return reservations.hand_out(context, tickets[:1], deadline_ms, is_running=True)
        return reservations.reserve(context, tickets[:1], deadline_ms, is_running=True)

    def _discard_finished(self, jobs: list[int]) -> None:
        validate_distinct("job", jobs)
        held = self.indexes.tickets.get(self._context.lease, {})
        if {*held.values()}.issuperset(jobs):
            self._discard_all(jobs)
        else:
            for job in jobs:
                self.discard(job)

    @command(QueueCalls.begin)
    def begin(self, ticket: int, deadline_ms: int | None) -> None:
        """Record that a job of a batch is running, and give it what is left of its deadline."""
        validate_number("ticket", ticket, 0)
        if deadline_ms is not None:
            validate_ttl(deadline_ms, 1)
        job = self.indexes.tickets.get(self._context.lease, {}).get(ticket)
        if not job:
            return
        row = self.read_row(job)
        if not row.is_running:
            self._rows[job] = row._replace(is_running=True).encode()
            self.timers.set(job, deadline_ms, self._context.token_base)

    # -- consumers: ending an attempt --------------------------------------------------------------

    @command(QueueCalls.release)
    def release(
        self, ticket: int, delay_ms: int = 0, error: bytes = b"", keeps_place: bool = True
    ) -> None:
        """End a reservation without counting its attempt."""
        error = self._trim_error(error)
        validate_ttl(delay_ms, 0)
        job = self._close_ticket(ticket)
        if job:
            row = self.read_row(job)
            ending = job_life.release(
                row, error, self._context.time, delay_ms=delay_ms, keeps_place=keeps_place
            )
            job_attempts.end(self, job, row, ending)

    @command(QueueCalls.fail)
    def fail(self, ticket: int, error: bytes, is_interrupted: bool) -> None:
        """End the current attempt of a reserved job with an error."""
        error = self._trim_error(error)
        job = self._close_ticket(ticket)
        if not job:
            return
        if is_interrupted:
            job_attempts.interrupt(self, self._context, job, error)
        else:
            job_attempts.fail(self, self._context, job, error)

    @command(QueueCalls.reschedule)
    def reschedule(self, ticket: int, error: bytes, pause_ms: int | None) -> None:
        """Fail an attempt with a pause of the consumer's choice. None makes it the last one."""
        error = self._trim_error(error)
        if pause_ms is not None:
            validate_ttl(pause_ms, 0)
        job = self._close_ticket(ticket)
        if job:
            row = self.read_row(job)
            ending = job_life.reschedule(row, error, self._context.time, pause_ms=pause_ms)
            job_attempts.end(self, job, row, ending)

    @command(QueueCalls.postpone)
    def postpone(self, ticket: int, error: bytes) -> None:
        """End an attempt that has failed through no fault of its job, and allow one more instead.

        Otherwise, a full store would turn its whole backlog into dead letters, which keep it full.
        """
        error = self._trim_error(error)
        job = self._close_ticket(ticket)
        if job:
            row = self.read_row(job)
            job_attempts.end(self, job, row, job_life.postpone(job, row, error, self._context.time))

    def _close_ticket(self, ticket: int) -> int:
        """Withdraw any notice about a ticket of the caller, and return its job or else 0."""
        validate_number("ticket", ticket, 0)
        self.leases.table.withdraw(self._context.lease, self.kind, ticket)
        return self.indexes.tickets.get(self._context.lease, {}).get(ticket, 0)

    def _trim_error(self, error: bytes) -> bytes:
        if type(error) is not bytes:
            raise UsageError(f"the error must be bytes, got {type(error).__name__}")
        size = _ERROR_BYTES_AT_QUOTA if self._context.is_full else limits.JOB_ERROR_BYTES_MAX
        return error[:size]

    # -- timers and leases -------------------------------------------------------------------------

    def _advance_timers(self, tick: Tick, member: str, tick_id: int) -> None:
        job_attempts.on_due(self, self._context, self.timers.advance(tick, member, tick_id))

    def list_leases(self) -> list[int]:
        """Return the leases that have reserved jobs, or a receipt."""
        return [*dict.fromkeys(chain(self.indexes.tickets, self._receipts))]

    def has_lease(self, lease: int) -> bool:
        """Return True if `lease` has reserved a job, or has a receipt."""
        return lease in self.indexes.tickets or lease in self._receipts

    def _remove_holdings(self, lease: int, count_max: int) -> int:
        if lease in self._receipts:
            del self._receipts[lease]
            return 1
        return job_attempts.on_lease_ended(self, self._context, lease, count_max)
