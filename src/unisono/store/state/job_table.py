"""How a `Queue` stores its jobs, moves one between states, and answers queries about them.

A job may have a *key*, which it holds while it is ready, delayed or reserved. No other job can then
be added with that key, except for one *successor*, which is blocked until the holder is gone. Only
a reserved job has a successor, and is deleted in its favour when that reservation ends. A failed
job keeps its key without holding it, so that a retry can check it.

If the queue has a *retention*, a failed job's timer deletes it. A change of the retention reaches
the existing ones in steps, each of which is started by the timer of the job at the *cursor*.

A newer job with their key *supersedes* failed jobs. It deletes the latest few, and marks the next.
The timer of that one deletes a few more, and so on. Meanwhile, none of them can be retried.

Changes of the indexes have undo records here, because a transaction rehearses its commands.
"""

from collections.abc import Callable, Iterator, Sequence
from heapq import merge
from itertools import chain, groupby, islice, takewhile
from math import ceil
from typing import Final

from unisono._base.errors import QuotaExceeded, UsageError
from unisono.store import limits
from unisono.store.state.commands import ObjectState, Ts, clock_query, query
from unisono.store.state.idempotency_keys import IdempotencyKeys
from unisono.store.state.job_indexes import OVERDUE_JOBS_MAX, JobCounts, JobIndexes, RunningJob
from unisono.store.state.job_rows import (
    BLOCKED,
    DELAYED,
    FAILED,
    READY,
    RESERVED,
    ROW_BYTES,
    STATE_OFFSET,
    WAITING,
    Row,
    get_lane_and_place,
)
from unisono.store.state.leases import LeaseTable
from unisono.store.state.tables import NUMBER_BYTES, UNSET, KeyTable, NumberTable
from unisono.store.state.timers import DUE, TIMER_COLUMNS, JobTimers, Timers
from unisono.store.wire.calls import JOB_STATES, JobHolder, JobPage, JobRecord, QueueCalls, as_row
from unisono.store.wire.keys import StoredKey, decode_key_for_display, validate_key, validate_number
from unisono.store.wire.values import decode_for_display

JOB_OVERHEAD_BYTES: Final = 40
"""The approximate memory that a job occupies in the indexes."""
_NEXT_STEP_MS: Final = 1
"""The timer that continues a long piece of work in a later entry."""
_SUPERSEDED_PER_JOB_MAX: Final = 16
"""How many dead letters one job deletes at once. A step can end `JOBS_PER_STEP_MAX` jobs."""
_MOVED_JOB_BYTES: Final = 100


def find_holder(leases: LeaseTable, lease: int) -> JobHolder:
    """Return the process that has reserved jobs with a lease, which may just have ended."""
    owner = leases.find(lease) or leases.ending[lease]
    _node, pid = owner.process
    return JobHolder(owner.identity, owner.host, pid)


class JobTable(ObjectState):
    """The jobs of a `Queue`, and its queries. The values are encoded.

    The names and the order of the attributes outside `__slots__` are part of the stored image.
    """

    __slots__ = ("idempotency_keys", "indexes")
    kind = QueueCalls.kind
    timers: Timers[int]
    failures = 0
    """The number of failed attempts. It enters the image with the first, which is at level 6."""
    retention_ms: int | None = None
    """For how long a failed job is kept. This and the next are in the image only while set."""
    _retention_cursor = 0
    """The first failed job whose timer has yet to follow a change of the retention."""

    def __init__(self, leases: LeaseTable, floor: int) -> None:
        super().__init__(leases, floor)
        self._items = NumberTable(self._journal)
        """The value of each job."""
        self._rows = NumberTable(self._journal, TIMER_COLUMNS, ranked=(DUE,))
        self._keys = NumberTable(self._journal)
        """The packed key of each job that has one. An empty table adds nothing to an image."""
        self._key_holders = KeyTable(self._journal)
        """The packed ID of the job that holds each key, and then that of any successor."""
        self._imported = NumberTable(self._journal)
        """The idempotency key of each job that has brought one from another cluster.

        It is not measured, or the export of a full store would not fit into the same quota.
        """
        self._receipts = NumberTable(self._journal)
        """The packed ID of the job that `discard_with_receipt` has deleted, by lease."""
        self.timers = JobTimers(self._journal, floor, self._rows)
        self._parts = (self.timers,)
        self.last_id = 0
        """The highest ID or place that the queue has handed out."""
        self._jobs_max: int | None = None
        self._bytes_max: int | None = None
        self.indexes = JobIndexes()
        self.idempotency_keys = IdempotencyKeys(self._imported, self._rows, leases)

    def measure(self) -> int:
        """Return the approximate memory of the jobs and their timers."""
        size = self._items.memory_bytes + self._rows.memory_bytes + len(self._staged)
        size += self._keys.memory_bytes + self._key_holders.memory_bytes
        size += self._receipts.memory_bytes
        size += _MOVED_JOB_BYTES * len(self.indexes.moved)
        return size + JOB_OVERHEAD_BYTES * len(self._items) + self.timers.measure()

    def check_invariants(self) -> None:
        """Assert that the size, the indexes and the timers agree with the rows."""
        for part in self._items, self._rows, self._keys, self._key_holders, self.timers:
            part.check_invariants()
        rows = {job: self.read_row(job) for job in self._rows}
        indexes = self.indexes
        for state in range(len(JOB_STATES)):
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
        assert rows.keys() >= self._imported.keys(), "an idempotency key would use memory forever"
        claimed = [*map(NumberTable.unpack, self._receipts.values())]
        assert len({*claimed} - rows.keys()) == len(claimed), "a job would have two winners"
        self._check_keys(rows)
        self._check_retention()
        assert indexes.superseded == {job for job, row in rows.items() if row.is_superseded}, (
            "a retry could bring an older value back"
        )
        assert [*indexes.overdue.starting_at(0)] == [n for n, x in rows.items() if x.is_overdue], (
            "monitoring would miss a job that is overdue"
        )
        starts = [(x.started_at, job) for job, x in rows.items() if job in held and x.started_at]
        assert indexes.find_oldest() == min(starts, default=(0, None))[1], (
            "monitoring would miss a job that is stuck"
        )

    def _check_retention(self) -> None:
        cursor = self._retention_cursor
        assert not cursor or self.timers.find(cursor), "a change of the retention would stall"
        for job in takewhile(lambda job: not 0 < cursor <= job, self._list_failed(0)):
            timer = self.timers.find(job)
            if job in self.indexes.superseded:
                assert timer and timer.ttl_ms == _NEXT_STEP_MS, "superseded dead letters would stay"
                continue
            assert bool(timer) == bool(self.retention_ms), "a dead letter would be lost, or stay"
            assert not timer or timer.ttl_ms <= (self.retention_ms or 0), "it would stay too long"

    def _check_keys(self, rows: dict[int, Row]) -> None:
        keys = {job: self._key(job) for job in self._keys}
        live = {job: key for job, key in keys.items() if rows[job].state != FAILED}
        lines = {key: self.list_holders(key) for key in self._key_holders}
        assert live == {job: key for key, line in lines.items() for job in line}, (
            "two jobs would share a key, or a key would never be free again"
        )
        blocked = {line[1] for line in lines.values() if line[1:] and rows[line[0]].lease}
        assert blocked == {*self.indexes.list_jobs(BLOCKED)}, "a successor would wait forever"
        dead = {key: job for job, key in keys.items() if job not in live}
        for key in keys.values():
            found = self.indexes.find_dead(KeyTable.pack(key))
            assert found == dead.get(key), "a dead letter could not be found by its key"

    def find_last_number(self) -> int:
        """Return the highest serial number of a timer. The catalog remembers the last job."""
        return self.timers.serial

    def index_loaded(self, attribute: str, entries: list[bytes]) -> None:
        """Index rows that have been loaded from an image."""
        if attribute == "_rows":
            self._index_rows(entries)
        elif attribute == "_keys" and self.indexes.counts[FAILED]:
            self._index_dead_keys(entries)

    def _index_rows(self, entries: list[bytes]) -> None:
        """Index a page of `_rows`. A backlog's rows are alike, and need not be decoded."""
        for (state, priority, place), run in groupby(entries, get_lane_and_place):
            jobs = [*map(NumberTable.unpack, run)]
            if state == RESERVED or any(place):
                for job in jobs:
                    self.indexes.add(job, self.read_row(job))
            else:
                self.indexes.add_many(state, priority, jobs)

    def _unindex_rows(self, entries: list[bytes]) -> None:
        """Undo `_index_rows`, for jobs that are not reserved."""
        for (state, priority, place), run in groupby(entries, get_lane_and_place):
            jobs = [*map(NumberTable.unpack, run)]
            if any(place):
                for job in jobs:
                    self.indexes.remove(job, self.read_row(job))
            else:
                self.indexes.remove_many(state, priority, jobs)

    def _index_dead_keys(self, entries: list[bytes]) -> None:
        """Index the failed jobs in a page of `_keys`, which an image has after the rows."""
        for entry in entries:
            job = NumberTable.unpack(entry)
            if self._rows[job][STATE_OFFSET] == FAILED:
                self.indexes.add_dead(entry[NUMBER_BYTES:], job)
                if self.read_row(job).is_superseded:
                    self.indexes.superseded.add(job)

    def describe(self, clock_ms: float, job: int) -> JobRecord:
        """Return all that is known about a job."""
        row = self.read_row(job)
        return JobRecord(
            id=job,
            value=self._items[job],
            attempt=row.attempt,
            error=row.error.decode(errors="ignore"),
            is_last_attempt=row.is_last_attempt,
            state=JOB_STATES[row.state],
            key=self._key(job) if job in self._keys else None,
            priority=row.priority,
            attempts=row.attempts,
            backoff_ms=row.backoff_ms,
            interruptions=row.interruptions,
            crashes=row.crashes,
            created_at=row.created_at,
            due_at=row.due_at,
            started_at=row.started_at,
            failed_at=row.failed_at,
            timer_ms=self._find_remaining_ms(clock_ms, job, row),
            holder=as_row(find_holder(self.leases.table, row.lease)) if row.lease else None,
            successor=self.find_successor(job) if row.lease else None,
            idempotency_key=self.idempotency_keys.find(job) if self.is_at_level_7 else b"",
        )

    def _find_remaining_ms(self, clock_ms: float, job: int, row: Row) -> int | None:
        if row.is_overdue:
            return 0
        if row.state == FAILED and 0 < self._retention_cursor <= job:
            return self.retention_ms
        timer = self.timers.find(job)
        return None if timer is None else ceil(timer.remaining_ms(clock_ms))

    @property
    def is_at_level_7(self) -> bool:
        """Whether the cluster is. Ticks and queries have no `CommandContext.level` to ask."""
        return self.leases.table.job_origins.is_active

    def summarize(self) -> JobCounts:
        """Count the jobs, without visiting them."""
        ready, delayed, reserved, dead, blocked = self.indexes.counts
        lanes = self.indexes.list_lanes(READY) if ready else ()
        times = [self.read_row(self.indexes.find_job(next(lane))).due_at for lane in lanes]
        oldest = self.indexes.find_oldest()
        overdue: tuple[RunningJob, ...] = ()
        if self.indexes.overdue:
            first = islice(self.indexes.overdue.starting_at(0), OVERDUE_JOBS_MAX)
            overdue = tuple(map(self._describe_running, first))
        return JobCounts(
            ready=ready,
            delayed=delayed + blocked,
            reserved=reserved,
            dead=dead,
            due_at=min(times, default=None),
            failures=self.failures,
            oldest=self._describe_running(oldest) if oldest else None,
            overdue=overdue,
        )

    def _describe_running(self, job: int) -> RunningJob:
        row = self.read_row(job)
        return RunningJob(row.started_at, job, row.lease)

    def export(self) -> Iterator[dict[str, object]]:
        """Return the ID, state, attempt, last error, value, and any key and holder of each job."""
        for job in (self.describe(0, each) for each in self._items):
            record = {
                "id": job.id,
                "state": job.state,
                "attempt": job.attempt,
                "error": job.error or None,
                "value": decode_for_display(job.value),
            }
            if job.key is not None:
                record["key"] = decode_key_for_display(job.key)
            if job.failed_at:
                record["failed_at"] = job.failed_at
            if job.holder is not None:
                record |= JobHolder(*job.holder)._asdict() | {"started_at": job.started_at or None}
            yield record

    # -- single jobs -------------------------------------------------------------------------------

    def has_job(self, job: int) -> bool:
        """Return True if a job exists, in any state."""
        return job in self._rows

    def read_row(self, job: int) -> Row:
        """Return the row of a job that exists."""
        return Row.decode(self._rows[job])

    def read_value(self, job: int) -> bytes:
        """Return the value of a job that exists."""
        return self._items[job]

    def find_value(self, job: int) -> bytes | None:
        """Return the value of a job, or None if there is no such job."""
        return self._items.read(job)

    # -- keys --------------------------------------------------------------------------------------

    def _key(self, job: int) -> StoredKey:
        return KeyTable.unpack(self._keys[job])

    def list_holders(self, key: StoredKey) -> list[int]:
        """Return the job that holds a key and its successor, as far as they exist."""
        data = self._key_holders.read(key) or b""
        return [NumberTable.unpack(data[at:]) for at in range(0, len(data), NUMBER_BYTES)]

    def find_successor(self, job: int) -> int | None:
        """Return the job that is blocked behind this one. Only the holder of a key can have one."""
        if job not in self._keys:
            return None
        holders = self.list_holders(self._key(job))
        return holders[1] if len(holders) > 1 and holders[0] == job else None

    def add_key(self, job: int, key: StoredKey, packed_key: bytes) -> None:
        """Give a new job its key, which it holds or else waits for as the successor."""
        self._keys[job] = packed_key
        self._hold_key(job, key)

    def add_dead_key(self, job: int, packed_key: bytes) -> None:
        """Give a new dead letter its key, which it does not hold."""
        self._keys[job] = packed_key
        self._reindex(self.indexes.add_dead, self.indexes.remove_dead, packed_key, job)

    def _hold_key(self, job: int, key: StoredKey) -> None:
        """Make a job the holder of its key, or else the holder's successor."""
        self._key_holders[key] = (self._key_holders.read(key) or b"") + NumberTable.pack(job)

    def _free_key(self, job: int, key: StoredKey) -> None:
        """Undo `_hold_key`, and let any successor begin once its own delay has passed."""
        others = [each for each in self.list_holders(key) if each != job]
        if not others:
            del self._key_holders[key]
            return
        (successor,) = others
        self._key_holders[key] = NumberTable.pack(successor)
        if (row := self.read_row(successor)).state == BLOCKED:
            self._reindex(self.indexes.remove, self.indexes.add, successor, row)
            self._store(
                successor, row._replace(state=DELAYED if self.timers.find(successor) else READY)
            )

    def _move_key(self, job: int, old_state: int, new_state: int | None) -> None:
        """Let a job hold its key, if any, only until it fails or is deleted (state None)."""
        packed_key = self._keys.read(job)
        if packed_key is None:
            return
        if old_state == FAILED:
            self._reindex(self.indexes.remove_dead, self.indexes.add_dead, packed_key, job)
        elif new_state in (FAILED, None):
            self._free_key(job, KeyTable.unpack(packed_key))
        if new_state is None:
            del self._keys[job]
        elif new_state == FAILED:
            self._reindex(self.indexes.add_dead, self.indexes.remove_dead, packed_key, job)
        elif old_state == FAILED:
            self._hold_key(job, KeyTable.unpack(packed_key))

    def _delete_keys(self, jobs: list[int], states: list[int]) -> None:
        """Act like `_move_key` for jobs that are being deleted, and that are not reserved."""
        unshared = []
        for job, state in zip(jobs, states, strict=True):
            packed_key = self._keys.read(job)
            if packed_key is None:
                continue
            if state == FAILED:
                self._reindex(self.indexes.remove_dead, self.indexes.add_dead, packed_key, job)
            elif state == BLOCKED:
                self._free_key(job, KeyTable.unpack(packed_key))
            else:  # only a reserved job has a successor
                unshared.append(KeyTable.unpack(packed_key))
        self._key_holders.delete_many(unshared)
        self._keys.discard_many(sorted(jobs))

    # -- changes -----------------------------------------------------------------------------------

    def check_limits(self, count: int, size: int) -> None:
        """Raise QuotaExceeded unless `count` more jobs fit, whose values and keys have `size`."""
        if self._jobs_max is None and self._bytes_max is None:
            return
        # The limit applies to values, rows and keys, but not to the IDs that they are stored under.
        stored = self._items.size_bytes + self._rows.size_bytes + self._keys.size_bytes
        stored -= NUMBER_BYTES * (2 * len(self._items) + len(self._keys))
        for unit, total, limit in (
            ("jobs", len(self._items) + count, self._jobs_max),
            ("bytes", stored + size + ROW_BYTES * count, self._bytes_max),
        ):
            if limit is not None and total > limit:
                raise QuotaExceeded(
                    f"the queue is full: it would have {total} {unit} (maximum {limit}), "
                    f"including {self.indexes.counts[FAILED]} dead letters"
                )

    def append(self, values: list[bytes], row: Row) -> list[int]:
        """Add jobs that have the same row, and return their IDs, which rise across restores."""
        first = max(self.last_id, self._context.last_job, self._context.token_base) + 1
        jobs = [*range(first, first + len(values))]
        self._items.extend(jobs, values)
        self._rows.extend(jobs, [row.encode()] * len(jobs))
        self.last_id = first + len(jobs) - 1
        indexes = self.indexes
        if row.place:
            self._reindex(indexes.add, indexes.remove, first, row)
        else:
            self._reindex(indexes.add_many, indexes.remove_many, row.state, row.priority, jobs)
        return jobs

    def _store(self, job: int, row: Row) -> None:
        self._rows[job] = row.encode()
        self._reindex(self.indexes.add, self.indexes.remove, job, row)

    def _reindex(
        self, change: Callable[[*Ts], None], undo: Callable[[*Ts], None], *arguments: *Ts
    ) -> None:
        """Call `change` on the indexes, and record that `undo` reverses it."""
        self._journal.undo.append((undo, *arguments))
        change(*arguments)

    def move(self, job: int, old: Row, new: Row | None, timer_ms: int | None = None) -> None:
        """Take a job to another state, with a new timer or none. Without a new row, delete it.

        This keeps the indexes, the lease and the key in step. Only reservations, their
        acknowledgements and `delete_many` bypass it, to handle many jobs at once.
        """
        self._reindex(self.indexes.remove, self.indexes.add, job, old)
        if old.lease:
            self.leases.detach(old.lease)
        self._set_timer(job, timer_ms, is_superseded=new is not None and new.is_superseded)
        if old.is_superseded and new is None:  # or the older ones could be retried again
            self._mark_superseded(self._keys[job], job - 1)
        self._move_key(job, old.state, None if new is None else new.state)
        if new is None:
            del self._items[job], self._rows[job]
            if self._imported and job in self._imported:
                del self._imported[job]
        else:
            self._store(job, new)
        if job == self._retention_cursor:
            self._move_cursor(next(self._list_failed(job), 0))

    @property
    def can_delete_many(self) -> bool:
        """Whether `delete_many` may be used.

        It leaves other pages than `move`, so below level 7 the members' timers would run out in
        different orders. Nor does it pass on the marks that continue the work on dead letters.
        """
        return self.is_at_level_7 and not self.indexes.superseded and not self._retention_cursor

    def delete_many(self, jobs: list[int]) -> None:
        """Delete jobs that are not reserved, and that are in the order of their lanes."""
        entries = self._rows.read_entries(jobs)
        if self._keys:
            self._delete_keys(jobs, [each[NUMBER_BYTES + STATE_OFFSET] for each in entries])
        self._reindex(self._unindex_rows, self._index_rows, entries)
        ascending = sorted(jobs)  # a table removes adjacent keys in one step
        self._items.delete_many(ascending)
        self.timers.on_deleted(self._rows.delete_many(ascending))
        if self._imported:
            self._imported.discard_many(ascending)

    def count_failure(self) -> None:
        """Add one to `failures`."""
        vars(self)["failures"] = self.failures + 1

    def _set_timer(self, job: int, timer_ms: int | None, *, is_superseded: bool) -> None:
        if is_superseded:  # its timer continues the deletion of the dead letters with its key
            timer_ms = _NEXT_STEP_MS
        self.timers.set(job, timer_ms, self._context.token_base)

    # -- superseded dead letters -------------------------------------------------------------------

    def _list_superseded(self, key: StoredKey, highest: int = UNSET) -> list[int]:
        """Return the latest dead letters whose retry would undo the work of a newer job."""
        if not (self.indexes.counts[FAILED] and self.is_at_level_7):
            return []
        validate_key(key)
        dead = self.indexes.list_dead(KeyTable.pack(key), highest)
        return [*islice(dead, _SUPERSEDED_PER_JOB_MAX)]

    def delete_superseded(self, job: int) -> None:
        """Begin or continue to delete the dead letters that have a job's key, up to its own ID."""
        if job in self._keys:
            self.delete_dead(self._list_superseded(self._key(job), job))

    def delete_dead(self, jobs: Sequence[int]) -> None:
        """Delete descending failed jobs that have one key, and have the older ones follow."""
        if jobs:
            self._mark_superseded(self._keys[jobs[-1]], jobs[-1] - 1)
        for job in jobs:
            self.move(job, self.read_row(job), None)

    def _mark_superseded(self, packed_key: bytes, highest: int) -> None:
        """Mark the latest dead letter with a key, up to an ID, as the next to be deleted."""
        if job := next(self.indexes.list_dead(packed_key, highest), None):
            row = self.read_row(job)
            self.move(job, row, row._replace(is_superseded=True))

    def _is_superseded(self, job: int) -> bool:
        """Return True if a dead letter, or a later one with its key, has that mark."""
        packed_key = self._keys[job]
        return any(
            each >= job and self._keys[each] == packed_key for each in self.indexes.superseded
        )

    # -- the retention of dead letters -------------------------------------------------------------

    def _list_failed(self, start: int) -> Iterator[int]:
        return chain.from_iterable(self.indexes.list_lanes(FAILED, start))

    def _apply_retention(self, start: int) -> None:
        """Restart the timers of some failed jobs from the ID `start`, and schedule the rest."""
        jobs = [*islice(self._list_failed(start), limits.JOBS_PER_STEP_MAX + 1)]
        following = jobs.pop() if len(jobs) > limits.JOBS_PER_STEP_MAX else 0
        for job in jobs:
            self._set_timer(job, self.retention_ms, is_superseded=job in self.indexes.superseded)
        self._move_cursor(following)

    def on_retention(self, job: int, row: Row) -> None:
        """Handle the timer of a dead letter, which deletes it unless the retention has changed."""
        if job == self._retention_cursor:
            self._apply_retention(job)
        elif 0 < self._retention_cursor < job:  # its timer is that of an earlier retention
            self.timers.set(job, self.retention_ms, self._context.token_base)
        else:
            self.move(job, row, None)

    def _move_cursor(self, job: int) -> None:
        """Have the timer of a dead letter start the next step, or end the steps if `job` is 0."""
        if job:
            vars(self)["_retention_cursor"] = job
            self.timers.set(job, _NEXT_STEP_MS, self._context.token_base)
        else:
            vars(self).pop("_retention_cursor", None)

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

    @clock_query(QueueCalls.get)
    def get(self, clock_ms: float, job: int | None, key: StoredKey | None) -> JobRecord | None:
        """Return a job by its ID or its key, if there is one."""
        found = self._find_jobs(job, key)
        return self.describe(clock_ms, found[0]).to_wire() if found else None

    def _find_jobs(self, job: int | None, key: StoredKey | None) -> list[int]:
        """Return the job with an ID, or those that hold a key, or else its latest dead letter."""
        if key is None:
            validate_number("the job's ID", job, 0)
            return [job] if job is not None and job in self._rows else []
        validate_key(key)
        dead = self.indexes.find_dead(KeyTable.pack(key))
        return self.list_holders(key) or ([dead] if dead else [])

    @clock_query(QueueCalls.list_)
    def list_page(self, clock_ms: float, start: int, state: str | None) -> JobPage:
        """Return some jobs of one state, or of all by ID, and the `start` of the next page."""
        if state is None:
            validate_number("start", start, 0)
            return self._fill_page(clock_ms, self._rows.starting_at(start))
        if state not in JOB_STATES:
            raise UsageError(f"the state must be one of {', '.join(JOB_STATES)}, got {state!r:.40}")
        return self._read_page(clock_ms, start, JOB_STATES.index(state))

    @clock_query(QueueCalls.waiting)
    def waiting(self, clock_ms: float, start: int) -> JobPage:
        """Return some jobs that wait for an attempt, and the `start` of the next page or None."""
        return self._read_page(clock_ms, start, *WAITING)

    @clock_query(QueueCalls.reserved)
    def reserved(self, clock_ms: float, start: int) -> JobPage:
        """Return some reserved jobs, and the `start` of the next page or None."""
        return self._read_page(clock_ms, start, RESERVED)

    @clock_query(QueueCalls.failed)
    def failed(self, clock_ms: float, start: int) -> JobPage:
        """Return some failed jobs, and the `start` of the next page or None."""
        return self._read_page(clock_ms, start, FAILED)

    def _read_page(self, clock_ms: float, start: int, *states: int) -> JobPage:
        validate_number("start", start, 0)
        lanes = [lane for state in states for lane in self.indexes.list_lanes(state, start)]
        return self._fill_page(clock_ms, merge(*lanes))

    def _fill_page(self, clock_ms: float, entries: Iterator[int]) -> JobPage:
        records: list[JobRecord] = []
        size = 0
        for job in map(self.indexes.find_job, islice(entries, limits.JOB_PAGE_ROWS)):
            record = self.describe(clock_ms, job)
            records.append(record.to_wire())
            size += len(record.value) + len(record.key or "")
            if size >= limits.JOB_PAGE_BYTES:
                break
        return as_row((records, next(entries, None)))
