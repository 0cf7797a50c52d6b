"""The check of declared constraints that the library which builds a value does not know.

msgspec ignores pydantic's annotations, such as `Field(gt=0)`, and pydantic ignores `msgspec.Meta`.
This module finds them in a declared type, and has their own library evaluate them. Only writers
use it, so a stored value that breaks such a constraint can still be read and corrected.
"""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import fields, is_dataclass
from functools import partial, reduce
from importlib import import_module
from itertools import repeat
from operator import or_
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    ClassVar,
    Final,
    Literal,
    TypeAlias,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

import msgspec

from unisono.store.wire.plain_values import ATOMS, RICH_SCALARS

Check: TypeAlias = Callable[[Any], object]
"""Raises an exception if a value breaks a constraint."""
_PYDANTIC_PACKAGES: Final = frozenset({"annotated_types", "pydantic"})
_BUILT_INS: Final = ATOMS | RICH_SCALARS | {list, tuple, set, frozenset, dict, bytearray}
_QUALIFIERS: Final = frozenset({"Final", "Required", "NotRequired", "ReadOnly"})


def is_model(kind: Any) -> bool:
    """Return True if `kind` is a pydantic model class."""
    return hasattr(kind, "model_validate") and hasattr(kind, "model_dump")


def compile_check(type_: Any) -> Check | None:
    """Return the check for the instances of a declared type, or None if they need none."""
    compiler = _Compiler()
    check = compiler.compile(type_, in_model=False)
    return check if compiler.has_constraints else None


def has_constraints(type_: Any) -> bool:
    """Return True if a declared type has any constraint, of either library."""
    compiler = _Compiler()
    for in_model in (False, True):
        compiler.compile(type_, in_model=in_model)
    return compiler.has_constraints


class _Compiler:
    def __init__(self) -> None:
        self.has_constraints = False
        self._recursive: dict[tuple[Any, bool], list[Check]] = {}
        """The checks of the records and aliases that are being compiled."""

    def compile(self, type_: Any, *, in_model: bool) -> Check | None:
        """Return a type's check. Inside a model, pydantic has evaluated its own constraints."""
        origin, arguments = get_origin(type_) or type_, get_args(type_)
        inner = partial(self.compile, in_model=in_model)
        if origin is Annotated:
            own = self._compile_metadata(arguments[0], arguments[1:], in_model=in_model)
            return _combine([*own, inner(arguments[0])])
        if origin is Union or origin is UnionType:
            members = [(each, inner(each)) for each in arguments]
            return partial(_check_union, members) if any(x for _, x in members) else None
        if (wrapped := _unwrap(type_)) is not type_:
            return self._allow_recursion(type_, in_model, lambda: [inner(wrapped)])
        if not isinstance(origin, type):
            return None
        if _is_record(origin):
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
        self, type_: Any, in_model: bool, compile_parts: Callable[[], list[Check | None]]
    ) -> Check | None:
        key = repr(type_), in_model  # the metadata of a type's arguments need not be hashable
        if key in self._recursive:
            return partial(_check_all, self._recursive[key])
        checks = self._recursive[key] = []
        checks += filter(None, compile_parts())
        del self._recursive[key]
        return _combine(checks)

    def _compile_record(self, type_: Any, *, in_model: bool) -> list[Check | None]:
        kind = get_origin(type_) or type_
        checks: list[Check | None] = []
        if not in_model and is_dataclass(kind) and hasattr(kind, "__pydantic_validator__"):
            self.has_constraints = True
            checks.append(_check_pydantic_dataclass)
        for name, hint in _list_fields(type_).items():
            if check := self.compile(hint, in_model=in_model or is_model(kind)):
                checks.append(partial(_check_field, name, check))
        return checks

    def _compile_metadata(
        self, type_: Any, metadata: Iterable[Any], *, in_model: bool
    ) -> list[Check]:
        checks: list[Check] = []
        if in_model:
            checks += [partial(_check_meta, x) for x in metadata if isinstance(x, msgspec.Meta)]
        elif rules := [x for each in metadata for x in _list_pydantic_rules(each)]:
            shape: Any = Annotated[(_simplify(type_), *rules)]
            checks.append(import_module("pydantic").TypeAdapter(shape).validate_python)
        self.has_constraints |= bool(checks)
        return checks


# -- Reading types ---------------------------------------------------------------------------------


def _unwrap(type_: Any) -> Any:
    """Return what a NewType, an alias or a qualifier such as `Final` stands for, or `type_`."""
    origin = get_origin(type_) or type_
    if getattr(origin, "_name", None) in _QUALIFIERS and origin is not type_:
        return get_args(type_)[0]
    if type(origin).__name__ == "TypeAliasType":  # of either `typing` or `typing_extensions`
        bindings = dict(zip(origin.__type_params__, get_args(type_), strict=False))
        return _substitute(origin.__value__, bindings)
    return getattr(type_, "__supertype__", type_)


def _is_record(kind: type) -> bool:
    markers = "__struct_fields__", "__attrs_attrs__", "__total__", "_fields"
    return is_dataclass(kind) or is_model(kind) or any(hasattr(kind, x) for x in markers)


def _list_fields(type_: Any) -> dict[str, Any]:
    """Return the type of each field of a record, with all of its constraints as annotations."""
    kind: Any = get_origin(type_) or type_
    if is_model(kind):
        return {
            name: Annotated[(each.annotation, None, *each.metadata)]
            for name, each in kind.model_fields.items()
        }
    hints: dict[str, Any] = {}
    with suppress(NameError):  # only pydantic can resolve it, and so it is inside a model
        hints = get_type_hints(kind, include_extras=True)
    for each in fields(kind) if is_dataclass(kind) else ():
        if each.name in hints and _list_pydantic_rules(each.default):
            hints[each.name] = Annotated[hints[each.name], each.default]
    bindings = _bind_parameters(type_)
    return {
        name: _substitute(hint, bindings)
        for name, hint in hints.items()
        if get_origin(hint) is not ClassVar
    }


def _bind_parameters(type_: Any) -> dict[Any, Any]:
    kind = get_origin(type_) or type_
    own = dict(zip(getattr(kind, "__parameters__", ()), get_args(type_), strict=False))
    inherited: dict[Any, Any] = {}
    for base in getattr(kind, "__orig_bases__", ()):
        inherited |= {x: _substitute(hint, own) for x, hint in _bind_parameters(base).items()}
    return inherited | own


def _substitute(hint: Any, bindings: dict[Any, Any]) -> Any:
    if isinstance(hint, TypeVar):
        return bindings.get(hint, hint.__bound__ or Any)
    if get_origin(hint) and (parameters := getattr(hint, "__parameters__", ())):
        return hint[tuple(_substitute(each, bindings) for each in parameters)]
    return hint


def _list_pydantic_rules(annotation: Any) -> list[Any]:
    packages = {each.__module__.partition(".")[0] for each in type(annotation).__mro__}
    if packages.isdisjoint(_PYDANTIC_PACKAGES):
        return [annotation] if hasattr(annotation, "__get_pydantic_core_schema__") else []
    return [*getattr(annotation, "metadata", [annotation])]  # a `Field` has a list of them


def _simplify(type_: Any) -> Any:
    """Return a type without its parts, which have their own checks and may be msgspec's."""
    origin = get_origin(type_) or type_
    if origin is Annotated:
        return _simplify(get_args(type_)[0])
    if origin is Union or origin is UnionType:
        return reduce(or_, map(_simplify, get_args(type_)))
    if (wrapped := _unwrap(type_)) is not type_:
        return _simplify(wrapped)
    return origin if origin in _BUILT_INS else Any


def _is_instance(value: Any, type_: Any) -> bool:
    origin, arguments = get_origin(type_) or type_, get_args(type_)
    if origin is Annotated:
        return _is_instance(value, arguments[0])
    if origin is Union or origin is UnionType:
        return any(_is_instance(value, each) for each in arguments)
    if origin is Literal:
        return value in arguments
    if (wrapped := _unwrap(type_)) is not type_:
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


def _check_items(checks: Iterable[Check | None], items: Iterable[Any]) -> bool:
    for check, item in zip(checks, items, strict=False):
        if check is not None:
            check(item)
    return True


def _check_union(members: list[tuple[Any, Check | None]], value: Any) -> None:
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
