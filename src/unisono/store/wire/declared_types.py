"""What a declared type consists of, whichever library defines its records."""

from contextlib import suppress
from dataclasses import fields, is_dataclass
from functools import lru_cache
from typing import Annotated, Any, ClassVar, Final, TypeVar, get_args, get_origin, get_type_hints

_PYDANTIC_PACKAGES: Final = frozenset({"annotated_types", "pydantic"})
_QUALIFIERS: Final = frozenset({"Final", "Required", "NotRequired", "ReadOnly"})


def is_model(kind: object) -> bool:
    """Return True if `kind` is a pydantic model class."""
    return hasattr(kind, "model_validate") and hasattr(kind, "model_dump")


@lru_cache(maxsize=1_024)
def list_attributes(kind: object) -> tuple[str, ...] | None:
    """Return the names of the fields of a dataclass or an attrs class, or None for other types."""
    if is_dataclass(kind):
        return tuple(each.name for each in fields(kind))
    if hasattr(kind, "__attrs_attrs__"):
        return tuple(each.name for each in kind.__attrs_attrs__)
    return None


@lru_cache(maxsize=1_024)
def list_copied_fields(model: Any) -> tuple[str, ...]:
    """Return the fields that a pydantic model dumps as they are. Others may hold anything."""

    def has_serializer(annotation: object) -> bool:
        is_serializer = type(annotation).__name__ in {"PlainSerializer", "WrapSerializer"}
        return is_serializer or any(map(has_serializer, get_args(annotation)))

    decorators = model.__pydantic_decorators__
    custom = {name for each in decorators.field_serializers.values() for name in each.info.fields}
    if decorators.model_serializers or "*" in custom:
        return ()
    return tuple(
        name
        for name, field in model.__pydantic_fields__.items()
        if not (name in custom or field.exclude or getattr(field, "exclude_if", None))
        and not any(map(has_serializer, (field.annotation, *field.metadata)))
    )


def unwrap(type_: object) -> object:
    """Return what a NewType, an alias or a qualifier such as `Final` stands for, or `type_`."""
    origin: Any = get_origin(type_) or type_
    if getattr(origin, "_name", None) in _QUALIFIERS and origin is not type_:
        return get_args(type_)[0]
    if type(origin).__name__ == "TypeAliasType":  # of either `typing` or `typing_extensions`
        bindings = dict(zip(origin.__type_params__, get_args(type_), strict=False))
        return _substitute(origin.__value__, bindings)
    return getattr(type_, "__supertype__", type_)


def is_record(kind: type) -> bool:
    """Return True if `list_fields` applies to a class."""
    markers = "__struct_fields__", "__attrs_attrs__", "__total__", "_fields"
    return is_dataclass(kind) or is_model(kind) or any(hasattr(kind, x) for x in markers)


def has_records(type_: object) -> bool:
    """Return True if a type is a record, or has one anywhere inside."""
    seen = []
    waiting = [type_]
    while waiting:
        if (each := waiting.pop()) in seen:  # an alias may be recursive
            continue
        seen.append(each)
        kind = get_origin(each) or each
        if isinstance(kind, type) and is_record(kind):
            return True
        waiting += [unwrap(each), *get_args(each)]
    return False


def list_typed_dicts(type_: object) -> list[frozenset[str]]:
    """Return the keys of each `TypedDict` in a type, at any depth."""
    found = []
    seen = []
    waiting = [type_]
    while waiting:
        if (each := waiting.pop()) in seen:
            continue
        seen.append(each)
        kind: Any = get_origin(each) or each
        if isinstance(kind, type) and is_record(kind):
            waiting += list_fields(each).values()
            if hasattr(kind, "__total__"):
                found.append(frozenset(kind.__annotations__))
        waiting += [unwrap(each), *get_args(each)]
    return found


def list_fields(type_: object) -> dict[str, object]:
    """Return the type of each field of a record, with all of its constraints as annotations."""
    kind: Any = get_origin(type_) or type_
    if is_model(kind):
        return {
            name: Annotated[(each.annotation, None, *each.metadata)]
            for name, each in kind.model_fields.items()
        }
    hints: dict[str, object] = {}
    with suppress(NameError):  # only pydantic can resolve it, and so it is inside a model
        hints = get_type_hints(kind, include_extras=True)
    for each in fields(kind) if is_dataclass(kind) else ():
        if each.name in hints and list_pydantic_rules(each.default):
            hints[each.name] = Annotated[hints[each.name], each.default]
    bindings = _bind_parameters(type_)
    return {
        name: _substitute(hint, bindings)
        for name, hint in hints.items()
        if get_origin(hint) is not ClassVar
    }


def _bind_parameters(type_: object) -> dict[object, object]:
    kind = get_origin(type_) or type_
    own = dict(zip(getattr(kind, "__parameters__", ()), get_args(type_), strict=False))
    inherited: dict[object, object] = {}
    for base in getattr(kind, "__orig_bases__", ()):
        inherited |= {x: _substitute(hint, own) for x, hint in _bind_parameters(base).items()}
    return inherited | own


def _substitute(hint: Any, bindings: dict[object, object]) -> object:
    if isinstance(hint, TypeVar):
        return bindings.get(hint, hint.__bound__ or Any)
    if get_origin(hint) and (parameters := getattr(hint, "__parameters__", ())):
        return hint[tuple(_substitute(each, bindings) for each in parameters)]
    return hint


def list_pydantic_rules(annotation: object) -> list[object]:
    """Return the constraints and validators in an annotation that only pydantic evaluates."""
    packages = {each.__module__.partition(".")[0] for each in type(annotation).__mro__}
    if packages.isdisjoint(_PYDANTIC_PACKAGES):
        return [annotation] if hasattr(annotation, "__get_pydantic_core_schema__") else []
    return [*getattr(annotation, "metadata", [annotation])]  # a `Field` has a list of them
