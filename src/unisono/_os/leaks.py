"""Cleanup of connections that the application has dropped without closing them.

The event loop refers to a connection weakly. An unreachable connection is closed with a
ResourceWarning, so that its process does not remain a member of a group that it never reads.
`Waiters` keeps a connection alive while a task is waiting on it.
"""

from __future__ import annotations

import asyncio
import warnings
import weakref
from collections.abc import Callable
from typing import TypeVar

_T = TypeVar("_T")


def call(reference: weakref.ref[_T], operation: Callable[[_T], None]) -> None:
    """Call `method` on the referent, unless it has been garbage-collected."""
    connection = reference()
    if connection is not None:
        operation(connection)


def close_leaked(
    warning: str,
    loop: asyncio.AbstractEventLoop,
    descriptors: tuple[int, ...],
    close: Callable[[], None],
) -> None:
    """Close a leaked connection on its own event loop and warn. Any thread may call this."""

    def end() -> None:
        for descriptor in descriptors:
            loop.remove_reader(descriptor)
        close()

    if loop.is_closed():
        close()
    else:
        loop.call_soon_threadsafe(end)
    warnings.warn(f"{warning}: use `async with`", ResourceWarning, stacklevel=2)
