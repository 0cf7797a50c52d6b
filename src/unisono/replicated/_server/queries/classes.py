"""The queries for objects of application classes: those of proxies, and the feed of mirrors."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final, cast

from msgspec import msgpack

from unisono._base.errors import ObjectDeleted, Unavailable, UnisonoError, UsageError, WireError
from unisono._os.entropy import random_bytes
from unisono.replicated._client.class_calls import HOSTED_KIND, KIND, encode_error, encode_result
from unisono.replicated._limits import CLIENT_COMMANDS_PER_BATCH_MAX
from unisono.replicated._server.gateway import limits
from unisono.replicated._server.queries import Need, Query, WrongMember, answers, vets
from unisono.replicated._state import class_feed
from unisono.replicated._state.arguments import rebuild_arguments
from unisono.replicated._state.class_feed import Cursor, ImageCursor, ImageReader, Page
from unisono.replicated._state.class_requests import (
    decode_control,
    find_class_state,
    find_mismatch,
    read_mark,
    split_label,
)
from unisono.replicated._state.command_batch import check_runs
from unisono.replicated._state.command_machine import decode_runs
from unisono.replicated._state.operations import Open, RequestImage
from unisono.replicated._state.program import Program, decode_program, find_difference
from unisono.replicated._state.replicated_object import QUERY_ATTRIBUTE
from unisono.replicated._state.user_errors import contain

if TYPE_CHECKING:
    from unisono.replicated._client.handle import Handle
    from unisono.replicated._client.remote.wire import Write

HOST_WAIT_SECONDS: Final = 3.0
"""How long a query waits for a member that has just started to open the object."""
REDIRECT_INTERVAL_SECONDS: Final = 30.0
_IMAGE_ID_BYTES: Final = 16

# -- proxies ---------------------------------------------------------------------------------------


async def find_host(
    query: Query, class_name: str, error: type[Exception], *, creates: bool = True
) -> Handle[Any]:
    """Wait for the replica of the object. Raises `error` if the member does not host it."""
    hosts, now = query.member.hosts, asyncio.get_running_loop().time
    deadline = now() + HOST_WAIT_SECONDS
    while (handle := hosts.find(query.name)) is None:
        if hosts.can_host(query.name, class_name):
            if query.name not in query.catalog.objects and not hosts.can_host(query.name, ""):
                query.require(Need.WRITE, "create an object")
            try:
                handle = await hosts.require(query.name, class_name)
            except Exception as cause:
                if creates and isinstance(cause, ObjectDeleted):
                    await asyncio.sleep(0)  # the failed attempt is still being cleared away
                    continue
                if isinstance(cause, UnisonoError) or query.name not in hosts.failures:
                    raise
                raise error(hosts.explain_failure(query.name)) from cause
            break
        if now() >= deadline:
            raise error(_explain_missing_host(query, class_name))
        await query.changed(seconds=deadline - now())
    handle.raise_if_failed()
    return handle


def _explain_missing_host(query: Query, class_name: str) -> str:
    name = query.name.decode(errors="backslashreplace")
    return (
        f"the member does not host {name!r}: start every member with `--class "
        f"{name}=MODULE:{ascii(class_name[:100])[1:-1]}`, or use `cluster.mirror`"
    )


@answers(KIND, "open", needs=Need.READ)
async def check_hosted(query: Query, fingerprint: bytes) -> None:
    """Raise UsageError unless the member runs the object with a compatible class."""
    program = _check_program(fingerprint)
    state = find_class_state(query.catalog, query.name)
    if state is None or state.program.name == program.name:
        await find_host(query, program.name, UsageError)
    stored = query.catalog.objects[query.name].state.program
    if reason := find_difference(msgpack.encode(stored), fingerprint):
        raise UsageError(f"cannot open {query.name.decode(errors='backslashreplace')!r}: {reason}")


@answers(KIND, "query", needs=Need.READ)
def run_query(query: Query, class_name: str, version: int | None, name: str, *rest: Any) -> Any:
    """Return the outcome of a `@query` method, once the state that it has seen is verified."""

    def run(handle: Handle[Any]) -> Any:
        if reason := find_mismatch(query.catalog.objects[query.name].state, class_name, version):
            raise UsageError(reason)
        function = _find_query(cast("Any", handle.machine.cls), name)
        try:
            return encode_result(function(handle.machine.object, *rest))
        except BaseException as error:  # noqa: BLE001  # re-raised in the client
            return encode_error(contain(error))

    async def run_when_hosted() -> Any:
        handle = await find_host(query, class_name, Unavailable)
        outcome = run(handle)
        await handle.verify()
        return outcome

    find_class_state(query.catalog, query.name)
    found = query.member.hosts.find(query.name)
    return run(found) if found and found.error is None and found.is_verified else run_when_hosted()


@lru_cache(maxsize=1024)
def _find_query(cls: type, name: str) -> Callable[..., Any]:
    function = getattr(cls, name, None)
    if function is None or not hasattr(function, QUERY_ATTRIBUTE):
        raise UsageError(f"the member's {cls.__name__} has no query {name!r}: upgrade the members")
    return rebuild_arguments(function)


@vets(KIND)
@vets(HOSTED_KIND)
def check_write(query: Query, write: Write) -> None:
    """Raise WireError for too many calls, or an operation that members might not decode alike."""
    runs = decode_runs(write.runs)
    if not query.is_privileged:
        check_runs(runs, CLIENT_COMMANDS_PER_BATCH_MAX)
    match runs:
        case [["control", 2, [_, bytes(data)]]]:
            operation = decode_control(data)
            _check_canonical(operation, data)
            if type(operation) is Open:
                _check_program(operation.program)
            elif type(operation) is RequestImage and query.name in query.catalog.objects:
                size = query.catalog.objects[query.name].charged_bytes
                query.charge((size + limits.IMAGE_OVERHEAD_BYTES) * limits.IMAGE_SECONDS_PER_BYTE)
        case [[label, _, _], *_] if query.name:
            if query.member.hosts.find(query.name) is None:  # it has failed, or is gone
                class_name, _ = split_label(label)
                if write.kind == HOSTED_KIND:
                    query.member.hosts.create(query.name, class_name)
                if write.kind == HOSTED_KIND or query.name in query.catalog.objects:
                    query.member.hosts.prepare(query.name, class_name)
                if write.kind == HOSTED_KIND:
                    _require_host(query, class_name)
        case _:
            pass


def _require_host(query: Query, class_name: str) -> None:
    """Keep calls out of the log if this member could not tell their results.

    At first the client is sent away, since another member may host the object, or this one soon.
    That holds up its other calls, so after a while the calls fail instead.
    """
    hosts, name, now = query.member.hosts, query.name, asyncio.get_running_loop().time()
    if name in hosts.unopenable:
        reason = hosts.explain_failure(name)
        if not ((state := find_class_state(query.catalog, name)) and state.holders):
            raise Unavailable(reason)  # no other member runs it either
    elif hosts.can_host(name, class_name):
        return
    else:
        reason = _explain_missing_host(query, class_name)
    if name not in query.catalog.objects:
        raise Unavailable(reason)
    if now - hosts.missed_at.setdefault(name, now) > REDIRECT_INTERVAL_SECONDS:
        hosts.missed_at[name] = now
    raise (WrongMember if now - hosts.missed_at[name] < HOST_WAIT_SECONDS else Unavailable)(reason)


def _check_program(fingerprint: bytes) -> Program:
    if (size := len(fingerprint)) > limits.PROGRAM_BYTES_MAX:
        raise UsageError(f"class too large: {size} bytes (maximum {limits.PROGRAM_BYTES_MAX})")
    program = decode_program(fingerprint)
    _check_canonical(program, fingerprint)
    return program


def _check_canonical(record: object, data: bytes) -> None:
    """Extra fields could be nested so deeply that only some of the members can skip them."""
    if msgpack.encode(record) != data:
        raise WireError(f"malformed {type(record).__name__}: it has unknown fields")


# -- mirrors ---------------------------------------------------------------------------------------


@answers(KIND, "mark", needs=Need.READ)
def get_mark(query: Query) -> list[int]:
    """Return how far a mirror has to get in order to be current."""
    return read_mark(query.catalog, query.name)


@answers(KIND, "writable", needs=Need.READ, needs_majority=False)
def is_writable(query: Query) -> bool:
    """Return True if the client's mirror may become a holder, which affects the object."""
    return query.name.startswith(query.client.permissions.write)


@answers(KIND, "follow", needs=Need.READ)
async def follow(query: Query, holder: bytes, encoded: bytes) -> bytes:
    """Return the `Page` after a `Cursor`, as soon as there is one."""
    cursor = msgpack.decode(encoded, type=Cursor)
    while read_mark(query.catalog, query.name) == [cursor.lineage, cursor.changes]:
        await query.changed()
    return msgpack.encode(_compose_page(query, holder, cursor))


def _compose_page(query: Query, holder: bytes, cursor: Cursor) -> Page:
    catalog = query.catalog
    page, target = Page(catalog.token_base), catalog.objects.get(query.name)
    if target is None or (history := target.history) is None:
        page.is_last = True
    elif cursor.lineage == page.lineage and class_feed.can_resume(cursor, target.state, history):
        page.steps, page.is_last = class_feed.list_steps(cursor, history)
        if page.is_last:
            page.state = class_feed.summarize(target.state, holder, catalog.participants)
            page.participants = catalog.participants
    else:
        history.reader = history.reader or ImageReader(random_bytes(_IMAGE_ID_BYTES), history)
        page.image = history.reader.identity, history.position
    return page


@answers(KIND, "image", needs=Need.READ, needs_majority=False)
def read_image(query: Query, encoded: bytes) -> list[Any]:
    """Return whether the image of an `ImageCursor` is still there, and its next part."""
    cursor = msgpack.decode(encoded, type=ImageCursor)
    target = query.catalog.objects.get(query.name)
    reader = target.history.reader if target and target.history else None
    if reader is None or reader.identity != cursor.image:
        return [False, None]
    return [True, reader.read(cursor)]
