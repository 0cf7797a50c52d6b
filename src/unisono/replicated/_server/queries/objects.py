"""The reads of the built-in types: each `@query` of their states, and the two that wait."""

from functools import partial
from typing import Any

from unisono.replicated._server.idle_consumers import IdleConsumers
from unisono.replicated._server.key_watches import Watches, read_changes
from unisono.replicated._server.queries import Need, Query, answers
from unisono.replicated._state.commands import QuerySpec
from unisono.replicated._state.object_table import BUILTIN_TYPES
from unisono.replicated._state.watch_history import FIRST_REVISION, WatchHistory
from unisono.replicated._wire.keys import check_prefix, validate_number


def _run_query(spec: QuerySpec, query: Query, *arguments: Any) -> Any:
    if spec.reads_clock:
        arguments = query.member.key_expiry.estimate_ms(query.name), *arguments
    return spec.function(query.find(), *arguments)


def _register_queries() -> None:
    for kind, cls in BUILTIN_TYPES.items():
        for name, spec in cls.queries.items():
            answers(kind, name, needs=Need.READ)(partial(_run_query, spec))


_register_queries()


def _find_history(query: Query) -> WatchHistory:
    history: WatchHistory = query.find().history
    return history


@answers("Dict", "changes", needs=Need.READ)
def _changes(query: Query, prefix: str, after: int, skip: int, wait_ms: int | None) -> Any:
    """Return a page as `read_changes` does. Wait up to `wait_ms` if there is nothing to report."""
    for name, number in ("after", after), ("skip", skip), ("wait_ms", wait_ms or 0):
        validate_number(name, number, 0)
    page = read_changes(
        _find_history(query), check_prefix(prefix), max(after, FIRST_REVISION), skip
    )
    if page.events or not page.is_current or wait_ms == 0:
        return [*page]
    return _wait_for_changes(query, prefix, page.after, wait_ms / 1000 if wait_ms else None)


async def _wait_for_changes(
    query: Query, prefix: str, after: int, seconds: float | None
) -> list[Any]:
    """Return the next page once there are events or progress to report, or after `seconds`."""
    if _find_history(query).revision == after:
        tables = query.member.key_watches
        if query.name not in tables:
            changed = partial(query.member.changes.wait, query.name)
            tables[query.name] = Watches(
                partial(_find_history, query), changed, partial(tables.pop, query.name)
            )
        after = max(after, await tables[query.name].wait(prefix, seconds))
        await query.take_turn()
    return [*read_changes(_find_history(query), prefix, after, 0)]


@answers("Queue", "wait", needs=Need.WRITE)
async def _wait_for_job(query: Query, lease: int) -> None:
    """Wait until it is the caller's turn to reserve a ready job."""
    validate_number("lease", lease, 0)
    lines = query.member.idle_consumers
    if query.name not in lines:
        changed = partial(query.member.changes.wait, query.name)
        lines[query.name] = IdleConsumers(query.find, changed, partial(lines.pop, query.name))
    await lines[query.name].wait(lease)
    await query.take_turn()
