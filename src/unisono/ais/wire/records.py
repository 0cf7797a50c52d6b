"""Binary encoding of records, derived from their type annotations.

A record starts with a fixed part that holds, in field order and little-endian, eight bytes for each
integer and a four-byte length for each byte string. The byte strings and all other fields follow in
the same order. Lists, dicts and optional values are a four-byte count followed by the items.

Supported types are int, bool, IntEnum, bytes, `X | None`, `tuple[X, ...]`, `list[X]`, `deque[X]`,
`dict[K, V]`, and named tuples and `@event` classes made of these. Equal values have equal
encodings.
"""

from collections import deque
from collections.abc import Callable
from enum import IntEnum
from functools import cache
from struct import Struct, error
from types import NoneType, UnionType
from typing import Any, Final, NamedTuple, TypeVar, Union, get_args, get_origin, get_type_hints

from unisono._base.errors import UsageError, WireError

T = TypeVar("T")
COUNT: Final = Struct("<I")
NUMBER: Final = Struct("<q")
_NONE: Final = COUNT.pack(0)


class _Codec(NamedTuple):
    write: Callable[[Any], bytes]
    read: Callable[[bytes, int], tuple[Any, int]]
    """A function that returns the value at an offset and the offset that follows it."""
    number: Callable[[int], Any] | None = None
    """For integer types, a function that converts the raw integer to the value."""


def encode(kind: Any, value: object) -> bytes:
    """Encode `value` according to its declared type.

    Raises:
        UsageError: If an integer does not fit in 64 bits.
    """
    try:
        return _codec(kind).write(value)
    except error as reason:
        raise UsageError(f"cannot encode {value!r}: {reason}")


def decode(kind: type[T], data: bytes, offset: int = 0) -> T:
    """Decode the value that extends from `offset` to the end of `data`.

    Raises:
        WireError: If the data is malformed or has trailing bytes.
    """
    try:
        value, end = _codec(kind).read(data, offset)  # type: ignore[arg-type]  # classes are hashable
    except (error, ValueError, KeyError) as reason:
        raise WireError(f"invalid {getattr(kind, '__name__', kind)} record: {reason}")
    if end != len(data):
        raise WireError(
            f"{len(data) - end} trailing bytes after {getattr(kind, '__name__', kind)} record"
        )
    return value  # type: ignore[no-any-return]  # matches the annotations


@cache
def _codec(kind: Any) -> _Codec:
    if kind is bytes:
        return _Codec(lambda value: COUNT.pack(len(value)) + value, _read_bytes)
    if isinstance(kind, type) and issubclass(kind, int):
        return _number(kind)
    origin, arguments = get_origin(kind), get_args(kind)
    if origin in (Union, UnionType):
        return _optional(
            _codec(next(argument for argument in arguments if argument is not NoneType))
        )
    if origin is dict:
        return _dict(*map(_codec, arguments))
    if origin in (tuple, list, deque):
        return _list(_codec(arguments[0]), origin)
    return _record(kind)


def _read_bytes(data: bytes, offset: int) -> tuple[bytes, int]:
    begin = offset + 4
    end = begin + COUNT.unpack_from(data, offset)[0]
    if end > len(data):
        raise WireError(f"truncated byte string: {end - len(data)} bytes are missing")
    return data[begin:end], end


def _number(kind: type[int]) -> _Codec:
    convert: Callable[[int], Any] = int
    if kind is bool:
        convert = {0: False, 1: True}.__getitem__
    elif issubclass(kind, IntEnum):
        convert = {int(member): member for member in kind}.__getitem__

    def read(data: bytes, offset: int) -> tuple[Any, int]:
        return convert(NUMBER.unpack_from(data, offset)[0]), offset + 8

    return _Codec(NUMBER.pack, read, convert)


def _read_count(data: bytes, offset: int) -> tuple[int, int]:
    count = COUNT.unpack_from(data, offset)[0]
    if count and count > len(data) - offset:  # every item takes at least one byte
        raise WireError(f"invalid item count {count}: only {len(data) - offset} bytes remain")
    return count, offset + 4


def _optional(item: _Codec) -> _Codec:
    def write(value: Any) -> bytes:
        return COUNT.pack(0) if value is None else COUNT.pack(1) + item.write(value)

    def read(data: bytes, offset: int) -> tuple[Any, int]:
        count, offset = _read_count(data, offset)
        if count > 1:
            raise WireError(f"invalid count {count} for an optional value: expected 0 or 1")
        return item.read(data, offset) if count else (None, offset)

    return _Codec(write, read)


def _list(item: _Codec, container: Callable[[list[Any]], Any]) -> _Codec:
    def write(values: Any) -> bytes:
        return b"".join((COUNT.pack(len(values)), *map(item.write, values))) if values else _NONE

    def read(data: bytes, offset: int) -> tuple[Any, int]:
        count, offset = _read_count(data, offset)
        values: list[Any] = []
        for _ in range(count):
            value, offset = item.read(data, offset)
            values.append(value)
        return container(values), offset

    return _Codec(write, read)


def _numbers(kind: Any, fixed: Struct) -> _Codec:
    """Return a fast codec for a record that contains only integers."""
    size = fixed.size

    def read(data: bytes, offset: int) -> tuple[Any, int]:
        return kind(*fixed.unpack_from(data, offset)), offset + size

    return _Codec(lambda value: fixed.pack(*value), read)


def _dict(key: _Codec, item: _Codec) -> _Codec:
    def write(values: Any) -> bytes:
        parts = [COUNT.pack(len(values))]
        for name, value in values.items():
            parts += key.write(name), item.write(value)
        return b"".join(parts)

    def read(data: bytes, offset: int) -> tuple[Any, int]:
        count, offset = _read_count(data, offset)
        values = {}
        for _ in range(count):
            name, offset = key.read(data, offset)
            values[name], offset = item.read(data, offset)
        return values, offset

    return _Codec(write, read)


def _record(kind: Any) -> _Codec:
    names = kind.__match_args__
    hints = get_type_hints(kind)
    codecs = [None if hints[name] is bytes else _codec(hints[name]) for name in names]
    """The codec of each field, or None for byte strings, which are handled inline for speed."""
    # "0s" pads fields that have no fixed part, so that struct indices equal field indices.
    fixed = Struct(
        "<" + "".join("I" if not codec else "q" if codec.number else "0s" for codec in codecs)
    )
    converted = [
        (offset, codec.number) for offset, codec in enumerate(codecs) if codec and codec.number
    ]
    converted = [(offset, convert) for offset, convert in converted if convert is not int]
    variable = [
        (offset, codec) for offset, codec in enumerate(codecs) if not codec or not codec.number
    ]
    if issubclass(kind, tuple) and not variable and not converted:
        return _numbers(kind, fixed)
    fields: Callable[[Any], list[Any]] = list
    if not issubclass(kind, tuple):
        fields = lambda value: [getattr(value, name) for name in names]

    def write(value: Any) -> bytes:
        numbers, contents = fields(value), [b""]
        for offset, codec in variable:
            field = numbers[offset]
            numbers[offset] = b"" if codec else len(field)
            contents.append(codec.write(field) if codec else field)
        contents[0] = fixed.pack(*numbers)
        return b"".join(contents)

    def read(data: bytes, offset: int) -> tuple[Any, int]:
        values = [*fixed.unpack_from(data, offset)]
        offset += fixed.size
        for index, convert in converted:
            values[index] = convert(values[index])
        for index, codec in variable:
            if codec:
                values[index], offset = codec.read(data, offset)
            else:
                begin, offset = offset, offset + values[index]
                values[index] = data[begin:offset]
        if offset > len(data):
            raise WireError(f"truncated record: {offset - len(data)} bytes are missing")
        return kind(*values), offset

    return _Codec(write, read)
