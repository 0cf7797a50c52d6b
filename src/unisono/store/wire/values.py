"""The codec for the values that `Dict`, `Set` and `Queue` store.

The writer encodes a value, replicas store the bytes, and each read decodes a fresh copy. The
encoding is that of `plain_values`, so any process can read any value without its class. A declared
type is local to the process: `structured` reduces an instance to a plain value and rebuilds it.
The data never names a class, so decoding imports and runs nothing that the reader has not declared.

The encoding is deterministic: it does not depend on the process or the Python version, and the
elements of a set are sorted. It is not canonical, because it preserves what `==` ignores: the order
of a dict, `1` versus `1.0`, a UTC offset, trailing zeros. Compare values after decoding them.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from unisono._base.errors import UsageError, WireError
from unisono.store.wire.keys import StoredKey, decode_key, encode_key
from unisono.store.wire.plain_values import (
    ATOMS,
    check_cost,
    check_written,
    decode_unchecked,
    encode,
    encode_plain,
)
from unisono.store.wire.structured import Schema

if TYPE_CHECKING:  # with the defaults, a bare `Dict` means `Dict[Any, Any]`
    from typing_extensions import TypeVar

    K = TypeVar("K", default=Any)
    V = TypeVar("V", default=Any)
else:
    from typing import TypeVar

    K = TypeVar("K")
    V = TypeVar("V")

_UNCHECKED_BYTES_MAX: Final = 1_024
"""The size up to which colliding keys cost no more than a fraction of a millisecond."""


def encode_value(value: Any) -> bytes:
    """Encode a value without a declared type. Raises UsageError if readers would refuse it."""
    if type(value) in ATOMS:
        return encode(value)
    data = encode_plain(value)
    if len(data) > _UNCHECKED_BYTES_MAX:
        check_written(data, _UNCHECKED_BYTES_MAX)
    return data


def decode_value(data: bytes) -> Any:
    """Decode a value without a declared type. Raises UsageError if `data` is malformed."""
    try:
        if len(data) > _UNCHECKED_BYTES_MAX:
            check_cost(data, _UNCHECKED_BYTES_MAX)
        return decode_unchecked(data)
    except WireError as error:
        raise UsageError(f"the stored value is malformed: {error}") from error


def decode_for_display(data: bytes) -> Any:
    """Decode a value without a declared type. Return `data` itself if it is malformed."""
    try:
        return decode_value(data)
    except UsageError:
        return data


class Codec:
    """The conversions for one declared type. All raise UsageError for a value that does not fit."""

    __slots__ = ("decode", "decode_key", "encode", "encode_key", "is_typed")

    def __init__(self, type_: Any = Any) -> None:
        self.encode: Callable[[Any], bytes] = encode_value
        self.decode: Callable[[bytes], Any] = decode_value
        self.encode_key: Callable[[Any], StoredKey] = encode_key
        self.decode_key: Callable[[StoredKey], Any] = decode_key
        self.is_typed = type_ is not Any and type_ is not object
        if self.is_typed:
            schema = Schema(type_)
            text = str if type_ is str else None
            atom = type_ if type(type_) is type and type_ in ATOMS else None
            self.encode_key = lambda key: key if type(key) is text else _encode_key(schema, key)
            self.decode_key = lambda stored: schema.from_plain(decode_key(stored))
            self.encode = lambda x: encode_value(x if type(x) is atom else schema.to_plain(x))
            self.decode = lambda data: schema.from_plain(decode_value(data))


def _encode_key(schema: Schema, value: Any) -> StoredKey:
    key = schema.to_plain(value)
    try:
        hash(key)
    except TypeError:
        raise UsageError(
            f"a {type(value).__name__} cannot be a key or an element of a Set, because it is "
            "stored with a dict or list: use a tuple or a NamedTuple of scalars"
        ) from None
    return encode_key(key)


UNTYPED: Final = Codec()


def create_codecs(type_arguments: tuple[Any, ...], count: int) -> list[Codec]:
    """Return the codecs of a type with `count` parameters. Raises UsageError."""
    if len(type_arguments) not in (0, count):
        raise UsageError(f"expected {count} type arguments, got {len(type_arguments)}")
    return [*map(Codec, type_arguments)] or [UNTYPED] * count
