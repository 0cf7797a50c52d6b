"""The contents of requests and replies: batches of commands, results, errors and lists of locks.

Consecutive calls of the same command form a run, whose arguments share one flat list. That is
cheaper to encode and decode than a list per call, and lets a replica execute a run in bulk.

An exception travels as the names of its class and base classes, and its arguments. Decoding imports
nothing: it uses the first of those classes that Unisono or Python defines.
"""

import builtins
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, repeat
from operator import length_hint
from typing import Any, Final, Literal, NamedTuple, TypeAlias

from msgspec import Raw, msgpack

from unisono._base import errors
from unisono._base.errors import (
    ClusterError,
    CommitUnknown,
    CsError,
    UnisonoError,
    UsageError,
    WireError,
)
from unisono.store.limits import (
    BATCH_BYTES,
    COMMANDS_PER_BATCH_MAX,
    DICT_ENTRY_BYTES,
    OPERATION_BYTES_MAX,
    RESULT_BYTES_MAX,
    STRING_DISCOUNT,
)
from unisono.store.wire.calls import HolderRow, LockRow
from unisono.store.wire.plain_values import (
    ATOMS,
    DECODED_DEPTH_MAX,
    DECODING_ERRORS,
    SMALL_BYTES,
    are_atom_types,
    check_nesting,
    decode_extension,
    decode_unchecked,
    describe_excess,
    encode,
    encode_plain,
    pack,
)
from unisono.store.wire.values import decode_for_display

COMMAND_BYTES: Final = 40
"""The estimated size of a call, not counting strings, bytes and containers."""
RESULT_LOST: Final = "the command was committed, but its result is no longer available"
_SMALL_TYPES: Final = frozenset({type(None), bool, int, float})
_SMALL_BYTES: Final = 256
_FIELD_BYTES_MAX: Final = 64
"""More than a character, or a number that a built-in type returns, takes when encoded."""


# -- Commands --------------------------------------------------------------------------------------

Run: TypeAlias = tuple[str, int, list[object]]
"""A command, its number of arguments per call (its *width*), and the arguments of all the calls.

If the width is 0, the list holds one None per call.
"""
_decode_runs: Final = msgpack.Decoder(
    list[tuple[str, int, list[Any]]], ext_hook=decode_extension
).decode


def capture(arguments: tuple[Any, ...]) -> tuple[tuple[object, ...], int]:
    """Return arguments that can no longer change, and what they count for in a batch.

    Raises:
        UsageError: If an argument is not a plain value.
        ClusterError: If they are far too large.
    """
    size = COMMAND_BYTES
    for each in arguments:
        kind = type(each)
        if kind is str or kind is bytes:
            size += len(each) // STRING_DISCOUNT
        elif kind not in ATOMS:
            break
    else:
        if size > OPERATION_BYTES_MAX:  # the writer compares the exact size, but on a copy
            raise describe_excess()
        return arguments, size
    entries = sum([len(argument) for argument in arguments if type(argument) is dict])
    arguments = tuple([Raw(encode_plain(each, scans=SMALL_BYTES)) for each in arguments])
    return arguments, COMMAND_BYTES + sum(map(len, arguments)) + DICT_ENTRY_BYTES * entries


def join_runs(calls: Iterable[tuple[str, tuple[object, ...]]]) -> list[Run]:
    """Return the runs for a sequence of command names and captured arguments."""
    runs: list[Run] = []
    run: Run = "", -1, []
    for name, arguments in calls:
        if name != run[0] or len(arguments) != run[1]:
            runs.append(run := (name, len(arguments), []))
        run[2].extend(arguments or (None,))
    return runs


def decode_runs(data: bytes) -> list[Run]:
    """Decode the commands of a batch. A malformed batch has none, in every replica alike."""
    calls = 0
    try:
        runs: list[Run] = _decode_runs(data)
        for _, width, arguments in runs:
            if not 0 <= width <= len(arguments) or len(arguments) % (width or 1):
                return []
            calls += len(arguments) // (width or 1)
            if not are_atom_types(map(type, arguments)):
                check_nesting(arguments, 3)  # in the list of runs, their run and their own list
    except (WireError, *DECODING_ERRORS):
        return []
    return runs if calls <= COMMANDS_PER_BATCH_MAX else []


def split_run(width: int, arguments: list[object]) -> Iterable[tuple[object, ...]]:
    """Return the arguments of each call in a run."""
    return zip(*[iter(arguments)] * width, strict=True) if width else repeat((), len(arguments))


def split_runs(runs: Iterable[Run]) -> Iterator[tuple[str, tuple[object, ...]]]:
    """Yield the command name and the arguments of each call, in order."""
    for name, width, arguments in runs:
        for each in split_run(width, arguments):
            yield name, each


# -- Results and errors ----------------------------------------------------------------------------


class Failure(NamedTuple):
    """The result of a command that raised an exception."""

    error: Exception


_decode_results: Final = msgpack.Decoder(
    tuple[list[Any], list[int]], ext_hook=decode_extension
).decode


def encode_results(results: list[Any]) -> bytes:
    """Encode a result or `Failure` for each command. Those that do not fit become failures."""
    types = {*map(type, results)}
    if types <= _SMALL_TYPES or (types == {bytes} and sum(map(len, results)) <= BATCH_BYTES):
        return encode([results, ()])
    if types <= {list, type(None)} and _are_modest_rows(results):
        return encode([results, ()])
    values: list[Raw | bytes] = []
    failed, room = [], RESULT_BYTES_MAX
    for position, result in enumerate(results):
        is_failure = type(result) is Failure
        data = encode_error(result.error) if is_failure else encode_value(result)
        if len(data) > max(room, _SMALL_BYTES):
            is_failure, data = True, encode_error(CommitUnknown(RESULT_LOST))
        room -= len(data)
        values.append(data if is_failure else Raw(data))
        if is_failure:
            failed.append(position)
    return encode([values, failed])


def _are_modest_rows(rows: list[Any]) -> bool:
    """Return True if lists need neither packing nor a check of each one's size."""
    fields = [*chain.from_iterable(filter(None, rows))]
    if not ATOMS.issuperset(map(type, fields)):
        return False
    return sum(map(length_hint, fields)) + len(fields) <= RESULT_BYTES_MAX // _FIELD_BYTES_MAX


def decode_results(data: bytes) -> list[object]:
    """Return a result or `Failure` for each command of a write. Raises WireError."""
    try:
        results, failed = _decode_results(data)
        for position in failed:
            results[position] = Failure(decode_error(results[position]))
    except (LookupError, *DECODING_ERRORS) as error:
        raise WireError(f"malformed results: {error}") from error
    return results


encode_value: Final = partial(encode_plain, depth=DECODED_DEPTH_MAX, room=sys.maxsize)
"""Encode the answer to a query. Raises UsageError if it is not a plain value."""
decode_value: Final = decode_unchecked


def encode_error(error: Exception) -> bytes:
    """Encode an exception. If its arguments are not plain values, its text replaces them."""
    names = [cls.__name__ for cls in type(error).__mro__ if not issubclass(Exception, cls)]
    code = int(error.code) if isinstance(error, ClusterError) else None
    try:
        arguments = pack([*error.args])
    except UsageError:
        arguments = [str(error)]
    return encode([names or ["Exception"], arguments, code])


def describe_unknown_query(kind: str, method: str) -> str:
    """Return a member's refusal of a query that it lacks. Clients recognise it, so it is fixed."""
    return f"the member has no query {kind}.{method}: check its release"


def decode_error(data: bytes) -> Exception:
    """Decode an exception. Raises WireError."""
    try:
        names, arguments, code = decode_unchecked(data)
        for name in names:
            for namespace in (errors, builtins):
                cls = getattr(namespace, name, None)
                if isinstance(cls, type) and issubclass(cls, Exception):
                    with suppress(TypeError):
                        return _create_error(cls, arguments, code)
        return UnisonoError(f"{names[0]}: {', '.join(map(str, arguments))}")
    except (ValueError, TypeError, LookupError) as error:
        raise WireError(f"malformed error: {error}") from error


def _create_error(cls: type[Exception], arguments: list[object], code: int | None) -> Exception:
    try:
        error = cls(*arguments) if code is None else cls(CsError(code), "")
    except Exception:  # noqa: BLE001  # its constructor does not take its `args`
        error = cls.__new__(cls)
    error.args = tuple(arguments)
    return error


# -- What clients learn about the locks of others --------------------------------------------------


class LockHolder(NamedTuple):
    """A holder of a lock, as returned by `Lock.holders`.

    Example:
        >>> async with cluster.lock("api", value="10.0.0.1:8000") as lock:
        ...     (holder,) = await cluster.lock("api").holders()
        ...     print(holder.value, holder.token == lock.token)
        10.0.0.1:8000 True
    """

    token: int
    """The holder's fencing token."""
    value: Any
    """The `value` that the holder has passed to `Cluster.lock`, such as its address."""
    node_id: int
    """The node of the member through which it has asked for the lock."""
    pid: int
    """Its process ID on `host`. Over TCP, this is what the client has reported."""
    is_broken: bool
    """Whether `break_lock` has asked the holder to stop."""
    client: str
    """The name in its credentials, ``unix:USER``, or `(embedded)` in a member's own process."""
    host: str
    """The IP address from which it has connected, or else the name of its member's host."""


class LockInfo(NamedTuple):
    """A lock that is held or awaited, as returned by `cluster.admin.locks`.

    Example:
        >>> async with cluster.lock("prices", shared=True), cluster.lock("prices", shared=True):
        ...     for info in await cluster.admin.locks():
        ...         print(info.name, info.mode, len(info.holders), info.waiters)
        prices shared 2 0
    """

    name: str
    """The name of the lock."""
    mode: Literal["exclusive", "shared", "semaphore"]
    """How the lock is held or, if it has no holder, what its first waiter asks for."""
    permits: int
    """The number of permits of a semaphore, or 1 for a lock."""
    holders: tuple[LockHolder, ...]
    """The holders, oldest first. At most 4,096 are listed."""
    waiters: int
    """The number of requests that are waiting."""


def to_holders(rows: Sequence[HolderRow]) -> list[LockHolder]:
    """Convert a member's answer. A malformed value is left as bytes."""
    return [LockHolder(row[0], decode_for_display(row[1]), *row[2:]) for row in rows]


def to_info(row: LockRow) -> LockInfo:
    """Convert a row of a member's list of locks."""
    name, permits, is_shared, holders, waiters = row
    return LockInfo(
        name.decode(errors="backslashreplace"),
        "shared" if is_shared else "semaphore" if permits > 1 else "exclusive",
        permits,
        tuple(to_holders(holders)),
        waiters,
    )
