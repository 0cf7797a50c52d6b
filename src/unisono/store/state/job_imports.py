"""Validates the jobs of an import, compares them with those of a `Queue`, and adds them to it."""

from collections.abc import Iterator
from itertools import groupby
from operator import attrgetter
from typing import Final

from unisono._base.errors import UsageError
from unisono.store import limits
from unisono.store.state import job_admission
from unisono.store.state.commands import CommandContext
from unisono.store.state.job_rows import FAILED, JobOptions, Row
from unisono.store.state.job_table import JOB_OVERHEAD_BYTES, JobTable
from unisono.store.state.tables import KeyTable
from unisono.store.wire.calls import Columns
from unisono.store.wire.import_rows import (
    DIFFERENT,
    MARKS_BYTES_MAX,
    NEW,
    SAME,
    JobImport,
    has_value,
    read_rows,
)
from unisono.store.wire.job_keys import IDEMPOTENCY_KEY_BYTES
from unisono.store.wire.keys import validate_key

_MALFORMED: Final = "the rows of the import are malformed"
_INDIVIDUAL_FIELDS: Final = "value", "id", "idempotency_key"
_get_common_fields: Final = attrgetter(
    *(name for name in JobImport._fields if name not in _INDIVIDUAL_FIELDS)
)


def read_jobs(table: JobTable, columns: Columns) -> list[JobImport]:
    """Return the jobs in the columns of an import. Raises UsageError."""
    jobs = read_rows(columns, JobImport)
    has_idempotency_keys = len(columns) == len(JobImport._fields)
    if has_idempotency_keys and not table.is_at_level_7:
        raise UsageError(_MALFORMED)
    if any(len(job.idempotency_key) not in (0, IDEMPOTENCY_KEY_BYTES) for job in jobs):
        raise UsageError(_MALFORMED)
    return jobs


def validate_batch(jobs: list[JobImport], marks: bytes) -> None:
    """Raise UsageError if the marks of a batch are malformed, or two of its jobs share a key."""
    keys = [job.key for job in jobs if job.key is not None]
    if type(marks) is not bytes or len(marks) > MARKS_BYTES_MAX or len({*keys}) < len(keys):
        raise UsageError(_MALFORMED)


def compare(table: JobTable, jobs: list[JobImport]) -> bytes:
    """Return the verdict of `import_rows` on each job. Raises UsageError."""
    return bytes(_compare_job(table, job) for job in jobs)


def _compare_job(table: JobTable, job: JobImport) -> int:
    if job.key is not None:
        validate_key(job.key)
    if job.interruptions > job.attempt:
        raise UsageError("a job cannot have more interruptions than attempts")
    if _has_original(table, job):
        return SAME
    holders = [] if job.key is None or job.is_dead else table.list_holders(job.key)
    if holders:
        return SAME if has_value(job, table.read_value(holders[-1])) else DIFFERENT
    return DIFFERENT if job.may_be_imported else NEW


def _has_original(table: JobTable, job: JobImport) -> bool:
    """Return True if the job that was exported is itself still in this queue."""
    value = table.find_value(job.id)
    if not (value and has_value(job, value)):
        return False
    if table.read_row(job.id).created_at != job.created_at:
        return False
    return job.idempotency_key in (b"", table.idempotency_keys.find(job.id))


def restore(table: JobTable, context: CommandContext, jobs: list[JobImport]) -> None:
    """Add jobs under new IDs. Raises QuotaExceeded unless all of them fit."""
    context.require_room(JOB_OVERHEAD_BYTES * len(jobs))
    if jobs:
        table.check_limits(len(jobs), sum(len(x.value) + len(x.key or "") for x in jobs))
    for alike in _group_alike(jobs):
        numbers = _restore_alike(table, context, alike)
        if table.is_at_level_7:
            for number, original in zip(numbers, alike, strict=True):
                table.idempotency_keys.keep(number, original)


def _restore_alike(table: JobTable, context: CommandContext, jobs: list[JobImport]) -> list[int]:
    """Add a run from `_group_alike`, and return the new IDs."""
    first = jobs[0]
    values = [job.value for job in jobs]
    options = _read_options(first)
    if first.key is not None and not first.is_dead and table.list_holders(first.key):
        number, _ = job_admission.enqueue_with_key(
            table, context, first.key, first.value, options, is_limited=False, replaces=True
        )
        return [number]
    row = _restore_progress(job_admission.plan(context, values, options), first)
    timer_ms = options.delay_ms
    if first.is_dead and table.retention_ms:
        timer_ms = min(first.delay_ms or table.retention_ms, table.retention_ms)
    numbers = job_admission.add(table, context, values, row, timer_ms)
    if first.key is not None:
        (number,) = numbers
        packed_key = KeyTable.pack(first.key)
        if first.is_dead:
            table.add_dead_key(number, packed_key)
        else:
            table.add_key(number, first.key, packed_key)
    return numbers


def _group_alike(jobs: list[JobImport]) -> Iterator[list[JobImport]]:
    """Yield the runs of jobs that can share a row. A job with a key is a run by itself."""
    for _, run in groupby(jobs, _get_common_fields):
        yield [*run]


def _read_options(job: JobImport) -> JobOptions:
    """Return the options with which a job is put. A dead letter's `delay_ms` is its retention."""
    return JobOptions(
        delay_ms=0 if job.is_dead else job.delay_ms,
        attempts=job.attempts,
        backoff_ms=job.backoff_ms,
        priority=job.priority,
    )


def _restore_progress(new: Row, job: JobImport) -> Row:
    """Return the row of a new job with the attempts, the error and the times of an imported one."""
    awaits_first_attempt = job.delay_ms and not job.is_dead and not job.attempt
    return new._replace(
        state=FAILED if job.is_dead else new.state,
        attempt=job.attempt,
        interruptions=job.interruptions,
        crashes=job.crashes,
        error=job.error[: limits.JOB_ERROR_BYTES_MAX],
        created_at=job.created_at or new.created_at,
        due_at=new.due_at if awaits_first_attempt else job.due_at or new.due_at,
        started_at=job.started_at,
        failed_at=job.failed_at,
    )
