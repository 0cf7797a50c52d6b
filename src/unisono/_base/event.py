"""`@event`: the one kind of value that crosses between machines.

Invariants:  values are plain slots dataclasses, treated as frozen once emitted.
"""

from dataclasses import dataclass
from typing import Any, TypeVar, dataclass_transform

_T = TypeVar("_T")


@dataclass_transform()
def event(cls: type[_T]) -> type[_T]:
    """Make `cls` an event, effect or request: slots, equality by value, no freezing cost.

    `dataclass` would write and compile `__repr__` and `__eq__` anew for each: a tenth of the time
    that a daemon takes to load.
    """
    made: Any = dataclass(slots=True, repr=False, eq=False)(cls)
    made.__eq__, made.__hash__ = _eq, None
    if "__repr__" not in vars(cls):  # some hide secrets
        made.__repr__ = _repr
    return made  # type: ignore[no-any-return]  # the class that came in, with slots


def _repr(self: Any) -> str:
    fields = ", ".join(f"{name}={getattr(self, name)!r}" for name in self.__match_args__)
    return f"{self.__class__.__qualname__}({fields})"


def _eq(self: Any, other: Any) -> Any:
    if other.__class__ is not self.__class__:
        return NotImplemented
    return all(getattr(self, name) == getattr(other, name) for name in self.__match_args__)
