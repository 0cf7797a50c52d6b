"""The queries of locks, barriers and leases.

A hand-over wakes only the next holder and the watchers. The queries of a lease are open to every
client, so they reveal neither its owner nor what it holds.
"""

from bisect import bisect_left
from collections.abc import Iterator
from itertools import islice

from unisono._base.errors import UsageError
from unisono.store import limits
from unisono.store.server.queries import Query, answers
from unisono.store.state.catalog import Catalog
from unisono.store.state.leases import ENDED
from unisono.store.state.lock_table import KIND, Key, LockQueue, Ticket
from unisono.store.wire.calls import HolderRow, LeaseCalls, LockCalls, LockRow, as_row


@answers(LockCalls.grant)
async def wait_for_grant(query: Query, lease: object, number: object) -> int:
    """Return a ticket's fencing token once it has one, or 0 if it is broken or gone."""
    key = _check_key(lease, number)
    while (ticket := _find_ticket(query, key)) and not ticket.token:
        await query.changed((KIND, key))
    if ticket is None or ticket.is_broken or not query.catalog.locks.is_current(ticket.token):
        return 0
    return ticket.token


@answers(LockCalls.passed)
async def wait_at_barrier(query: Query, lease: object, number: object) -> bool:
    """Return True once a party's barrier has opened, or False if the party was dropped first."""
    key = _check_key(lease, number)
    while _find_ticket(query, key):
        await query.changed((KIND, key))
    return key in query.catalog.locks.passed


@answers(LockCalls.holders)
def list_holders(query: Query) -> list[HolderRow]:
    """Return the holders of a lock."""
    return describe_holders(query.catalog, query.catalog.locks.queues.get(query.name))[0]


@answers(LockCalls.watch)
async def watch_holders(query: Query, known: object) -> tuple[list[int], list[HolderRow]]:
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
            return as_row((version, describe_holders(query.catalog, queue)[0]))
        await query.changed((KIND, query.name))


@answers(LockCalls.list_)
def list_locks(query: Query, start: object) -> tuple[list[LockRow], bytes | None]:
    """Return a page of the locks whose names begin with the query's, and where the next starts."""
    if type(start) is not bytes:
        raise UsageError(f"invalid start of a page: {start!r:.40}")
    table, size = query.catalog.locks, 0
    rows: list[LockRow] = []
    for name in list_readable(query, start):
        if len(rows) == limits.LOCK_PAGE_ROWS or size >= limits.LOCK_PAGE_BYTES:
            return as_row((rows, name))
        queue = table.queues[name]
        holders, holder_bytes = describe_holders(query.catalog, queue)
        is_shared = next(iter(queue.holders or queue.waiters)).is_shared
        rows.append(as_row((name, queue.permits, is_shared, holders, len(queue.waiters))))
        size += holder_bytes
    return as_row((rows, None))


def list_readable(query: Query, start: bytes) -> Iterator[bytes]:
    """Yield names in order. The start of the next page must not reveal any other name either."""
    names = query.catalog.locks.names
    for granted in query.client.permissions.read:
        shorter, prefix = sorted([granted, query.name], key=len)
        if prefix.startswith(shorter):
            position = bisect_left(names, max(start, prefix))
            while position < len(names) and names[position].startswith(prefix):
                yield names[position]
                position += 1


def describe_holders(
    catalog: Catalog, queue: LockQueue | None, count: int | None = None
) -> tuple[list[HolderRow], int]:
    """Return a row for each of the oldest holders, and the total size of their tickets."""
    holders = [*islice(queue.holders, count or limits.HOLDERS_LISTED_MAX)] if queue else []
    rows = []
    for each in holders:
        owner = catalog.leases.find(each.key[0]) or catalog.leases.ending[each.key[0]]
        who = owner.identity, owner.host
        rows.append(as_row((each.token, each.value, *each.process, each.is_broken, *who)))
    return rows, sum(each.size for each in holders)


def _find_ticket(query: Query, key: Key) -> Ticket | None:
    """Return a ticket, unless it is for another name than the one that has been authorised."""
    ticket = query.catalog.locks.tickets.get(key)
    return ticket if ticket and ticket.name == query.name else None


def _check_key(lease: object, number: object) -> Key:
    if type(lease) is not int or type(number) is not int:
        raise UsageError("invalid ticket: expected the ID of a lease and a number")
    return lease, number


@answers(LeaseCalls.get)
def get_seconds(query: Query, lease: int) -> float | None:
    """Return the length of a lease, or None if it has ended."""
    record = query.catalog.leases.find(lease)
    return None if record is None else record.seconds


@answers(LeaseCalls.ended)
async def wait_for_end(query: Query, lease: int) -> None:
    """Wait until a lease has ended."""
    while query.catalog.leases.find(lease):
        await query.changed((ENDED, lease))


@answers(LeaseCalls.sync)
def pass_barrier(_query: Query) -> None:
    """Do nothing besides the read barrier."""
