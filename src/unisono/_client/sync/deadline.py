"""Timeouts for blocking calls on replicated objects, similar to `asyncio.timeout`."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from time import monotonic
from typing import Final

_deadline: Final[ContextVar[float | None]] = ContextVar("unisono_deadline", default=None)


@contextmanager
def timeout(seconds: float) -> Iterator[None]:
    """Limit the total time that the calls in a `with` block may wait.

    The limit applies to the calling thread's operations on replicated objects, locks, leader
    elections and barriers. It does not apply to groups. In nested blocks the earliest deadline
    wins. A command that has already been sent may take effect despite the timeout.

    Args:
        seconds: The time limit for the whole block, in seconds.

    Raises:
        ClusterTimeout: From the call that is waiting when the time expires. This is also a
            `TimeoutError`.

    Example:
        >>> try:
        ...     with blocking.timeout(0.01):
        ...         node.barrier("nobody else", 2).wait()
        ... except TimeoutError:
        ...     print("timed out")
        timed out
    """
    outer, own = _deadline.get(), monotonic() + seconds
    token = _deadline.set(own if outer is None else min(outer, own))
    try:
        yield
    finally:
        _deadline.reset(token)


def current_deadline() -> float | None:
    """Return the calling thread's deadline on the monotonic clock, or None if it has none."""
    return _deadline.get()
