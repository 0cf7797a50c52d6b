"""How a new job enters a `Queue`: its row, the limits that apply, and the job that it replaces.

`job_table` has the rules for keys. Each function checks all that can fail before its first change.
"""

from collections.abc import Sequence

from unisono._base.errors import UsageError
from unisono.store import limits
from unisono.store.state.commands import CommandContext
from unisono.store.state.job_life import read_row_time
from unisono.store.state.job_rows import BLOCKED, DELAYED, READY, RESERVED, JobOptions, Row
from unisono.store.state.job_table import JOB_OVERHEAD_BYTES, JobTable
from unisono.store.state.tables import KeyTable
from unisono.store.wire.calls import as_row
from unisono.store.wire.keys import StoredKey, validate_key, validate_number, validate_ttl


def enqueue(
    table: JobTable,
    context: CommandContext,
    values: list[bytes],
    options: JobOptions,
    *,
    is_limited: bool,
) -> list[int]:
    """Add jobs without keys. `is_limited` says whether the queue's own limits apply."""
    row = plan(context, values, options)
    if is_limited:
        table.check_limits(len(values), sum(map(len, values)))
    return add(table, context, values, row, options.delay_ms)


def enqueue_with_key(
    table: JobTable,
    context: CommandContext,
    key: StoredKey,
    value: bytes,
    options: JobOptions,
    *,
    is_limited: bool,
    replaces: bool = False,
    dead: Sequence[int] = (),
) -> tuple[int, bool]:
    """Add a job with a key. The failed jobs in `dead` are deleted, and leave it their room."""
    validate_key(key)
    holders = table.list_holders(key)
    if holders and not replaces:  # this needs no room, so no limit applies
        return as_row((holders[0], False))
    row = plan(context, [value], options)
    packed_key = KeyTable.pack(key)
    freed = sum(len(table.read_value(each)) + len(packed_key) for each in dead)

    waiting = None
    for holder in holders:
        if table.read_row(holder).state == RESERVED:
            row = row._replace(state=BLOCKED)
        else:
            waiting = holder
    if waiting is None:
        growth = len(value) + len(packed_key) - freed
        if is_limited and (growth > 0 or not dead):
            table.check_limits(1 - len(dead), growth)
    else:
        growth = len(value) - len(table.read_value(waiting)) - freed
        if is_limited and growth > 0:
            table.check_limits(-len(dead), growth)
        row = _displace(table, waiting, row)

    if dead:
        table.delete_dead(dead)
    (job,) = add(table, context, [value], row, options.delay_ms)
    table.add_key(job, key, packed_key)
    return as_row((job, True))


def _displace(table: JobTable, waiting: int, row: Row) -> Row:
    """Delete a waiting job, and return `row` with what its replacement inherits from it.

    The replacement has another ID, or a late acknowledgement of the old job would delete it. It
    inherits the place, or a key that is put often would never reach the front.
    """
    old = table.read_row(waiting)
    table.move(waiting, old, None)
    due_at = old.due_at if old.state == row.state == READY else row.due_at
    return row._replace(place=old.place or waiting, due_at=due_at)


def plan(context: CommandContext, values: list[bytes], options: JobOptions) -> Row:
    """Return the row for new jobs. Raises UsageError, or QuotaExceeded if the store is full."""
    if set(map(type, values)) != {bytes}:
        raise UsageError("the values of a queue must be encoded")
    validate_ttl(options.delay_ms, 0)
    validate_ttl(options.backoff_ms, 0)
    validate_number("attempts", options.attempts, 1, limits.JOB_ATTEMPTS_MAX)
    validate_number("priority", options.priority, 0, limits.JOB_PRIORITY_MAX)
    context.require_room(JOB_OVERHEAD_BYTES)
    return Row(
        state=DELAYED if options.delay_ms else READY,
        priority=options.priority,
        attempts=options.attempts,
        backoff_ms=options.backoff_ms,
        due_at=context.time + options.delay_ms // 1000,
        created_at=read_row_time(context),
    )


def add(
    table: JobTable, context: CommandContext, values: list[bytes], row: Row, timer_ms: int
) -> list[int]:
    """Add jobs with a row from `plan`, and return their IDs. This cannot fail."""
    jobs = table.append(values, row)
    if timer_ms:
        for job in jobs:
            table.timers.set(job, timer_ms, context.token_base)
    return jobs
