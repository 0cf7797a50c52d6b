"""Records and enum members as the arguments of user-defined commands.

The log holds their plain form. The caller flattens an argument whose annotation names such a class,
and every replica, including the caller's, rebuilds it from its own annotation.
"""

import inspect
from collections.abc import Callable
from dataclasses import is_dataclass
from enum import Enum
from functools import wraps
from typing import Any, get_args, get_origin
from weakref import WeakKeyDictionary

from msgspec import Struct

from unisono.replicated._state.structured import Schema, is_model

_schemas: "WeakKeyDictionary[Callable[..., Any], dict[int, Schema]]" = WeakKeyDictionary()


def find_schemas(function: Callable[..., Any]) -> dict[int, Schema]:
    """Return the schemas of a method's record parameters, by position after `self`.

    Raises:
        UsageError: If one of those annotations is not supported.
    """
    if function not in _schemas:
        _, *parameters = inspect.signature(function).parameters.values()
        _schemas[function] = {
            position: Schema(annotation)
            for position, each in enumerate(parameters)
            if each.kind is not each.VAR_POSITIONAL
            and _names_record(annotation := _resolve(each.annotation, function))
        }
    return _schemas[function]


def _resolve(annotation: Any, function: Callable[..., Any]) -> Any:
    """Evaluate a string annotation. One that exists only for type checkers counts as missing."""
    if not isinstance(annotation, str):
        return annotation
    try:
        return eval(annotation, inspect.unwrap(function).__globals__)  # noqa: S307  # local source code
    except (NameError, AttributeError, TypeError, SyntaxError):
        return None


def _names_record(annotation: Any) -> bool:
    kind = get_origin(annotation) or annotation
    if isinstance(kind, type) and (
        issubclass(kind, Enum | Struct)
        or is_dataclass(kind)
        or is_model(kind)
        or hasattr(kind, "__attrs_attrs__")
        or (issubclass(kind, tuple) and hasattr(kind, "_fields"))
    ):
        return True
    return any(map(_names_record, get_args(annotation)))


def flatten_arguments(schemas: dict[int, Schema], arguments: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return the arguments in plain form. Raises UsageError if one does not fit its annotation."""
    return tuple(
        schemas[position].to_plain(each) if position in schemas else each
        for position, each in enumerate(arguments)
    )


def rebuild_arguments(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a version of a command's function that takes the result of `flatten_arguments`."""
    schemas = find_schemas(function)

    @wraps(function)
    def run(target: object, *arguments: Any) -> Any:
        rebuilt = [
            schemas[position].from_plain(each) if position in schemas else each
            for position, each in enumerate(arguments)
        ]
        return function(target, *rebuilt)

    return run if schemas else function
