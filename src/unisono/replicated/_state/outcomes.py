"""The encoding of the results and errors that members return to clients.

An exception travels as the names of its class and base classes, and its arguments. Decoding imports
nothing: it uses the first of those classes that Unisono or Python defines.
"""

import builtins
from contextlib import suppress
from itertools import chain
from operator import length_hint
from typing import Any, Final, NamedTuple

from msgspec import Raw

from unisono._base import errors
from unisono._base.errors import (
    ClusterError,
    CommitUnknown,
    CsError,
    UnisonoError,
    UsageError,
    WireError,
)
from unisono.replicated._limits import BATCH_BYTES, RESULT_BYTES_MAX
from unisono.replicated._state.plain_values import (
    ATOMS,
    DECODED_DEPTH_MAX,
    decode_unchecked,
    encode,
    pack,
)

RESULT_LOST: Final = "the command was committed, but its result is no longer available"
_SMALL_TYPES: Final = frozenset({type(None), bool, int, float})
_SMALL_BYTES: Final = 256
_FIELD_BYTES_MAX: Final = 64
"""More than a character, or a number that a built-in type returns, takes when encoded."""


class Failure(NamedTuple):
    """The result of a command that raised an exception."""

    error: Exception


def encode_value(value: Any) -> bytes:
    """Encode the answer to a query. Raises UsageError if it is not a plain value."""
    return encode(value if type(value) in ATOMS else pack(value, DECODED_DEPTH_MAX))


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


def _create_error(cls: type[Exception], arguments: list[Any], code: int | None) -> Exception:
    try:
        error = cls(*arguments) if code is None else cls(CsError(code), "")
    except Exception:  # noqa: BLE001  # its constructor does not take its `args`
        error = cls.__new__(cls)
    error.args = tuple(arguments)
    return error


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


def decode_results(data: bytes) -> list[Any]:
    """Return a result or `Failure` for each command of a write. Raises WireError."""
    try:
        results, failed = decode_unchecked(data)
        for position in failed:
            results[position] = Failure(decode_error(results[position]))
        return [*results]
    except (ValueError, TypeError, LookupError) as error:
        raise WireError(f"malformed results: {error}") from error
