"""The integer handles that applications hold, and what they refer to.

Handles form a tree: a service has open objects, and an object has locks, events or iterations.
Invalidating a handle invalidates everything below it and cancels their pending callbacks. Numbers
are never reused, so a stale handle cannot refer to another object.
"""

from __future__ import annotations

from itertools import count
from typing import Final, TypeVar

from unisono._base.errors import ClusterError, CsError
from unisono._os import forks

_numbers: Final = count(1)
_handles: Final[dict[int, Handle]] = {}
"""All valid handles in this process."""


class Handle:
    """Something that the application refers to by the number `handle`."""

    def __init__(self, parent: Handle | None) -> None:
        self.parent = parent
        self.children: dict[int, Handle] = {}
        self.handle = next(_numbers)
        _handles[self.handle] = self
        if parent is not None:
            parent.children[self.handle] = self

    @property
    def is_valid(self) -> bool:
        """Whether the application may still use the handle."""
        forks.check()
        return self.handle in _handles

    def invalidate(self) -> None:
        """Invalidate the handle and all handles that were derived from it."""
        _handles.pop(self.handle, None)
        if self.parent is not None:
            self.parent.children.pop(self.handle, None)
        for child in list(self.children.values()):
            child.invalidate()


_H = TypeVar("_H", bound=Handle)


def find(handle: int, kind: type[_H]) -> _H:
    """Return what `handle` refers to, or raise BAD_HANDLE unless that is exactly of type `kind`."""
    forks.check()
    found = _handles.get(handle)
    if type(found) is not kind:
        raise ClusterError(CsError.BAD_HANDLE)
    return found


def find_all(kind: type[_H]) -> list[_H]:
    """Return all valid handles of type `kind`."""
    forks.check()
    return [each for each in list(_handles.values()) if type(each) is kind]


def forget_all() -> None:
    """Invalidate every handle without closing anything. A forked child has none of its parent's."""
    _handles.clear()
