"""The check of declared constraints that the library which builds a value does not know.

msgspec ignores pydantic's annotations, such as `Field(gt=0)`, and pydantic ignores `msgspec.Meta`.
This module finds them in a declared type, and has their own library evaluate them. Only writers
use it, so a stored value that breaks such a constraint can still be read and corrected.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import fields, is_dataclass
from functools import partial, reduce
from importlib import import_module
from itertools import repeat
from operator import or_
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Final,
    Literal,
    TypeAlias,
    Union,
    get_args,
    get_origin,
)

import msgspec

from unisono.store.wire.declared_types import (
    is_model,
    is_record,
    list_fields,
    list_pydantic_rules,
    unwrap,
)
from unisono.store.wire.plain_values import ATOMS, RICH_SCALARS

Check: TypeAlias = Callable[[Any], object]
"""Raises an exception if a value breaks a constraint."""
_BUILT_INS: Final = ATOMS | RICH_SCALARS | {list, tuple, set, frozenset, dict, bytearray}


def compile_check(type_: object) -> Check | None:
    """Return the check for the instances of a declared type, or None if they need none."""
    compiler = _Compiler()
    check = compiler.compile(type_, in_model=False)
    return check if compiler.has_constraints else None


def has_constraints(type_: object) -> bool:
    """Return True if a declared type has any constraint, of either library."""
    compiler = _Compiler()
    for in_model in (False, True):
        compiler.compile(type_, in_model=in_model)
    return compiler.has_constraints


class _Compiler:
    def __init__(self) -> None:
        self.has_constraints = False
        self._recursive: dict[tuple[str, bool], list[Check]] = {}
        """The checks of the records and aliases that are being compiled."""

    def compile(self, type_: object, *, in_model: bool) -> Check | None:
        """Return a type's check. Inside a model, pydantic has evaluated its own constraints."""
        origin, arguments = get_origin(type_) or type_, get_args(type_)
        inner = partial(self.compile, in_model=in_model)
        if origin is Annotated:
            own = self._compile_metadata(arguments[0], arguments[1:], in_model=in_model)
            return _combine([*own, inner(arguments[0])])
        if origin is Union or origin is UnionType:
            members = [(each, inner(each)) for each in arguments]
            return partial(_check_union, members) if any(x for _, x in members) else None
        if (wrapped := unwrap(type_)) is not type_:
            return self._allow_recursion(type_, in_model, lambda: [inner(wrapped)])
        if not isinstance(origin, type):
            return None
        if is_record(origin):
            compile_fields = partial(self._compile_record, type_, in_model=in_model)
            return self._allow_recursion(type_, in_model, compile_fields)
        checks = [inner(each) for each in arguments if each is not ...]
        if not any(checks) or not issubclass(origin, Iterable):
            return None
        if issubclass(origin, Mapping):
            return lambda x: all(map(_check_items, map(repeat, checks), (x, x.values())))
        is_fixed = origin is tuple and ... not in arguments
        return lambda x: _check_items(checks if is_fixed else repeat(checks[0]), x)

    def _allow_recursion(
        self, type_: object, in_model: bool, compile_parts: Callable[[], list[Check | None]]
    ) -> Check | None:
        key = repr(type_), in_model  # the metadata of a type's arguments need not be hashable
        if key in self._recursive:
            return partial(_check_all, self._recursive[key])
        checks = self._recursive[key] = []
        checks += filter(None, compile_parts())
        del self._recursive[key]
        return _combine(checks)

    def _compile_record(self, type_: object, *, in_model: bool) -> list[Check | None]:
        kind = get_origin(type_) or type_
        checks: list[Check | None] = []
        if not in_model and is_dataclass(kind) and hasattr(kind, "__pydantic_validator__"):
            self.has_constraints = True
            checks.append(_check_pydantic_dataclass)
        for name, hint in list_fields(type_).items():
            if check := self.compile(hint, in_model=in_model or is_model(kind)):
                checks.append(partial(_check_field, name, check))
        return checks

    def _compile_metadata(
        self, type_: object, metadata: Iterable[object], *, in_model: bool
    ) -> list[Check]:
        checks: list[Check] = []
        if in_model:
            checks += [partial(_check_meta, x) for x in metadata if isinstance(x, msgspec.Meta)]
        elif rules := [x for each in metadata for x in list_pydantic_rules(each)]:
            shape: object = Annotated[(_simplify(type_), *rules)]
            checks.append(import_module("pydantic").TypeAdapter(shape).validate_python)
        self.has_constraints |= bool(checks)
        return checks


# -- Reading types ---------------------------------------------------------------------------------


def _simplify(type_: object) -> object:
    """Return a type without its parts, which have their own checks and may be msgspec's."""
    origin = get_origin(type_) or type_
    if origin is Annotated:
        return _simplify(get_args(type_)[0])
    if origin is Union or origin is UnionType:
        return reduce(or_, map(_simplify, get_args(type_)))
    if (wrapped := unwrap(type_)) is not type_:
        return _simplify(wrapped)
    return origin if origin in _BUILT_INS else Any


def _is_instance(value: Any, type_: object) -> bool:
    origin, arguments = get_origin(type_) or type_, get_args(type_)
    if origin is Annotated:
        return _is_instance(value, arguments[0])
    if origin is Union or origin is UnionType:
        return any(_is_instance(value, each) for each in arguments)
    if origin is Literal:
        return value in arguments
    if (wrapped := unwrap(type_)) is not type_:
        return _is_instance(value, wrapped)
    if origin is Any or not isinstance(origin, type):
        return True
    if type(value) is bool and origin is int:
        return False
    return isinstance(value, dict if hasattr(origin, "__total__") else origin)


# -- Checking values -------------------------------------------------------------------------------


def _combine(checks: Iterable[Check | None]) -> Check | None:
    return partial(_check_all, present) if (present := [*filter(None, checks)]) else None


def _check_all(checks: list[Check], value: Any) -> None:
    for check in checks:
        check(value)


def _check_items(checks: Iterable[Check | None], items: Iterable[object]) -> bool:
    for check, item in zip(checks, items, strict=False):
        if check is not None:
            check(item)
    return True


def _check_union(members: list[tuple[object, Check | None]], value: Any) -> None:
    errors = []
    for type_, check in members:
        if _is_instance(value, type_):
            try:
                return None if check is None else _check_all([check], value)
            except ValueError as error:
                errors.append(error)
    if errors:
        raise errors[0]
    return None


def _check_field(name: str, check: Check, record: Any) -> None:
    unset = msgspec.UNSET
    value = record.get(name, unset) if isinstance(record, dict) else getattr(record, name, unset)
    try:
        if value is not unset:
            check(value)
    except ValueError as error:
        raise ValueError(f"in the field `{name}`: {error}") from error


def _check_meta(meta: msgspec.Meta, value: Any) -> None:
    if type(value) is not NoneType:
        try:
            msgspec.convert(value, Annotated[type(value), meta])
        except msgspec.ValidationError as error:
            raise ValueError(str(error)) from error


def _check_pydantic_dataclass(value: Any) -> None:
    """Run the validators, which msgspec has bypassed along with `__init__`."""
    arguments = {each.name: getattr(value, each.name) for each in fields(value) if each.init}
    value.__pydantic_validator__.validate_python(
        arguments, strict=False, by_alias=False, by_name=True
    )
