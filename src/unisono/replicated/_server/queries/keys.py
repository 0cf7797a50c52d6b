"""The reads of `Dict`, `Set` and `Counter`. Keys and values remain encoded."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from unisono._base.errors import UsageError
from unisono.replicated._limits import KEY_PAGE_BYTES, KEYS_PER_PAGE_MAX
from unisono.replicated._server.key_watches import Watches, read_changes
from unisono.replicated._server.queries import Need, Query, answers
from unisono.replicated._state.key_encoding import StoredKey, check_stored_key
from unisono.replicated._state.keys.dictionary import DictState
from unisono.replicated._state.keys.history import FIRST_REVISION
from unisono.replicated._state.keys.records import (
    HEADER_BYTES,
    check_key_count,
    check_prefix,
    measure_key,
    validate_number,
)
from unisono.replicated._state.keys.timers import Timer


@answers("Dict", "get", needs=Need.READ)
def _get(query: Query, key: StoredKey) -> bytes | None:
    check_stored_key(key)
    record: bytes | None = query.find()._items.get(key)
    return record and record[HEADER_BYTES:]


@answers("Dict", "get_many", needs=Need.READ)
def _get_many(query: Query, keys: list[StoredKey]) -> list[bytes | None]:
    """Return the values of as many of the first keys as fit into a page."""
    if type(keys) is not list:
        raise UsageError(f"expected a list of keys, got {type(keys).__name__}")
    check_key_count(len(keys))
    items, values, size = query.find()._items, list[bytes | None](), 0
    for key in keys:
        check_stored_key(key)
        record = items.get(key)
        values.append(value := record and record[HEADER_BYTES:])
        if (size := size + len(value or b"")) > KEY_PAGE_BYTES:
            break
    return values


@answers("Dict", "entry", needs=Need.READ)
def _entry(query: Query, key: StoredKey) -> list[Any] | None:
    check_stored_key(key)
    state = query.find()
    return _list_rows(query, state, [key])[0] if key in state._items else None


@answers("Dict", "contains", needs=Need.READ)
@answers("Set", "contains", needs=Need.READ)
def _contains(query: Query, key: StoredKey) -> bool:
    check_stored_key(key)
    return key in query.find()._items


@answers("Dict", "count", needs=Need.READ)
def _count(query: Query, prefix: str) -> int:
    state: DictState = query.find()
    if check_prefix(prefix):
        return state._indexes.keys.strings.count_prefix(prefix)
    return len(state._items)


@answers("Dict", "revision", needs=Need.READ)
def _revision(query: Query) -> int:
    return int(query.find()._revision)


@answers("Dict", "scan", needs=Need.READ)
def _scan(query: Query, prefix: str, start: StoredKey) -> list[Any]:
    """Return a page of rows, the start of the next page or None, and the revision."""
    check_stored_key(start)
    state: DictState = query.find()
    items, found = state._items, state._indexes.keys.scan(check_prefix(prefix), start)
    keys, following = _cut_page(found, lambda key: measure_key(key) + len(items[key]))
    return [_list_rows(query, state, keys), following, state._revision]


@answers("Dict", "changes", needs=Need.READ)
def _changes(query: Query, prefix: str, after: int, skip: int, wait_ms: int | None) -> Any:
    """Return a page as `read_changes` does. Wait up to `wait_ms` if there is nothing to report."""
    for name, number in ("after", after), ("skip", skip), ("wait_ms", wait_ms or 0):
        validate_number(name, number, 0)
    page = read_changes(query.find(), check_prefix(prefix), max(after, FIRST_REVISION), skip)
    if page.events or not page.is_current or wait_ms == 0:
        return [*page]
    return wait_for_changes(query, prefix, page.after, wait_ms / 1000 if wait_ms else None)


async def wait_for_changes(
    query: Query, prefix: str, after: int, seconds: float | None
) -> list[Any]:
    """Return the next page once there are events or progress to report, or after `seconds`."""
    if query.find()._revision == after:
        tables = query.member.key_watches
        if query.name not in tables:
            changed = partial(query.member.changes.wait, query.name)
            tables[query.name] = Watches(query.find, changed, partial(tables.pop, query.name))
        after = max(after, await tables[query.name].wait(prefix, seconds))
        await query.take_turn()
    return [*read_changes(query.find(), prefix, after, 0)]


@answers("Set", "count", needs=Need.READ)
def _count_members(query: Query) -> int:
    return len(query.find()._items)


@answers("Set", "scan", needs=Need.READ)
def _scan_members(query: Query, prefix: str, start: StoredKey) -> list[Any]:
    check_stored_key(start)
    found = query.find()._link.indexes.scan(check_prefix(prefix), start)
    return [*_cut_page(found, measure_key), 0]


@answers("Counter", "get", needs=Need.READ)
def _get_value(query: Query) -> int:
    return int(query.find()._value)


def _cut_page(keys: Iterator[Any], measure: Callable[[Any], int]) -> tuple[list[Any], Any]:
    """Return the keys of a page, and the key that follows them or None."""
    page, size = [], 0
    for key in keys:
        page.append(key)
        if (size := size + measure(key)) >= KEY_PAGE_BYTES or len(page) == KEYS_PER_PAGE_MAX:
            break
    return page, next(keys, None)


def _list_rows(query: Query, state: DictState, keys: list[Any]) -> list[list[Any]]:
    """Return each key with its record, and with the seconds that remain of its TTL or None."""
    items, timers = state._items, map(state._key_timers.get, keys)
    now_ms = query.member.key_expiry.estimate_ms(query.name)
    return [
        [key, items[key], timer and Timer.decode(timer).remaining_ms(now_ms) / 1000]
        for key, timer in zip(keys, timers, strict=True)
    ]
