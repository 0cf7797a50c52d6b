"""Plain values, the contents of replicated objects, and their MessagePack encoding.

`decode(encode(pack(value)))` reproduces a value exactly, including its types and the order of its
dicts. The encoding is canonical and independent of the Python version, so it can be hashed and
stored. Decoding never executes code.

Three extension types cover what MessagePack lacks:

1. A tuple: the encoding of an array. A tuple in a map key is an ordinary array instead.
2. An integer outside the 64-bit range: big-endian two's complement.
3. A string with lone surrogates: UTF-8 that encodes them like any other code point.
"""

from collections.abc import Iterator, Sequence
from itertools import chain
from types import NoneType
from typing import Any, Final
from zlib import crc32

from msgspec import DecodeError, msgpack

from unisono._base.errors import UsageError, WireError
from unisono.replicated._limits import PLAIN_DEPTH_MAX

ATOMS: Final = frozenset({NoneType, bool, int, float, str, bytes})
"""The plain types that are not containers. Their values are immutable."""
DECODED_DEPTH_MAX: Final = PLAIN_DEPTH_MAX + 16
"""The nesting depth that `decode` accepts: a value, plus the message or record around it."""

_TUPLE: Final = 1
_BIG_INT: Final = 2
_SURROGATES: Final = 3
_NATIVE_INTS: Final = range(-(2**63), 2**64)
_PLAIN_TYPES: Final = ATOMS | {list, tuple, dict}
_SUPPORTED: Final = "None, bool, int, float, str, bytes, and lists, tuples and dicts of these"

are_atom_types: Final = ATOMS.issuperset
"""`are_atom_types(map(type, values))` checks many values without running any Python code."""


class PlainList(list[Any]):
    """The base class of a list inside a replicated object. It is encoded as a list."""

    __slots__ = ()


class PlainDict(dict[Any, Any]):
    """The base class of a dict inside a replicated object. It is encoded as a dict."""

    __slots__ = ()


def copy_plain(value: Any, depth: int = PLAIN_DEPTH_MAX) -> Any:
    """Return a deep copy made of built-in types. Raises UsageError if `value` is not plain."""
    if type(value) in ATOMS:
        return value
    check_container(value, depth)
    depth -= 1
    if isinstance(value, dict):
        if not are_atom_types(map(type, value)):
            return {copy_plain(key, depth): copy_plain(each, depth) for key, each in value.items()}
        return {
            key: each if type(each) in ATOMS else copy_plain(each, depth)
            for key, each in value.items()
        }
    items = [each if type(each) in ATOMS else copy_plain(each, depth) for each in value]
    return tuple(items) if type(value) is tuple else items


def pack(value: Any, depth: int = PLAIN_DEPTH_MAX) -> Any:
    """Return a deep copy for `encode`, with tuples marked. Raises UsageError if it is not plain."""
    if type(value) in ATOMS:
        return value
    check_container(value, depth)
    depth -= 1
    if isinstance(value, dict):
        if not are_atom_types(map(type, value)):
            return {copy_plain(key, depth): pack(each, depth) for key, each in value.items()}
        return {
            key: each if type(each) in ATOMS else pack(each, depth) for key, each in value.items()
        }
    items = [each if type(each) in ATOMS else pack(each, depth) for each in value]
    return msgpack.Ext(_TUPLE, encode(items)) if type(value) is tuple else items


def check_container(value: Any, depth: int) -> None:
    """Raise UsageError unless `value` is a supported container and `depth` leaves room for it."""
    kind = type(value)
    if kind not in _PLAIN_TYPES and not isinstance(value, (PlainList, PlainDict)):
        problem = f"{kind.__name__} cannot be replicated"
        if isinstance(value, set | frozenset):
            problem += " because its order differs between processes (use dict.fromkeys instead)"
        raise UsageError(f"{problem}; supported types are {_SUPPORTED}")
    if depth <= 0:
        raise UsageError(f"containers are nested too deeply (maximum depth {PLAIN_DEPTH_MAX})")


class _Escaped:
    """An extension value that, unlike `msgpack.Ext`, can be a dict key."""

    def __init__(self, code: int, data: bytes) -> None:
        self.extension = msgpack.Ext(code, data)


_encode: Final = msgpack.Encoder(enc_hook=lambda escaped: escaped.extension).encode


def encode(packed: Any) -> bytes:
    """Encode a result of `pack`, or lists and dicts of such results.

    The argument is not validated. A tuple that has not been packed is encoded as a list.
    """
    try:
        return _encode(packed)
    except (OverflowError, UnicodeEncodeError):
        return _encode(_escape(packed))


def _escape(packed: Any) -> Any:
    """Replace big integers and strings with surrogates by extension values."""
    if type(packed) is int and packed not in _NATIVE_INTS:
        return _Escaped(_BIG_INT, packed.to_bytes(packed.bit_length() // 8 + 1, signed=True))
    if type(packed) is str:
        try:
            packed.encode()
        except UnicodeEncodeError:
            return _Escaped(_SURROGATES, packed.encode("utf-8", "surrogatepass"))
    if isinstance(packed, dict):
        return {_escape(key): _escape(each) for key, each in packed.items()}
    if isinstance(packed, list | tuple):
        return tuple(map(_escape, packed))
    return packed


def digest_trace(trace: list[Any], previous: int = 0) -> int:
    """Return the CRC-32 of a journal trace, continuing from the digest `previous`."""
    return crc32(encode(trace), previous)


def _decode_extension(code: int, data: memoryview) -> Any:
    if code == _BIG_INT:
        return int.from_bytes(data, signed=True)
    if code == _SURROGATES:
        return str(data, "utf-8", "surrogatepass")
    if code != _TUPLE:
        raise ValueError(f"unknown extension type {code}")
    items = _decode(data)
    if type(items) is not list:
        raise ValueError("a tuple must contain an array")
    return tuple(items)


_decode: Final = msgpack.Decoder(ext_hook=_decode_extension).decode


def decode(data: bytes | memoryview) -> Any:
    """Decode a plain value. Raises WireError if `data` is anything else."""
    try:
        value = _decode(data)
        _validate(value)
    except (DecodeError, ValueError, TypeError, OverflowError, RecursionError) as error:
        raise WireError(f"cannot decode a value of {len(data)} bytes: {error}") from error
    return value


def _validate(value: Any) -> None:
    """Reject what msgspec lets through: timestamps, and nesting up to the recursion limit."""
    for depth, (_, kinds) in enumerate(walk_levels([value])):
        if not kinds <= _PLAIN_TYPES:
            raise ValueError("timestamps are not supported")
        if depth == DECODED_DEPTH_MAX and not kinds <= ATOMS:
            raise ValueError(f"containers are nested more than {DECODED_DEPTH_MAX} deep")


def walk_levels(values: Sequence[Any]) -> Iterator[tuple[Sequence[Any], set[type]]]:
    """Yield `values`, then their items and keys, and so on, each with the set of their types.

    This is several times faster than recursion, because the atoms are handled by built-ins.
    """
    while True:
        kinds = set(map(type, values))
        yield values, kinds
        if kinds <= ATOMS:
            return
        if not kinds.isdisjoint(ATOMS):
            values = [each for each in values if type(each) not in ATOMS]
        dicts = [each.values() for each in values if isinstance(each, dict)]
        values = [*chain(*values, *dicts)]
