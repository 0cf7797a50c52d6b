"""Deadline: until when the calls of a block may wait.

Interface:   `timeout` for programs, `find_deadline` for what waits.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from time import monotonic
from typing import Final

_deadline: Final[ContextVar[float | None]] = ContextVar("unisono_deadline", default=None)


@contextmanager
def timeout(seconds: float) -> Iterator[None]:
    """`with timeout(5):` ends what waits in the block with TimeoutError, after 5 seconds in all.

    It counts for replicated objects, locks, leaders and barriers. As with `asyncio.timeout`, a
    command that was on its way can be carried out nevertheless.
    """
    outer, own = _deadline.get(), monotonic() + seconds
    token = _deadline.set(own if outer is None else min(outer, own))
    try:
        yield
    finally:
        _deadline.reset(token)


def find_deadline() -> float | None:
    """Of the calling thread, by the monotonic clock."""
    return _deadline.get()
