"""Ends the attempts of jobs, whether a consumer, a timer or the end of a lease causes that.

`job_life` decides what becomes of a job, and `end` carries that out on its `JobTable`.
"""

from functools import partial
from heapq import nsmallest
from typing import Final

from unisono.store.state import job_life
from unisono.store.state.commands import CommandContext
from unisono.store.state.job_life import AttemptEnd
from unisono.store.state.job_rows import BLOCKED, DELAYED, FAILED, READY, RESERVED, Row, hash_job
from unisono.store.state.job_table import JobTable
from unisono.store.state.timers import Timer

_DEADLINE_PASSED: Final = b"the deadline has passed"


def fail(table: JobTable, context: CommandContext, job: int, error: bytes) -> None:
    """End the attempt of a reserved job as a failure."""
    row = table.read_row(job)
    end(table, job, row, job_life.fail(job, row, error, context.time))


def interrupt(table: JobTable, context: CommandContext, job: int, error: bytes) -> None:
    """End the attempt of a reserved job whose consumer has died or been cancelled."""
    row = table.read_row(job)
    end(table, job, row, job_life.interrupt(job, row, error, context.time))


def end(table: JobTable, job: int, old: Row, ending: AttemptEnd) -> None:
    """Carry out what `job_life` has decided for a job whose current row is `old`."""
    row = ending.row
    if ending.is_failure and old.started_at:  # the image must stay as it is below level 6
        table.count_failure()
    if not ending.keeps_place:
        table.last_id += 1
        row = row._replace(place=table.last_id)

    if table.find_successor(job):  # another attempt could overwrite its work with older data
        table.move(job, old, None)
    elif ending.pause_ms is None:
        table.move(job, old, row.unreserved(FAILED), table.retention_ms)
    elif ending.pause_ms:
        table.move(job, old, row.unreserved(DELAYED), ending.pause_ms)
    else:
        table.move(job, old, row.unreserved(READY))


def on_due(table: JobTable, context: CommandContext, due: list[tuple[Timer, int]]) -> None:
    """Handle the timers that have run out. What one means depends on the state of its job."""
    for timer, job in due:
        if not table.has_job(job):  # an earlier timer of this step has deleted it as superseded
            continue
        row = table.read_row(job)
        if row.state == RESERVED:
            _on_deadline(table, context, job, row)
        elif row.is_superseded:
            table.delete_superseded(job)
        elif row.state == BLOCKED:  # its delay is over, but the job ahead of it is still there
            table.move(job, row, row)
        elif row.state != FAILED:
            table.move(job, row, row.unreserved(READY))
        elif timer == table.timers.find(job):  # a change of the retention may have reset it
            table.on_retention(job, row)


def _on_deadline(table: JobTable, context: CommandContext, job: int, row: Row) -> None:
    if row.is_running and table.is_at_level_7:
        late = row.failed(_DEADLINE_PASSED, context.time)
        table.move(job, row, late._replace(is_overdue=True))
    else:
        fail(table, context, job, _DEADLINE_PASSED)


def on_lease_ended(table: JobTable, context: CommandContext, lease: int, count_max: int) -> int:
    """End up to `count_max` attempts of a consumer whose lease has ended. Return how many."""
    held = table.indexes.tickets.get(lease, {}).values()
    jobs = nsmallest(count_max, held)
    # A job that freezes its process makes the others there overdue too. Among several, none is
    # to blame yet: as after a crash, the pauses of their interruptions will separate them.
    overdue = [x for x in held if table.read_row(x).is_overdue] if table.indexes.overdue else []
    # In an unchanging order, the jobs behind one that kills its consumers would never begin.
    for job in sorted(jobs, key=partial(hash_job, table.last_id)):
        if overdue == [job]:
            fail(table, context, job, _DEADLINE_PASSED)
        else:
            interrupt(table, context, job, b"the consumer's lease has ended")
    return len(jobs)
