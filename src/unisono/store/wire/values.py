"""The codec for the values that `Dict`, `Set` and `Queue` store.

The writer encodes a value, replicas store the bytes, and each read decodes a fresh copy. The
encoding is that of `plain_values`, so any process can read any value without its class. A declared
type is local to the process: its `Schema` reduces an instance to a plain value and rebuilds it. The
data never names a class, so decoding imports and runs nothing that the reader has not declared.

The encoding is deterministic: it does not depend on the process or the Python version, and the
elements of a set are sorted. It is not canonical, because it preserves what `==` ignores: the order
of a dict, `1` versus `1.0`, a UTC offset, trailing zeros. Compare values after decoding them.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import fields, is_dataclass
from enum import Enum
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec import UNSET, Struct

from unisono._base.errors import UsageError, WireError
from unisono.store.limits import PLAIN_DEPTH_MAX
from unisono.store.wire.keys import StoredKey, decode_key, encode_key
from unisono.store.wire.plain_values import (
    ATOMS,
    RICH_SCALARS,
    check_cost,
    check_depth,
    check_written,
    decode_unchecked,
    encode,
    encode_plain,
    to_exact_str,
)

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
_SCALARS: Final = ATOMS | RICH_SCALARS
_NOT_FROM_STRINGS: Final = (bytes, bytearray, *RICH_SCALARS)
"""The types for which a writer may not pass a string instead."""
_TEXTUAL_PACKAGES: Final = frozenset({"ipaddress", "pathlib", "pydantic", "pydantic_core"})
"""The origins of the field types, such as URLs, that pydantic parses from their `str`."""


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


def create_codecs(type_arguments: tuple[Any, ...], count: int) -> list[Codec]:
    """Return the codecs of a type with `count` parameters. Raises UsageError."""
    if len(type_arguments) not in (0, count):
        raise UsageError(f"expected {count} type arguments, got {len(type_arguments)}")
    return [*map(Codec, type_arguments)] or [UNTYPED] * count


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


UNTYPED: Final = Codec()


# -- Declared types --------------------------------------------------------------------------------


class Schema:
    """A declared type, which converts between its instances and plain values.

    Records become dicts of their fields, enum members become their values, and sets become sorted
    lists. `msgspec.convert` validates the result and reverses the process. Pydantic is recognised
    by its methods and never imported.
    """

    __slots__ = ("_name", "_type")

    def __init__(self, type_: Any) -> None:
        """Raise UsageError if msgspec does not support `type_`."""
        self._type = type_
        self._name = type_.__name__ if isinstance(type_, type) else str(type_)
        try:
            msgspec.msgpack.Decoder(type_)
        except (TypeError, NameError) as error:
            raise UsageError(f"cannot use {self._name} as a value type: {error}") from error

    def to_plain(self, value: Any) -> Any:
        """Return the plain form of `value`. Raises UsageError if it is not of this type."""
        if type(value) is self._type and type(value) in _SCALARS:
            return value
        plain = flatten(value)
        try:
            parsed = msgspec.convert(
                plain, self._type, builtin_types=_NOT_FROM_STRINGS, dec_hook=_build_custom
            )
        except (msgspec.ValidationError, UnicodeError) as error:
            raise UsageError(f"the value is not a valid {self._name}: {error}") from error
        if parsed == value:
            return plain
        # Store what readers will see, such as a list for a tuple, or compare-and-set would fail.
        stored = flatten(parsed)
        if encode_plain(flatten(self.from_plain(stored))) != encode_plain(stored):
            raise UsageError(
                f"this {self._name} would change on every read, which runs its `__post_init__` or "
                "validators again: make them idempotent, or convert the value in a factory function"
            )
        return stored

    def from_plain(self, plain: Any) -> Any:
        """Build an instance of this type. Raises UsageError if `plain` does not fit."""
        if type(plain) is self._type and type(plain) in _SCALARS:
            return plain
        try:
            return msgspec.convert(plain, self._type, dec_hook=_build_custom)
        except (msgspec.ValidationError, UnicodeError) as error:
            raise UsageError(f"the stored value is not a valid {self._name}: {error}") from error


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


def is_model(kind: Any) -> bool:
    """Return True if `kind` is a pydantic model class."""
    return hasattr(kind, "model_validate") and hasattr(kind, "model_dump")


def _build_custom(kind: Any, plain: Any) -> Any:
    if kind is object:
        return plain
    if not is_model(kind):
        raise TypeError(f"{getattr(kind, '__name__', kind)} is not supported")
    return kind.model_validate(plain, strict=False, by_alias=False, by_name=True)


def flatten(value: Any, depth: int = PLAIN_DEPTH_MAX, *, in_model: bool = False) -> Any:
    """Return the plain form of a value. Raises UsageError if it has none."""
    kind = type(value)
    if kind in _SCALARS:
        return value
    if isinstance(value, Enum):
        return flatten(value.value, depth)
    if isinstance(value, str):
        return to_exact_str(value)
    if isinstance(value, bytearray):
        return bytes(value)
    if is_model(kind):
        dumped = value.model_dump(by_alias=False, round_trip=True, warnings=False)
        return flatten(dumped, depth, in_model=True)
    if in_model and hasattr(value, "get_secret_value"):
        return flatten(value.get_secret_value(), depth)
    if in_model and kind.__module__.partition(".")[0] in _TEXTUAL_PACKAGES:
        return str(value)
    check_depth(depth)
    return _flatten_container(_open_record(value), depth - 1, in_model=in_model)


def _flatten_container(value: Any, depth: int, *, in_model: bool) -> Any:
    def flatten_all(items: Iterable[Any]) -> list[Any]:
        return [
            each if type(each) in _SCALARS else flatten(each, depth, in_model=in_model)
            for each in items
        ]

    if isinstance(value, list):
        return flatten_all(value)
    if isinstance(value, tuple):
        return tuple(flatten_all(value))
    if isinstance(value, set | frozenset):
        return sorted(flatten_all(value), key=encode_plain)
    keys, items = flatten_all(value), flatten_all(value.values())
    try:
        return dict(zip(keys, items, strict=True))
    except TypeError as error:
        raise UsageError("a record or a set cannot be the key of a replicated dict") from error


def _open_record(value: Any) -> Any:
    """Return the fields of a record as a container, or `value` if it is one already."""
    kind = type(value)
    if isinstance(value, dict | list | tuple | set | frozenset):
        return value
    if isinstance(value, Struct):
        return _open_struct(value)
    if is_dataclass(kind):
        names = [each.name for each in fields(kind)]
    elif hasattr(kind, "__attrs_attrs__"):
        names = [each.name for each in kind.__attrs_attrs__]
    elif isinstance(value, Mapping):
        return value
    else:
        raise UsageError(
            f"{kind.__name__} cannot be replicated: use a dataclass, a msgspec Struct, an attrs "
            "class or a pydantic model"
        )
    return {name: each for name in names if (each := getattr(value, name, UNSET)) is not UNSET}


def _open_struct(value: Struct) -> dict[str, Any] | list[Any]:
    config = value.__struct_config__
    items: dict[str, Any] = {} if config.tag_field is None else {config.tag_field: config.tag}
    names = value.__struct_encode_fields__
    items.update(zip(names, msgspec.structs.astuple(value), strict=True))
    if config.array_like:
        return [*items.values()]
    return {name: each for name, each in items.items() if each is not UNSET}
