"""The queries of a `Queue`."""

import asyncio
from itertools import islice
from typing import Any, Final

from unisono.replicated._limits import JOB_PAGE_BYTES, JOB_PAGE_ROWS
from unisono.replicated._server.queries import Need, Query, answers
from unisono.replicated._state.job_queue import FAILED, RESERVED, JobIndexes, QueueState
from unisono.replicated._state.keys.records import validate_number

OFFER_SECONDS: Final = 0.1
"""How long other consumers stay asleep while the one that was woken has not reserved its job."""


@answers("Queue", "count", needs=Need.READ)
def _count(query: Query) -> int:
    queue: QueueState = query.find()
    return len(queue) - queue.indexes.failed_count


@answers("Queue", "value", needs=Need.READ)
def _read_value(query: Query, lease: int, ticket: int) -> bytes | None:
    """Return the value of a reserved job, or None if the reservation has ended."""
    validate_number("lease", lease, 0)
    validate_number("ticket", ticket, 0)
    queue: QueueState = query.find()
    job = queue.indexes.tickets.get(lease, {}).get(ticket)
    return None if job is None else queue.describe(job)[1]


@answers("Queue", "reserved", needs=Need.READ)
def _list_reserved(query: Query, start: int) -> list[Any]:
    return _read_page(query.find(), RESERVED, start)


@answers("Queue", "failed", needs=Need.READ)
def _list_failed(query: Query, start: int) -> list[Any]:
    return _read_page(query.find(), FAILED, start)


def _read_page(queue: QueueState, state: int, start: int) -> list[Any]:
    """Return some jobs, and the `start` of the next page or None."""
    validate_number("start", start, 0)
    jobs, rows, size = queue.indexes.by_state[state].starting_at(start), [], 0
    for row in map(queue.describe, islice(jobs, JOB_PAGE_ROWS)):
        rows.append(row)
        if (size := size + len(row[1])) >= JOB_PAGE_BYTES:
            break
    return [rows, next(jobs, None)]


@answers("Queue", "wait", needs=Need.WRITE)
async def _wait_for_job(query: Query, lease: int) -> None:
    """Wait until a job is ready. Each new one wakes one consumer, since all would write."""
    validate_number("lease", lease, 0)
    now, seen, due = asyncio.get_running_loop().time, 0, 0.0
    while True:
        indexes: JobIndexes = query.find().indexes
        if job := indexes.find_ready(lease, indexes.offered):
            indexes.offered = job
            return
        first = indexes.find_ready(lease)
        # While jobs below the same offer remain, its consumers are not keeping up.
        if not first or first > seen:
            seen, due = first and indexes.offered, now() + OFFER_SECONDS
        if first and now() >= due:
            return
        if not await query.changed(seconds=due - now() if first else None):
            return
