"""The fencing tokens that the writes of the current task or thread carry.

A task or a copied context inherits the fences of its creator, and keeps them after the block has
ended, so that work which outlives its lock is rejected. A new thread starts without any.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from unisono._base.errors import UsageError

TOKEN_MAX: Final = 2**63 - 1


class Fence:
    """Attaches a token to the writes of the calling context, from now until `remove`."""

    __slots__ = (
        "_reset",
        "cluster",
        "index",
        "is_lifted",
        "is_removed",
        "lock",
        "session",
        "token",
    )

    def __init__(
        self,
        session: object,
        token: int,
        cluster: bytes = b"",
        index: int = 0,
        lock: str | None = None,
    ) -> None:
        self.lock = lock
        """The name of the lock, if it is known."""
        self.session = session
        self.token = token
        """0 while the lock is being acquired, during which the fence has no effect."""
        self.cluster = cluster
        """The ID of the cluster that issued the token, or empty for that of `session`."""
        self.index = index
        """A log index that is not before the grant, or 0 if none is known."""
        self.is_lifted = self.is_removed = False
        self._reset = _origin.set(None)
        _fences.set((*list_all(), self) if attached() else (self,))

    def remove(self) -> None:
        """Stop fencing the context that created this fence. This is idempotent.

        A context cannot be changed from outside, so a call from another one lifts the fence in all.
        """
        if self.is_removed:
            return
        self.is_lifted = not self.is_local()
        _fences.set(tuple([each for each in attached() if not (each is self or each.is_lifted)]))
        self.is_removed = True

    def lift_unless_granted(self) -> None:
        """Discard the fence in all contexts if it has no token."""
        self.is_lifted |= not self.token

    def is_local(self) -> bool:
        """Return True if the calling context has created this fence rather than inherited it."""
        try:
            _origin.reset(self._reset)
        except (ValueError, RuntimeError):
            return False
        self._reset = _origin.set(None)
        return True


_fences: Final[ContextVar[tuple[Fence, ...]]] = ContextVar("unisono_fences", default=())
_origin: Final[ContextVar[None]] = ContextVar("unisono_fence_origin")
"""Its tokens identify a context. Those of `_fences` would keep all earlier fences alive."""
attached: Final = _fences.get
"""Returns a superset of `current()`, without running any Python code."""


def current() -> tuple[Fence, ...]:
    """Return the fences of the calling context, for all clusters, outermost first.

    A task that takes a lock itself no longer depends on the past grant of it that it inherited.
    """
    if not (fences := _fences.get()):
        return ()
    active = [each for each in fences if each.token and not each.is_lifted]
    latest: dict[object, Fence] = {
        (each.cluster, each.lock): each for each in active if each.lock is not None
    }
    return tuple([x for x in active if not x.is_removed or latest.get((x.cluster, x.lock), x) is x])


def list_all() -> list[Fence]:
    """Return the fences of the calling context, including those that have no token yet."""
    return [each for each in _fences.get() if not each.is_lifted]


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


@contextmanager
def fenced(session: object, token: int) -> Iterator[None]:
    """Add a token for the duration of a block. Raises UsageError if it cannot be one."""
    if type(token) is not int or not 0 < token <= TOKEN_MAX:
        raise UsageError(f"invalid fencing token {token!r}: expected the `token` of a held lock")
    fence = Fence(session, token)
    try:
        yield
    finally:
        fence.remove()


@contextmanager
def unfenced() -> Iterator[None]:
    """Suspend the enclosing fences for the duration of a block."""
    outer = list_all()
    own = [each for each in outer if each.is_local()]
    _fences.set(())
    try:
        yield
    finally:
        kept = [each for each in outer if not (each in own and each.is_removed)]
        _fences.set((*kept, *list_all()))
