"""Makes the copies of a record recognisable, even those in which every field has changed.

Such a copy equals a new record in all that can be seen afterwards, so it has to be seen when it is
made. The records remain instances of the program's own classes: a subclass that carried the origin
would break `==` and any dispatch on `type`.

* A dataclass, an attrs class or a pydantic model gets a `__new__` that looks at its caller.
* A `TypedDict` gets key objects of its own, which `|`, `copy` and `{**record}` pass on.
* A `msgspec.Struct` is copied in C, where nothing can see it.

Only a class of which an instance has been read with unknown fields is changed.
"""

from collections.abc import Callable, Iterable
from functools import wraps
from inspect import currentframe
from types import FrameType
from typing import Any, Final
from weakref import WeakSet

from unisono.store.wire.declared_types import is_model, list_attributes
from unisono.store.wire.value_parts import Part

_COPIERS: Final = frozenset(
    {
        ("dataclasses", "replace"),
        ("dataclasses", "_replace"),  # from Python 3.13, also for `copy.replace`
        ("copy", "_reconstruct"),
        ("attr._make", "evolve"),
        ("attr._funcs", "evolve"),  # before attrs 24.3
        ("pydantic.main", "__copy__"),
        ("pydantic.main", "__deepcopy__"),
        ("pydantic.deprecated.copy_internals", "_copy_and_set_values"),
    }
)
"""The module and the name of each function that creates an instance as a copy of another."""
_WATCHED: Final[WeakSet[type]] = WeakSet()


def watch_class(kind: Any, on_copy: Callable[[object, object], None]) -> None:
    """Have `on_copy` called with the original and each copy of an instance, if that is possible."""
    if kind in _WATCHED or not _can_watch(kind):
        return
    own_new = kind.__new__ if "__new__" in vars(kind) else None

    @wraps(own_new or kind.__init__)  # `inspect.signature` of the class must stay the same
    def create(cls: Any, /, *arguments: Any, **options: Any) -> Any:
        new = own_new or super(kind, cls).__new__
        instance = new(cls) if new is object.__new__ else new(cls, *arguments, **options)
        for each in _list_copier_locals(currentframe()):
            if type(each) is cls:
                on_copy(each, instance)
                break
        return instance

    try:
        kind.__new__ = staticmethod(create)
    except (AttributeError, TypeError):  # the class is compiled, or its metaclass forbids this
        return
    _WATCHED.add(kind)


def _can_watch(kind: type) -> bool:
    is_called_directly = type(kind).__call__ is type.__call__
    return is_called_directly and (is_model(kind) or list_attributes(kind) is not None)


def _list_copier_locals(frame: FrameType | None) -> Iterable[object]:
    """Return the variables of a frame's caller if that is making a copy. One is the original."""
    caller = frame and frame.f_back
    if caller and caller.f_code.co_name == "__newobj__":  # through which `copy` calls `__new__`
        caller = caller.f_back
    if caller and (caller.f_globals.get("__name__"), caller.f_code.co_name) in _COPIERS:
        return [*caller.f_locals.values()]
    return ()


def mark_keys(record: dict[Any, Any]) -> list[str]:
    """Replace the keys of a dict with equal strings that nothing else has, and return those."""
    marks = {key: key[:1] + key[1:] for key in record if _can_mark(key)}
    items = [(marks.get(key, key), value) for key, value in record.items()]
    record.clear()
    record.update(items)
    return [*marks.values()]


def _can_mark(key: object) -> bool:
    return type(key) is str and len(key) > 1  # Python has only one object for a single character


def are_copies_seen(record: Part) -> bool:
    """Return True if the copies of a record that was read with unknown fields are recognised."""
    if type(record.value) is dict:  # `defaults | record` has only its anchors, and not its keys
        return bool(record.anchors) and any(map(_can_mark, record.digests))
    return type(record.value) in _WATCHED
