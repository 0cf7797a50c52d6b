"""A job's life: its states, and what becomes of it when an attempt ends.

========== ================================== ==============================================
From       Event                              To
========== ================================== ==============================================
           `put`                              READY, or DELAYED if it has a delay
           `replace` of a reserved job        BLOCKED, as that job's *successor*
DELAYED    its timer                          READY
BLOCKED    the job ahead of it goes           READY, or DELAYED while its own timer runs
READY      `reserve`, `take` or `prefetch`    RESERVED, which begins an *attempt*
RESERVED   `release`                          READY, or DELAYED if it is given a delay
RESERVED   `fail`, `reschedule`, `postpone`   READY or DELAYED; FAILED if no attempt is left, or
                                              if `reschedule` has no pause
RESERVED   an interruption: `take_back`, the  READY or DELAYED; FAILED after too many crashes, or
           lease's end, or `fail` marked so   if it may run only once
RESERVED   its deadline                       as for `fail`, or it stays RESERVED as *overdue*
waiting    `replace`                          gone, in favour of a new job that takes its place
FAILED     `retry`                            READY
FAILED     its retention, or a newer job      gone
any        `bury`                             FAILED
any        `discard`, `cancel` or `purge`     gone; `purge` spares reserved jobs
========== ================================== ==============================================

The events are commands of `QueueState`. *Waiting* is READY, DELAYED or BLOCKED. A FAILED job is a
*dead letter*, and clients see its state as "dead". An acknowledgement is a `discard`.

A job that has a successor is gone however its attempt ends, because the successor's data is newer.

Ready jobs are handed out by priority, and then in the order of their *places*. A job's place is its
ID until it is handed back. It then moves to the back, or else one that always returns would starve
those behind it.

An attempt is *interrupted* if its consumer dies or is cancelled. That is rarely the job's fault, so
interruptions are counted apart from failures, and have their own back-off. One that meets a running
job is also a *crash*. If a lease ends with just one overdue job, that job fails instead.

From level 7, a running job whose deadline passes is *overdue*, and stays with its consumer until
that ends the attempt or dies. A thread cannot be cancelled, so a job that hangs would otherwise
take one consumer after another.

The functions here only decide. `job_attempts.end` carries their decision out.
"""

from msgspec import Struct

from unisono.store import limits
from unisono.store.state.commands import CommandContext
from unisono.store.state.job_rows import FAILED, PAUSE_MS_MIN, TIMES_LEVEL, Row


class AttemptEnd(Struct, frozen=True, kw_only=True, gc=False):
    """What becomes of a job whose attempt ends."""

    row: Row
    """Its new counters and error. The state and the reservation are still the old ones."""
    pause_ms: int | None
    """After how long it is ready again, or None if it becomes a dead letter."""
    keeps_place: bool = False
    """Whether it stays where it was in the queue, instead of moving behind all other jobs."""
    is_failure: bool = False
    """Whether monitoring counts the attempt as failed."""


def read_row_time(context: CommandContext) -> int:
    """Return the time at which a job is put or reserved. Below level 6 it is 0, for "unknown"."""
    return max(context.time, 1) if context.level >= TIMES_LEVEL else 0


def release(row: Row, error: bytes, now: int, *, delay_ms: int, keeps_place: bool) -> AttemptEnd:
    """Hand a job back as if its attempt had never begun."""
    if error:
        row = row.failed(error, now)
    return AttemptEnd(
        row=row._replace(attempt=row.attempt - 1), pause_ms=delay_ms, keeps_place=keeps_place
    )


def fail(job: int, row: Row, error: bytes, now: int) -> AttemptEnd:
    """Charge a job for its attempt, and have it back off."""
    return reschedule(row, error, now, pause_ms=row.find_pause_ms(job))


def reschedule(row: Row, error: bytes, now: int, *, pause_ms: int | None) -> AttemptEnd:
    """Charge a job for its attempt, and pause it unless that was its last or `pause_ms` is None."""
    if row.is_last_attempt:
        pause_ms = None
    return AttemptEnd(row=row.failed(error, now), pause_ms=pause_ms, is_failure=True)


def postpone(job: int, row: Row, error: bytes, now: int) -> AttemptEnd:
    """End an attempt that has failed through no fault of its job, and allow one more instead."""
    if 1 < row.attempts < limits.JOB_ATTEMPTS_MAX:  # with one attempt, a job runs at most once
        pause_ms = max(row.find_pause_ms(job), PAUSE_MS_MIN)
        return reschedule(row._replace(attempts=row.attempts + 1), error, now, pause_ms=pause_ms)
    return fail(job, row, error, now)


def interrupt(job: int, row: Row, error: bytes, now: int) -> AttemptEnd:
    """End an attempt whose consumer has died or been cancelled, which uses up no attempt."""
    crashes = row.crashes + 1 if row.is_running else row.crashes
    row = row.failed(error, now)._replace(interruptions=row.interruptions + 1, crashes=crashes)
    # With one attempt, a job runs at most once.
    if crashes >= limits.JOB_INTERRUPTIONS_MAX or row.attempts == 1:
        return AttemptEnd(row=row, pause_ms=None)
    if row.interruptions > limits.JOB_PROMPT_RETURNS_MAX:
        return AttemptEnd(row=row, pause_ms=row.find_interruption_pause_ms(job))
    return AttemptEnd(row=row, pause_ms=0, keeps_place=True)


def bury(row: Row, error: bytes, now: int, *, is_rehearsal: bool) -> AttemptEnd:
    """Make a job in any state a dead letter, and mark that a transaction has settled it.

    Without the mark, a stale attempt could still commit its own transaction for the job.
    """
    settled = row.failed(error, now)._replace(is_settled=True)
    if row.state == FAILED or is_rehearsal:  # nothing would undo a rehearsal's count
        return AttemptEnd(row=settled, pause_ms=None, keeps_place=True)
    return AttemptEnd(row=settled, pause_ms=None, is_failure=True)
