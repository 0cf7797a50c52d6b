"""The reads of the built-in types: each `@query` of their states, and those that wait."""

import asyncio
from contextlib import ExitStack
from functools import partial
from typing import TypeVar

from unisono._base.errors import UsageError
from unisono.store.limits import QUEUES_PER_WAIT_MAX
from unisono.store.server.queries import Answer, Query, answers, register
from unisono.store.server.watches import IdleConsumers, Watches, read_changes
from unisono.store.state.commands import QuerySpec
from unisono.store.state.dictionary import DictState
from unisono.store.state.job_queue import QueueState
from unisono.store.state.job_rows import READY
from unisono.store.state.object_table import BUILTIN_TYPES
from unisono.store.state.watch_history import WatchHistory
from unisono.store.wire.calls import (
    DictCalls,
    EventPage,
    Need,
    QueueCalls,
    RawEvent,
    TransactionCalls,
    Wire,
    to_wire,
)
from unisono.store.wire.keys import (
    OneKey,
    Selection,
    StoredKey,
    check_prefix,
    validate_key,
    validate_number,
)

State = TypeVar("State", DictState, QueueState)


def _run_query(spec: QuerySpec, query: Query, *arguments: object) -> object:
    if spec.reads_clock:
        arguments = query.member.key_expiry.estimate_ms(query.name), *arguments
    return spec.function(query.catalog.read_builtin(query.kind, query.name), *arguments)


def _register_queries() -> None:
    for cls in BUILTIN_TYPES.values():
        for spec in cls.queries.values():
            register(spec.call, partial(_run_query, spec))


_register_queries()


def _read(query: Query, kind: type[State], name: bytes) -> State:
    state = query.catalog.read_builtin(kind.kind, name)
    assert isinstance(state, kind)
    return state


def _find_history(query: Query) -> WatchHistory:
    """Return the history of a dict. Call this again after waiting."""
    return _read(query, DictState, query.name).history


@answers(DictCalls.either_contains)
def _either_contains(query: Query, key: StoredKey, other: bytes) -> bool:
    """Look for a key in two dicts. The gateway has authorized only the first."""
    if type(other) is not bytes:
        raise UsageError(f"expected the name of a Dict, got {type(other).__name__}")
    query.require(Need.READ, "call Dict.contains", other)
    return any(_read(query, DictState, x).contains(key) for x in (query.name, other))


@answers(DictCalls.changes)
def _changes(
    query: Query, prefix: str, after: int, skip: int, wait_ms: int | None
) -> Answer[Wire[EventPage]]:
    """Answer a watch of a prefix."""
    return _read_or_wait(query, check_prefix(prefix), after, skip, wait_ms)


@answers(DictCalls.key_changes)
def _key_changes(
    query: Query, key: StoredKey, after: int, skip: int, wait_ms: int | None
) -> Answer[Wire[EventPage]]:
    """Answer a watch of one key."""
    validate_key(key)
    return _read_or_wait(query, OneKey(key), after, skip, wait_ms)


def _read_changes(query: Query, keys: Selection, after: int, skip: int) -> EventPage:
    """Call `read_changes`. Position 0 is the start of the dict, whatever has preceded it."""
    history = _find_history(query)
    after = query.member.forgotten_dicts.translate(query.name, after) or history.first_revision
    return read_changes(history, keys, after, skip)


def _read_or_wait(
    query: Query, keys: Selection, after: int, skip: int, wait_ms: int | None
) -> Answer[Wire[EventPage]]:
    """Return a page as `read_changes` does. Wait up to `wait_ms` if there is nothing to report."""
    for name, number in ("after", after), ("skip", skip), ("wait_ms", wait_ms or 0):
        validate_number(name, number, 0)
    page = _read_changes(query, keys, after, skip)
    if page.events or not page.is_current or wait_ms == 0:
        return to_wire(page)
    return _wait_for_changes(query, keys, page.after, wait_ms / 1000 if wait_ms else None)


@answers(DictCalls.wait_for_key)
def _wait_for_key(query: Query, key: str, wait_ms: int) -> Answer[Wire[EventPage]]:
    """Answer like `changes` from now on, but report a key that exists as having just been put."""
    state = _read(query, DictState, query.name)
    revision = state.history.revision
    if (value := state.get(key)) is None:
        return _changes(query, key, revision, 0, wait_ms)
    event = RawEvent("put", key, value, revision)
    return to_wire(EventPage([to_wire(event)], after=revision, skip=0, is_current=True))


async def _wait_for_changes(
    query: Query, keys: Selection, after: int, seconds: float | None
) -> Wire[EventPage]:
    """Return the next page once there are events or progress to report, or after `seconds`."""
    if _find_history(query).revision == after:
        tables = query.member.key_watches
        if query.name not in tables:
            changed = partial(query.member.changes.wait, query.name)
            tables[query.name] = Watches(
                partial(_find_history, query), changed, partial(tables.pop, query.name)
            )
        after = max(after, await tables[query.name].wait(keys, seconds))
        await query.take_turn()
    return to_wire(_read_changes(query, keys, after, 0))


def _list_queues(query: Query, others: tuple[bytes, ...]) -> list[bytes]:
    """Return the names in a consumer's request. The gateway has authorized only the first."""
    if len(others) >= QUEUES_PER_WAIT_MAX or any(type(name) is not bytes for name in others):
        raise UsageError(f"expected the names of up to {QUEUES_PER_WAIT_MAX} queues")
    for name in others:
        query.require(Need.WRITE, "call Queue.wait", name)
    return [query.name, *others]


@answers(QueueCalls.find_ready)
def _find_ready(query: Query, *others: bytes) -> int | None:
    """Return the position of the first of the queues that has a ready job, if any."""
    for position, name in enumerate(_list_queues(query, others)):
        if _read(query, QueueState, name).indexes.counts[READY]:
            return position
    return None


@answers(QueueCalls.wait)
@answers(QueueCalls.wait_alone, needs_majority=False)
def _wait(query: Query, *others: bytes) -> Answer[int]:
    """Wait until it is the caller's turn to reserve a job, and return the position of its queue.

    The answer is only a hint, since the reservation is a write. The read barrier just keeps a
    lagging member from overlooking a job in a preferred queue, so one queue alone needs none.
    """
    query.topics += len(others)
    return _wait_for_job(query, _list_queues(query, others))


async def _wait_for_job(query: Query, names: list[bytes]) -> int:
    lines = query.member.idle_consumers
    waiter: asyncio.Future[int] = asyncio.get_running_loop().create_future()
    with ExitStack() as stack:
        for position, name in enumerate(names):
            if name not in lines:
                find = partial(_read, query, QueueState, name)
                changed = partial(query.member.changes.wait, name)
                lines[name] = IdleConsumers(find, changed, partial(lines.pop, name))
            lines[name].add(waiter, position)
            stack.callback(lines[name].remove, waiter)
        await waiter
    await query.take_turn()
    return waiter.result()


@answers(TransactionCalls.probe)
def _probe(_query: Query) -> None:
    """Do nothing. Below the level of transactions, the query is refused."""
