"""The queries of locks and barriers. A hand-over wakes only the next holder and the watchers."""

from bisect import bisect_left
from itertools import islice
from typing import Any

from unisono._base.errors import UsageError
from unisono.replicated import _limits as limits
from unisono.replicated._server.queries import Query, answers
from unisono.replicated._state.lock_records import Key, LockQueue
from unisono.replicated._state.lock_table import KIND


@answers(KIND, "grant")
async def wait_for_grant(query: Query, lease: object, number: object) -> int:
    """Return a ticket's fencing token once it has one, or 0 if it is broken or gone."""
    key = _check_key(lease, number)
    while (ticket := query.catalog.locks.tickets.get(key)) and not ticket.token:
        await query.changed((KIND, key))
    if ticket is None or ticket.is_broken or not query.catalog.locks.is_current(ticket.token):
        return 0
    return ticket.token


@answers(KIND, "passed")
async def wait_at_barrier(query: Query, lease: object, number: object) -> bool:
    """Return True once a party's barrier has opened, or False if the party was dropped first."""
    key = _check_key(lease, number)
    while key in query.catalog.locks.tickets:
        await query.changed((KIND, key))
    return key in query.catalog.locks.passed


@answers(KIND, "holders")
def list_holders(query: Query) -> list[Any]:
    """Return the holders of a lock."""
    return _describe_holders(query.catalog.locks.queues.get(query.name))[0]


@answers(KIND, "watch")
async def watch_holders(query: Query, known: object) -> list[Any]:
    """Return a version and the holders of a lock, once the version differs from `known`."""
    while True:
        queue = query.catalog.locks.queues.get(query.name)
        # A new holder always has the highest token, so these two numbers identify the set.
        version = (
            [len(queue.holders), next(reversed(queue.holders)).token]
            if queue and queue.holders
            else []
        )
        if version != known:
            return [version, list_holders(query)]
        await query.changed((KIND, query.name))


@answers(KIND, "list")
def list_locks(query: Query, start: object) -> list[Any]:
    """Return a page of the locks whose names begin with the query's, and where the next starts."""
    if type(start) is not bytes:
        raise UsageError(f"invalid start of a page: {start!r:.40}")
    table, size = query.catalog.locks, 0
    first = bisect_left(table.names, max(start, query.name))
    rows: list[Any] = []
    for name in table.names[first : first + limits.LOCK_PAGE_ROWS + 1]:
        if not name.startswith(query.name):
            break
        if len(rows) == limits.LOCK_PAGE_ROWS or size >= limits.LOCK_PAGE_BYTES:
            return [rows, name]
        queue = table.queues[name]
        holders, holder_bytes = _describe_holders(queue)
        is_shared = next(iter(queue.holders or queue.waiters)).is_shared
        rows.append([name, queue.permits, is_shared, holders, len(queue.waiters)])
        size += holder_bytes
    return [rows, None]


def _describe_holders(queue: LockQueue | None) -> tuple[list[Any], int]:
    """Return a row for each of the oldest holders, and the total size of their tickets."""
    holders = [*islice(queue.holders, limits.HOLDERS_LISTED_MAX)] if queue else []
    rows = [[each.token, each.value, *each.process, each.is_broken] for each in holders]
    return rows, sum(each.size for each in holders)


def _check_key(lease: object, number: object) -> Key:
    if type(lease) is not int or type(number) is not int:
        raise UsageError("invalid ticket: expected the ID of a lease and a number")
    return lease, number
