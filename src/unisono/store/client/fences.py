"""The fencing tokens that writes carry (Burrows, "The Chubby lock service", 2006, section 2.4).

A fence belongs to one acquisition of a lock. The handles from `Lock.open` carry it wherever they
go. A `with` block also puts it into the context, from which tasks and `asyncio.to_thread` inherit
it. So do the transports of a web server, which is why it cannot simply stay there.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import Context, ContextVar
from typing import Final

from msgspec import Struct

from unisono._base.errors import UsageError

TOKEN_MAX: Final = 2**63 - 1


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
        raise UsageError(f"invalid fencing token {token!r}: expected the `token` of a held lock")


@contextmanager
def unfenced() -> Iterator[None]:
    """Suspend the fences of the enclosing blocks for the duration of a block."""
    previous = _suspended.get()
    _suspended.set(attached())
    try:
        yield
    finally:
        _suspended.set(previous)
