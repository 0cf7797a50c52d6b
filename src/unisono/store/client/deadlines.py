"""The deadline that a block sets for the calls in it."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import Context, ContextVar, copy_context
from datetime import timedelta
from math import inf
from typing import Final

from unisono._base.errors import UsageError
from unisono._base.ids import to_seconds
from unisono._os.lease_host import lease_host
from unisono.store.client import fences


class _Scope:
    """A `timeout` block. A task that outlives the block is no longer bound by it."""

    def __init__(self, deadline: float, outer: "_Scope | None") -> None:
        self.deadline: float | None = deadline
        self.outer = outer


_scope: Final[ContextVar[_Scope | None]] = ContextVar("unisono_deadline", default=None)
current_scope: Final = _scope.get
"""Returns None outside of all `timeout` blocks, without running any Python code."""


@contextmanager
def timeout(seconds: float | timedelta | None) -> Iterator[None]:
    """Give the calls in a `with` block one deadline, in place of the connection's timeout.

    The deadline also applies to calls that otherwise wait indefinitely, such as acquiring a lock.
    It does not apply to groups. In nested blocks the earliest deadline wins.

    Args:
        seconds: The time limit for the whole block, in seconds. None lets calls wait indefinitely.

    Raises:
        Unavailable: From a call that runs out of time and has certainly had no effect.
        CommitUnknown: From a write that runs out of time after it was sent.
        UsageError: If `seconds` is not a number.

    Example:
        >>> try:
        ...     with unisono.timeout(0.5):
        ...         await cluster.barrier("nobody else", 2).wait()
        ... except unisono.Unavailable:
        ...     print("timed out")
        timed out
    """
    seconds = to_seconds(seconds)
    if seconds is not None and not is_duration(seconds, -inf):
        raise UsageError(f"invalid timeout {seconds!r}: expected a number of seconds, or None")
    outer = _scope.get()
    while outer is not None and outer.deadline is None:
        outer = outer.outer
    scope = _Scope(inf if seconds is None else lease_host.get().now() + seconds, outer)
    _scope.set(scope)
    try:
        yield
    finally:
        scope.deadline = None
        _scope.set(outer)


def is_duration(value: object, low: float, high: float = inf) -> bool:
    """Return True if `value` is a number of seconds above `low` and up to `high`."""
    return isinstance(value, int | float) and type(value) is not bool and low < value <= high


def current_deadline() -> float | None:
    """Return the deadline of the enclosing blocks on the lease clock, or None outside of any."""
    scope, deadline = _scope.get(), None
    while scope is not None:
        if scope.deadline is not None and (deadline is None or scope.deadline < deadline):
            deadline = scope.deadline
        scope = scope.outer
    return deadline


def seconds_left(seconds: float | None = None) -> float | None:
    """Return `seconds`, or less if an enclosing block ends sooner. None means no limit."""
    deadline = current_deadline()
    if deadline is None or deadline == inf:
        return seconds
    left = max(deadline - lease_host.get().now(), 0.0)
    return left if seconds is None else min(left, seconds)


def context_without_deadline() -> Context:
    """Return a copy of the calling context, without its deadline and its fences."""
    context = copy_context()
    context.run(_scope.set, None)
    context.run(fences.clear)
    return context
