"""The codec for the values that `Dict`, `Set` and `Queue` store.

The writer encodes a value, replicas store the bytes, and each read decodes a fresh copy. The
encoding is that of `plain_values`, so any process can read any value without its class. A declared
type is local to the process: its `Schema` reduces an instance to a plain value and rebuilds it. The
data never names a class, so decoding imports and runs nothing that the reader has not declared.

The encoding is deterministic: it does not depend on the process or the Python version, and the
elements of a set are sorted. It is not canonical, because it preserves what `==` ignores: the order
of a dict, `1` versus `1.0`, a UTC offset, trailing zeros. Compare values after decoding them.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sized
from enum import Enum
from functools import cache, cached_property, lru_cache
from itertools import chain
from typing import TYPE_CHECKING, Any, Final, cast

import msgspec
from msgspec import UNSET, Struct

from unisono._base.errors import UsageError, WireError
from unisono.store.limits import OPERATION_BYTES_MAX, PLAIN_DEPTH_MAX
from unisono.store.wire.constraints import Check, compile_check, has_constraints
from unisono.store.wire.declared_types import (
    has_records,
    is_model,
    list_attributes,
    list_copied_fields,
    list_typed_dicts,
)
from unisono.store.wire.exact_values import ExactEncoder
from unisono.store.wire.keys import StoredKey, decode_key, encode_key
from unisono.store.wire.plain_values import (
    ATOMS,
    RICH_SCALARS,
    UNCHECKED_BYTES_MAX,
    check_cost,
    check_depth,
    check_size,
    decode_unchecked,
    describe_excess,
    encode_plain,
    encode_value,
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

_SCALARS: Final = ATOMS | RICH_SCALARS
_CONTAINERS: Final = dict, list, tuple, set, frozenset
_COPIED_SCALARS: Final = str, bytearray
_NOT_FROM_STRINGS: Final = (bytes, bytearray, *RICH_SCALARS)
"""The types for which a writer may not pass a string instead."""
_TEXTUAL_PACKAGES: Final = frozenset({"ipaddress", "pathlib", "pydantic", "pydantic_core"})
"""The origins of the field types, such as URLs, that pydantic parses from their `str`."""


class Codec:
    """The conversions for one declared type. All raise UsageError for a value that does not fit."""

    __slots__ = (
        "decode",
        "decode_key",
        "encode",
        "encode_key",
        "encode_new_key",
        "from_plain",
        "has_records",
        "is_constrained",
        "is_typed",
        "list_typed_dicts",
    )

    def __init__(self, type_: object = Any) -> None:
        self.encode: Callable[[Any], bytes] = encode_value
        self.decode: Callable[[bytes], Any] = decode_value
        self.encode_key: Callable[[Any], StoredKey] = encode_key
        self.encode_new_key = self.encode_key
        """Encodes a key that may be stored. Others need only find one, which may be invalid."""
        self.decode_key: Callable[[StoredKey], Any] = decode_key
        self.from_plain: Callable[[Any], Any] = lambda plain: plain
        self.has_records = False
        """Whether a value can have ignored some of its stored fields."""
        self.is_typed = type_ is not Any and type_ is not object
        self.is_constrained: Callable[[], bool] = cache(lambda: has_constraints(type_))
        self.list_typed_dicts = cache(lambda: list_typed_dicts(type_))
        if self.is_typed:
            schema = Schema(type_)
            self.from_plain = schema.from_plain
            self.has_records = has_records(type_)
            text = str if type_ is str else None
            atom = type_ if type(type_) is type and type_ in ATOMS else None
            self.encode_key = lambda key: key if type(key) is text else _encode_key(schema, key)
            self.encode_new_key = lambda key: (
                key if type(key) is text else _encode_key(schema, key, is_stored=True)
            )
            self.decode_key = lambda stored: schema.from_plain(decode_key(stored))
            self.encode = lambda x: encode_value(x) if type(x) is atom else schema.encode(x)
            self.decode = lambda data: schema.from_plain(decode_value(data))


def create_codecs(type_arguments: tuple[object, ...], count: int) -> list[Codec]:
    """Return the codecs of a type with `count` parameters. Raises UsageError."""
    if len(type_arguments) not in (0, count):
        raise UsageError(f"expected {count} type arguments, got {len(type_arguments)}")
    return [*map(Codec, type_arguments)] or [UNTYPED] * count


def decode_value(data: bytes) -> Any:
    """Decode a value without a declared type. Raises UsageError if `data` is malformed."""
    try:
        if len(data) > UNCHECKED_BYTES_MAX:
            check_cost(data, UNCHECKED_BYTES_MAX)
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

    def __init__(self, type_: object) -> None:
        """Raise UsageError if msgspec does not support `type_`."""
        self._type = type_
        self._name = type_.__name__ if isinstance(type_, type) else str(type_)
        try:
            msgspec.msgpack.Decoder(type_)
        except (TypeError, NameError) as error:
            raise UsageError(f"cannot use {self._name} as a value type: {error}") from error

    @cached_property
    def _check(self) -> Check | None:
        return compile_check(self._type)

    def encode(self, value: Any) -> bytes:
        """Return `encode_value(self.to_plain(value))`, in fewer steps if nothing is converted."""
        try:
            exact = ExactEncoder(self._type, value)
            if not exact.needs_reader and self._check is None:
                return exact.data
            parsed = self.from_plain(decode_unchecked(exact.data))
            if self._check is not None:
                self._check(parsed)
            if ExactEncoder(self._type, parsed).data == exact.data:
                return exact.data
        except Exception:  # noqa: BLE001  # `to_plain` converts the value, or explains why not
            pass
        return encode_value(self.to_plain(value))

    def to_plain(self, value: Any, *, is_stored: bool = True) -> Any:
        """Return the plain form of `value`. Raises UsageError if it is not of this type.

        Unless it is only looked up, it must also keep all of its fields and meet all constraints.
        """
        if type(value) is self._type and type(value) in _SCALARS:
            return value
        plain = flatten(value)
        try:
            parsed = msgspec.convert(
                plain, self._type, builtin_types=_NOT_FROM_STRINGS, dec_hook=_build_custom
            )
        except Exception as error:  # a `__post_init__` or validator may raise anything
            raise self._explain_invalid(error) from error
        if is_stored:
            self._check_write(value, parsed)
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

    def _check_write(self, value: Any, parsed: Any) -> None:
        if path := _find_dropped_field(value, parsed):
            raise UsageError(
                f"storing the value as {self._name} would drop the field `${path}`: declare a type "
                "that has it, such as a union of tagged Structs, or convert the value first"
            )
        try:
            if self._check is not None:
                self._check(parsed)
        except Exception as error:  # the application's validators have run
            raise self._explain_invalid(error) from error

    def _explain_invalid(self, error: Exception) -> UsageError:
        reason = error if isinstance(error, ValueError | msgspec.ValidationError) else repr(error)
        return UsageError(f"the value is not a valid {self._name}: {reason}")

    def from_plain(self, plain: Any) -> Any:
        """Build an instance of this type. Raises UsageError if `plain` does not fit."""
        if type(plain) is self._type and type(plain) in _SCALARS:
            return plain
        try:
            return msgspec.convert(plain, self._type, dec_hook=_build_custom)
        except (msgspec.ValidationError, UnicodeError) as error:
            raise UsageError(f"the stored value is not a valid {self._name}: {error}") from error


def _encode_key(schema: Schema, value: Any, *, is_stored: bool = False) -> StoredKey:
    key = schema.to_plain(value, is_stored=is_stored)
    try:
        hash(key)
    except TypeError:
        raise UsageError(
            f"a {type(value).__name__} cannot be a key or an element of a Set, because it is "
            "stored with a dict or list: use a tuple or a NamedTuple of scalars"
        ) from None
    return encode_key(key)


def _build_custom(kind: Any, plain: Any) -> Any:
    if kind is object:
        return plain
    if not is_model(kind):
        raise TypeError(f"{getattr(kind, '__name__', kind)} is not supported")
    return kind.model_validate(plain, strict=False, by_alias=False, by_name=True)


def flatten(value: Any) -> Any:
    """Return the plain form of a value.

    Raises:
        UsageError: If it has none.
        ClusterError: If it is far too large for a request.
    """
    return _Flattener().flatten(value, PLAIN_DEPTH_MAX)


class _Flattener:
    """Counts what it copies, because a value can contain one object many times."""

    __slots__ = ("_room",)

    def __init__(self, room: int = OPERATION_BYTES_MAX) -> None:
        self._room = room

    def flatten(self, value: Any, depth: int, *, in_model: bool = False) -> Any:
        kind = type(value)
        if kind in _SCALARS:
            return value
        if isinstance(value, Enum):
            return self.flatten(value.value, depth)
        if isinstance(value, _COPIED_SCALARS):
            self._count(value)
            return to_exact_str(value) if isinstance(value, str) else bytes(value)
        if _is_model_class(kind):
            _Flattener(self._room).count_dump(value, 2 * depth)  # a root model adds a level
            dumped = value.model_dump(by_alias=False, round_trip=True, warnings=False)
            return self.flatten(dumped, depth, in_model=True)
        if in_model and hasattr(value, "get_secret_value"):
            return self.flatten(value.get_secret_value(), depth)
        if in_model and kind.__module__.partition(".")[0] in _TEXTUAL_PACKAGES:
            return str(value)
        check_depth(depth)
        return self._flatten_container(_open_record(value), depth - 1, in_model=in_model)

    def _flatten_container(self, value: Any, depth: int, *, in_model: bool) -> Any:
        def flatten_all(items: Iterable[Any]) -> list[Any]:
            return [
                each if type(each) in _SCALARS else self.flatten(each, depth, in_model=in_model)
                for each in items
            ]

        self._count(value)
        if isinstance(value, list):
            return flatten_all(value)
        if isinstance(value, tuple):
            return tuple(flatten_all(value))
        if isinstance(value, set | frozenset):
            check_size(elements := flatten_all(value))
            return sorted(elements, key=encode_plain)
        keys, items = flatten_all(value), flatten_all(value.values())
        try:
            return dict(zip(keys, items, strict=True))
        except TypeError as error:
            raise UsageError("a record or a set cannot be the key of a replicated dict") from error

    def count_dump(self, value: Any, depth: int) -> None:
        """Count what `model_dump` would copy, since it cannot be stopped once it has begun."""
        kind: Any = type(value)
        if _is_model_class(kind):
            extra = value.__pydantic_extra__ or {}
            items: Any = [*map(vars(value).get, list_copied_fields(kind)), *extra.values()]
        else:
            items = value if isinstance(value, deque) else _open_fields(value)
        if isinstance(items, (*_CONTAINERS, deque)) and depth > 0:
            self._count(items)
            for each in chain(items, items.values()) if isinstance(items, dict) else items:
                if type(each) not in _SCALARS:
                    self.count_dump(each, depth - 1)

    def _count(self, copied: Sized) -> None:
        self._room -= len(copied)
        if self._room < 0:
            raise describe_excess()


def _open_record(value: Any) -> Any:
    """Return the fields of a record as a container, or `value` if it is one already."""
    kind: Any = type(value)
    if isinstance(value, _CONTAINERS):
        return value
    if isinstance(value, Struct):
        return _open_struct(value)
    if (names := list_attributes(kind)) is None:
        if isinstance(value, Mapping):
            return value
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


# -- Dropped fields --------------------------------------------------------------------------------


def _find_dropped_field(value: Any, parsed: Any) -> str:
    """Return the path of a field that `value` has and readers would not get, or "".

    Equality would not tell: a class can leave fields out of it, and validators may change values.
    """
    written, read = _open_fields(value), _open_fields(parsed)
    if isinstance(written, dict) and isinstance(read, dict):
        return _compare_fields(value, parsed, written, read)
    if not isinstance(written, _CONTAINERS) or not isinstance(read, _CONTAINERS):
        return ""
    if isinstance(parsed, Struct) and len(written) > len(read):
        return f"[{len(read)}]"
    if _SCALARS.issuperset(map(type, written)):
        return ""
    if isinstance(written, set | frozenset) or isinstance(read, set | frozenset):
        return _compare_elements(written, read)
    for index, (each, other) in enumerate(zip(written, read, strict=False)):
        if type(each) not in _SCALARS and (path := _find_dropped_field(each, other)):
            return f"[{index}]{path}"
    return ""


def _compare_elements(written: Iterable[Any], read: Iterable[Any]) -> str:
    """Compare sets. They have no order, so any element that has the fields of another will do."""
    for each in written:
        path = ""
        for other in read:
            if _has_room(each, other) and not (path := _find_dropped_field(each, other)):
                break
        if path:
            return f"[*]{path}"
    return ""


def _has_room(value: Any, other: Any) -> bool:
    """Return False if `value` has a record or a container where `other` has none, or is longer."""
    written, read = _open_fields(value), _open_fields(other)
    if not isinstance(written, _CONTAINERS):
        return True
    if not isinstance(read, _CONTAINERS) or isinstance(written, dict) != isinstance(read, dict):
        return False
    if isinstance(written, dict) and isinstance(read, dict):
        return all(_has_room(each, read[name]) for name, each in written.items() if name in read)
    if isinstance(read, set | frozenset):
        return all(any(_has_room(each, x) for x in read) for each in written)
    is_long_enough = len(written) <= len(read) or isinstance(other, Struct)
    return is_long_enough and all(map(_has_room, written, read))


def _compare_fields(value: Any, parsed: Any, written: dict[Any, Any], read: dict[Any, Any]) -> str:
    if not written.keys() <= read.keys():
        if isinstance(value, Mapping) and isinstance(parsed, Mapping) and len(written) <= len(read):
            read = dict(zip(written, read.values(), strict=False))  # the keys have been converted
        else:
            return "." + next(str(name) for name in written if name not in read)
    kind, declared = type(value), cast("Any", type(parsed))
    if kind is not declared and list_attributes(declared) is not None:
        for name in _list_instance_attributes(value):  # a subclass need not declare its fields
            if not (name.startswith("_") or hasattr(parsed, name) or _is_cached(kind, name)):
                return f".{name}"
    if not _SCALARS.issuperset(map(type, written.values())):
        for name, each in written.items():
            if type(each) not in _SCALARS and (path := _find_dropped_field(each, read[name])):
                return f".{name}{path}"
    if kind is not dict and _is_model_class(kind) and written != read:
        dumped = value.model_dump(by_alias=False, round_trip=True, warnings=False)
        for name, each in written.items():  # the model may exclude it
            if isinstance(dumped, dict) and name not in dumped and each != read[name]:
                return f".{name}"
    return ""


def _list_instance_attributes(value: Any) -> list[str]:
    slots = (x for each in type(value).__mro__ for x in vars(each).get("__slots__", ()))
    return [*getattr(value, "__dict__", ()), *(name for name in slots if hasattr(value, name))]


def _is_cached(kind: type, name: str) -> bool:
    return isinstance(getattr(kind, name, None), cached_property)


def _open_fields(value: Any) -> Any:
    """Return all fields of any record as a container, and any other value as it is."""
    kind: Any = type(value)
    if isinstance(value, _CONTAINERS):
        return value
    if isinstance(value, Struct) or list_attributes(kind) is not None:
        return _open_record(value)
    if _is_model_class(kind):
        if kind.__pydantic_root_model__:
            return _open_fields(value.root)
        names = kind.__pydantic_fields__
        own = {name: each for name, each in vars(value).items() if name in names}
        return own | (value.__pydantic_extra__ or {})
    return dict(value) if isinstance(value, Mapping) else value


_is_model_class: Final[Callable[[object], bool]] = lru_cache(maxsize=1_024)(is_model)
