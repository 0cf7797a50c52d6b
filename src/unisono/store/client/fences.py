"""What the enclosing `with` blocks impose on a call: fencing tokens and a deadline.

Both are context variables, so tasks and `asyncio.to_thread` inherit them. Background work must have
neither, and runs in a `context_without_deadline`.

A *fence* belongs to one acquisition of a lock, and gives its token to writes (Burrows, "The Chubby
lock service", 2006, section 2.4). The handles from `Acquisition.open` carry it wherever they go. A
`with` block also puts it into the context. The transports of a web server inherit that context too,
which is why the fence cannot simply stay there.

A deadline comes from `timeout`, and applies to the calls in its block.
"""

from __future__ import annotations

import sys
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import Context, ContextVar, copy_context
from datetime import timedelta
from functools import partial
from math import inf
from typing import Final, Protocol, TypeAlias, TypeVar

from msgspec import Struct

from unisono._base.durations import to_seconds
from unisono._base.errors import UsageError
from unisono._base.text import show_value
from unisono._os.lease_host import lease_host

TOKEN_MAX: Final = 2**63 - 1


# -- Fences ----------------------------------------------------------------------------------------


class Fence(Struct, frozen=True, eq=False):
    """A token, and where it comes from."""

    session: object
    token: int
    cluster: bytes = b""
    """The ID of the cluster that issued the token, or empty for that of `session`."""
    lock: str | None = None
    """The name of the lock, if it is known."""


class _Mark(Struct, eq=False, weakref=True):
    """Only contexts refer to it, so it is freed once no code can run under the fence."""

    block: FencedBlock


_marks: Final[ContextVar[tuple[_Mark, ...]]] = ContextVar("unisono_fences", default=())
_suspended: Final[ContextVar[tuple[_Mark, ...] | None]] = ContextVar(
    "unisono_unfenced", default=None
)
attached: Final = _marks.get
"""Returns something false unless `current()` may have fences, without running any Python code."""


class FencedBlock:
    """Fences the calling context and its later copies, from now until `end`."""

    def __init__(self, fence: Fence, stranded: set[weakref.ref[FencedBlock]]) -> None:
        """Begin a block, which joins `stranded` if its context goes away before its end."""
        self.fence = fence
        self.is_open = True
        self.is_orphan = False
        self.lingers: Callable[[], bool] = bool
        """After the end, returns True if the caller may still be working for the block."""
        self._stranded = stranded
        mark = _Mark(self)
        self._watch: object = weakref.ref(mark, self.strand)
        _marks.set((*[each for each in attached() if not self._replaces(each.block)], mark))

    def _replaces(self, other: FencedBlock) -> bool:
        """Return True if an inherited block is over, or is a past grant of the same lock."""
        ours, theirs = self.fence, other.fence
        is_same_lock = ours.lock and (ours.cluster, ours.lock) == (theirs.cluster, theirs.lock)
        return not other.is_open and bool(is_same_lock or not other.lingers())

    def encloses_caller(self) -> bool:
        """Return True if the calling context has created or inherited the block."""
        return self in [each.block for each in attached()]

    def strand(self, _cause: object) -> None:
        """Record that the rest of the block runs in a context that lacks its fence."""
        if self.is_open:
            self._watch = None
            self._stranded.add(weakref.ref(self, self._stranded.discard))

    def orphan(self, *, may_continue: bool) -> None:
        """Record that the task that entered the block has ended."""
        self.is_orphan, self._watch = True, None
        if may_continue:
            self.strand(None)

    def end(self) -> None:
        """Stop fencing the caller, and all other code unless the fence `lingers`."""
        self.is_open, self._watch = False, None
        self._stranded.discard(weakref.ref(self))
        _marks.set(tuple([each for each in attached() if each.block is not self]))

    def describe_stranding(self) -> UsageError:
        """Return the error for a block whose code is spread over unrelated contexts."""
        name = self.fence.token if self.fence.lock is None else self.fence.lock
        return UsageError(
            f"the `with` block of lock {name!r} continues in another thread or task, as in a "
            "FastAPI `def` dependency, and so cannot fence its writes: take the lock in the "
            "endpoint or in an `async def` dependency, and pass on the handles from lock.open()"
        )


def current() -> tuple[Fence, ...]:
    """Return the fences of the calling context, for all clusters, outermost first."""
    suspended = _suspended.get() or ()
    blocks = [each.block for each in attached() if each not in suspended]
    return tuple([each.fence for each in blocks if each.is_open or each.lingers()])


def adopt(stranded: set[weakref.ref[FencedBlock]]) -> tuple[Fence, ...]:
    """Return the fences for a write that may be a stranded block's, or raise UsageError.

    Without them, it could overwrite the next holder's data. An orphan need not be a mistake, since
    asyncio closes an unfinished generator only after its task has ended.
    """
    if _suspended.get() is not None:
        return ()
    blocks = [*filter(None, [each() for each in stranded.copy()])]
    for block in blocks:
        if not block.is_orphan:
            raise block.describe_stranding()
    return tuple([each.fence for each in blocks])


def is_inherited_by(block: FencedBlock, context: Context) -> bool:
    """Return True if `context` was copied under the fence of `block`."""
    suspended = context.get(_suspended) or ()
    return any(each.block is block and each not in suspended for each in context.get(_marks, ()))


def clear() -> None:
    """Remove all fences from the calling context, which is one for background work."""
    _marks.set(())
    _suspended.set(None)


def select(fences: tuple[Fence, ...], session: object, cluster: bytes) -> list[Fence]:
    """Return the fences that apply to a session, given the ID of its cluster.

    A session's own always do: if its cluster has been replaced, they must make the write fail.
    """
    return [
        each
        for each in fences
        if each.session is session
        or cluster in {each.cluster, getattr(each.session, "cluster_id", None)}
    ]


def check_token(token: object) -> None:
    """Raise UsageError unless `token` can be a fencing token."""
    if type(token) is not int or not 0 < token <= TOKEN_MAX:
        raise UsageError(
            f"invalid fencing token {show_value(token)}: expected the `token` of a held lock"
        )


@contextmanager
def unfenced() -> Iterator[None]:
    """Suspend the fences of the enclosing blocks for the duration of a block."""
    previous = _suspended.get()
    _suspended.set(attached())
    try:
        yield
    finally:
        _suspended.set(previous)


# -- Deadlines -------------------------------------------------------------------------------------


class _Scope:
    """A `timeout` block. A task that outlives the block is no longer bound by it."""

    def __init__(self, deadline: float, outer: _Scope | None) -> None:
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
        raise UsageError(
            f"invalid timeout {show_value(seconds)}: expected a number of seconds, or None"
        )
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
    context.run(clear)
    return context


# -- Blocks whose exit fails -----------------------------------------------------------------------


LastExit: TypeAlias = tuple[tuple[int, int] | None, Callable[[], object]]
"""The frame and the line that last looked up `__exit__`, and a weak reference to the result."""


class _Watched(Protocol):
    _last_exit: LastExit


_Class = TypeVar("_Class", bound=type[_Watched])


def watch_exit(manager: _Watched, callback: Callable[[object], object]) -> object:
    """Run `callback` when the `with` statement ends, unless the result has been dropped by then.

    Call this directly from `__enter__` or `__aenter__`, before that waits. It does nothing unless a
    `with` statement has called that method. An `async with` drops `__aexit__` before it awaits the
    result, so that method has to drop the watch itself.

    This cleans up after an `__exit__` that is aborted before its first line. Python may run a
    signal handler on entering any function, where no `try` catches its exception (PEP 419). But the
    statement holds the only reference to the bound `__exit__`, and drops it however it ends. A weak
    reference reports that.
    """
    (location, reference), frame = manager._last_exit, sys._getframe(1).f_back
    if frame is None or location != (id(frame), frame.f_lineno) or (bound := reference()) is None:
        return None
    return weakref.ref(bound, callback)


def watched_exit(cls: _Class) -> _Class:
    """Prepare a context manager's class for `watch_exit`."""
    name = "__exit__" if hasattr(cls, "__exit__") else "__aexit__"
    setattr(cls, name, _Exit(getattr(cls, name)))
    cls._last_exit = None, lambda: None
    return cls


class _Exit:
    """A method that records where it was last looked up."""

    def __init__(self, function: Callable[..., object]) -> None:
        self._function = function

    def __get__(self, manager: _Watched | None, _owner: object = None) -> Callable[..., object]:
        if manager is None:
            return self._function
        bound = partial(self._function, manager)  # a bound method would be dropped before the call
        frame = sys._getframe(1)
        manager._last_exit = (id(frame), frame.f_lineno), weakref.ref(bound)
        return bound
