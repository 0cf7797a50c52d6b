"""The `@event` decorator for records that state machines exchange.

Records are not frozen, because that would slow down their construction. Treat them as immutable
once they have been emitted.
"""

from dataclasses import dataclass
from typing import Any, TypeVar, dataclass_transform

_T = TypeVar("_T")


@dataclass_transform()
def event(cls: type[_T]) -> type[_T]:
    """Turn `cls` into a slotted, unhashable dataclass that compares by value.

    All such classes share one `__repr__` and one `__eq__`. Letting `dataclass` generate them for
    each class would account for a tenth of the daemon's import time.
    """
    record_class: Any = dataclass(slots=True, repr=False, eq=False)(cls)
    record_class.__eq__, record_class.__hash__ = _eq, None
    if "__repr__" not in vars(cls):  # a custom repr may hide secrets
        record_class.__repr__ = _repr
    return record_class  # type: ignore[no-any-return]  # a slotted copy of `cls`


def _repr(self: Any) -> str:
    fields = ", ".join(f"{name}={getattr(self, name)!r}" for name in self.__match_args__)
    return f"{self.__class__.__qualname__}({fields})"


def _eq(self: Any, other: Any) -> Any:
    if other.__class__ is not self.__class__:
        return NotImplemented
    return all(getattr(self, name) == getattr(other, name) for name in self.__match_args__)
