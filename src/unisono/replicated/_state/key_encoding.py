"""The form in which `Dict` and `Set` store their keys: a `str` as it is, anything else as bytes.

Python randomises only the hashes of strings and bytes. With numbers, UUIDs or tuples as keys, a
client could choose colliding ones and make every member's work quadratic, as `decoding_cost`
explains. Members only compare the bytes, so equal keys must have the same encoding.
"""

from datetime import UTC, date, datetime, timedelta
from types import NoneType
from typing import Any, Final, TypeAlias
from uuid import UUID

from unisono._base.errors import UsageError, WireError
from unisono.replicated._state.decoding_cost import check_cost
from unisono.replicated._state.plain_values import check_depth, decode, encode_plain

StoredKey: TypeAlias = str | bytes

_CANONICAL_TYPES: Final = frozenset({NoneType, bool, int, str, bytes, UUID, date, timedelta})
_DEPTH_MAX: Final = 16


def encode_key(key: Any) -> StoredKey:
    """Return the stored form of a key. Raises UsageError if it cannot be one."""
    return key if type(key) is str else encode_plain(_canonicalize(key, _DEPTH_MAX))


def decode_key(stored: StoredKey) -> Any:
    """Return a key that equals the original one. Raises UsageError if `stored` is malformed."""
    if isinstance(stored, str):
        return stored
    try:
        check_cost(stored)
        return _canonicalize(decode(stored), _DEPTH_MAX)
    except WireError as error:
        raise UsageError(f"the stored key is malformed: {error}") from error


def decode_key_for_display(stored: StoredKey) -> Any:
    """Like `decode_key`, but return `stored` itself if it is malformed."""
    try:
        return decode_key(stored)
    except UsageError:
        return stored


def check_stored_key(stored: object) -> None:
    """Raise UsageError unless a command's argument has the type of a stored key."""
    if type(stored) is not str and type(stored) is not bytes:
        raise UsageError(f"expected an encoded key, got {type(stored).__name__}")


def _canonicalize(key: Any, depth: int) -> Any:
    kind = type(key)
    if kind in _CANONICAL_TYPES:
        return key
    if kind is tuple:
        check_depth(depth)
        return tuple([_canonicalize(each, depth - 1) for each in key])
    if kind is float:
        if key != key:  # NaN
            raise UsageError("a key must not be or contain NaN")
        return int(key) if key.is_integer() else key
    if kind is datetime:
        try:
            return key if key.utcoffset() is None else key.astimezone(UTC)
        except OverflowError as error:
            raise UsageError(f"the key {key} is out of range in UTC") from error
    raise UsageError(
        "keys must be None, bool, int, float, str, bytes, UUID, date, datetime, timedelta or "
        f"tuples of these, got {kind.__name__}"
    )
