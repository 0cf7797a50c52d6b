"""Clean-up for a `with` statement whose `__exit__` is aborted before its first line.

Python may run a signal handler on entering any function, where no `try` catches its exception
(PEP 419). But the statement holds the only reference to the bound `__exit__`, and drops it however
it ends. A weak reference reports that.
"""

import sys
import weakref
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

_Class = TypeVar("_Class", bound=type[Any])


class _Exit:
    """A method that records where it was last looked up."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function

    def __get__(self, manager: Any, _owner: object = None) -> Callable[..., Any]:
        if manager is None:
            return self._function
        bound = partial(self._function, manager)  # a bound method would be dropped before the call
        frame = sys._getframe(1)
        manager._last_exit = (id(frame), frame.f_lineno), weakref.ref(bound)
        return bound


def watched_exit(cls: _Class) -> _Class:
    """Prepare a class for `watch_exit`, if it is a blocking context manager."""
    if hasattr(cls, "__exit__"):
        cls.__exit__, cls._last_exit = _Exit(cls.__exit__), (None, None)
    return cls


def watch_exit(manager: Any, callback: Callable[[Any], object]) -> object:
    """Run `callback` when the `with` statement ends, unless the result has been dropped by then.

    Call this directly from `__enter__`. It does nothing unless a `with` statement has called that.
    """
    (location, reference), frame = manager._last_exit, sys._getframe(1).f_back
    if frame is None or location != (id(frame), frame.f_lineno) or (bound := reference()) is None:
        return None
    return weakref.ref(bound, callback)
