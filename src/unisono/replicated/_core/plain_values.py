"""Plain values: what replicated objects consist of and what their commands take, and its JSON.

Interface:   `encode`, `decode`; `copy_plain`; ATOMS, the types that need no copy.
Invariants:  a value comes back equal and of the same type, dicts in their order; equal values give
             equal bytes; what cannot travel is refused where it is given.
Must not:    pickle: what a member sends never runs code here.
"""

from binascii import Error as Base64Error
from binascii import a2b_base64, b2a_base64
from json import JSONDecoder, JSONEncoder
from types import NoneType
from typing import Any, Final

from unisono._base.errors import UsageError, WireError
from unisono.replicated._limits import PLAIN_DEPTH_MAX

ATOMS: Final = frozenset({NoneType, bool, int, float, str, bytes})
"""Values of these types never change."""
_AS_THEY_ARE: Final = ATOMS - {bytes}
_BYTES: Final = "$b"
_TUPLE: Final = "$t"
_DICT: Final = "$d"
_INT: Final = "$i"
"""An object with one of these as its only key is a value that JSON does not have."""
_DECIMAL_BITS: Final = 2_048
"""Python may refuse to write or read longer integers in decimal digits; in others it never does."""
_ALLOWED: Final = "None, bool, int, float, str, bytes, and lists, tuples and dicts of these"


class PlainList(list[Any]):
    """A list within a replicated object."""

    __slots__ = ()


class PlainDict(dict[Any, Any]):
    """A dict within a replicated object."""

    __slots__ = ()


_CONTAINERS: Final = (list, tuple, dict)


def pack(value: Any, depth: int = PLAIN_DEPTH_MAX) -> Any:
    """The value in what JSON has; UsageError for what is not plain."""
    kind = type(value)
    if kind in _AS_THEY_ARE:
        return value
    if kind is bytes:
        return {_BYTES: b2a_base64(value, newline=False).decode("ascii")}
    _check(value, depth)
    if kind is tuple:
        return {_TUPLE: [pack(each, depth - 1) for each in value]}
    if isinstance(value, list):
        return [pack(each, depth - 1) for each in value]
    is_json = all(type(key) is str for key in value)
    if is_json and not (len(value) == 1 and next(iter(value)).startswith("$")):
        return {key: pack(each, depth - 1) for key, each in value.items()}
    return {_DICT: [[pack(key, depth - 1), pack(each, depth - 1)] for key, each in value.items()]}


def copy_plain(value: Any, depth: int = PLAIN_DEPTH_MAX) -> Any:
    """An equal value that shares nothing which can change; UsageError for what is not plain."""
    kind = type(value)
    if kind in ATOMS:
        return value
    _check(value, depth)
    if kind is tuple:
        return tuple(copy_plain(each, depth - 1) for each in value)
    if isinstance(value, list):
        return [copy_plain(each, depth - 1) for each in value]
    return {copy_plain(key, depth - 1): copy_plain(each, depth - 1) for key, each in value.items()}


def _check(value: Any, depth: int) -> None:
    """UsageError unless it is a container that can travel."""
    kind = type(value)
    if kind not in _CONTAINERS and not isinstance(value, PlainList | PlainDict):
        what = f"{kind.__name__} cannot be replicated"
        if isinstance(value, set | frozenset):
            what += " because its order differs between processes (use dict.fromkeys instead)"
        raise UsageError(f"{what}; supported types are {_ALLOWED}")
    if not depth:
        raise UsageError(f"containers are nested too deeply (maximum depth {PLAIN_DEPTH_MAX})")


def _unpack(found: dict[str, Any]) -> Any:
    if len(found) == 1:
        ((tag, content),) = found.items()
        if tag == _BYTES:
            return a2b_base64(content)
        if tag == _TUPLE:
            return tuple(content)
        if tag == _DICT:
            return dict(content)
        if tag == _INT:
            return int(content, 16)
    return found


_encode: Final = JSONEncoder(ensure_ascii=False, separators=(",", ":"), check_circular=False).encode
_decode: Final = JSONDecoder(object_hook=_unpack).decode


def encode(packed: Any) -> bytes:
    """What `pack` gave, as bytes."""
    try:
        text = _encode(packed)
    except ValueError:  # an integer of thousands of digits
        text = _encode(_pack_long(packed))
    return text.encode("utf-8", "surrogatepass")


def _pack_long(packed: Any) -> Any:
    """The same, with long integers in hexadecimal digits."""
    if type(packed) is int and packed.bit_length() > _DECIMAL_BITS:
        return {_INT: hex(packed)}
    if isinstance(packed, dict):
        return {key: _pack_long(each) for key, each in packed.items()}
    if isinstance(packed, list | tuple):
        return [_pack_long(each) for each in packed]
    return packed


def decode(data: bytes) -> Any:
    """The value again; WireError."""
    try:
        return _decode(str(data, "utf-8", "surrogatepass"))
    except (ValueError, TypeError, RecursionError, Base64Error) as reason:
        raise WireError(f"cannot decode a value of {len(data)} bytes: {reason}") from reason
