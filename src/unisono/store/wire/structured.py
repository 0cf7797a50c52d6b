"""Conversion between instances of a declared type and plain values.

Records become dicts of their fields, enum members become their values, and sets become sorted
lists. `msgspec.convert` validates the result and reverses the process. Pydantic is recognised by
its methods and never imported.
"""

from collections.abc import Iterable, Mapping
from dataclasses import fields, is_dataclass
from enum import Enum
from typing import Any, Final

import msgspec
from msgspec import UNSET, Struct

from unisono._base.errors import UsageError
from unisono.store.limits import PLAIN_DEPTH_MAX
from unisono.store.wire.plain_values import ATOMS, check_depth, encode_plain, to_exact_str
from unisono.store.wire.rich_scalars import RICH_SCALARS

_SCALARS: Final = ATOMS | RICH_SCALARS
_NOT_FROM_STRINGS: Final = (bytes, bytearray, *RICH_SCALARS)
"""The types for which a writer may not pass a string instead."""
_TEXTUAL_PACKAGES: Final = frozenset({"ipaddress", "pathlib", "pydantic", "pydantic_core"})
"""The origins of the field types, such as URLs, that pydantic parses from their `str`."""


class Schema:
    """A declared type."""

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
        except msgspec.ValidationError as error:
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
        except msgspec.ValidationError as error:
            raise UsageError(f"the stored value is not a valid {self._name}: {error}") from error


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
