"""Forgotten connections: the loop calls a connection, but does not keep it alive by that.

Invariants:  a connection that nobody can use any more ends, with a ResourceWarning, so that its
             process does not stay a member of a group that it never reads.
See:         `Waiters` keeps a connection while a task waits for it.
"""

from __future__ import annotations

import asyncio
import warnings
import weakref
from collections.abc import Callable
from typing import TypeVar

_T = TypeVar("_T")


def call(reference: weakref.ref[_T], do: Callable[[_T], None]) -> None:
    """`do(connection)`, if it is still there."""
    connection = reference()
    if connection is not None:
        do(connection)


def end_forgotten(
    warning: str,
    loop: asyncio.AbstractEventLoop,
    descriptors: tuple[int, ...],
    close: Callable[[], None],
) -> None:
    """Close the connection of `core` from its own loop, for this may be any thread; and warn."""

    def end() -> None:
        for descriptor in descriptors:
            loop.remove_reader(descriptor)
        close()

    if loop.is_closed():
        close()
    else:
        loop.call_soon_threadsafe(end)
    warnings.warn(f"{warning}: use `async with`", ResourceWarning, stacklevel=2)
