# Generated from ../aio/handles.py by tools/generate_blocking.py.
"""Creates the handles on objects, for a connection or for one acquisition of a lock."""

from functools import partial
from typing import Final, TypeVar, Unpack, get_args, get_origin

from msgspec.structs import replace

from unisono._base.errors import UsageError
from unisono._base.text import show_value
from unisono.store.client.fences import Fence
from unisono.store.client.remote.requests import Convert, WriteDestination
from unisono.store.client.sync.collection_types import Counter, Set
from unisono.store.client.sync.dictionary import Dict
from unisono.store.client.sync.job_queue import Queue
from unisono.store.client.sync.session import Session, WaitOptions
from unisono.store.wire.calls import A, CommandType, R

T = TypeVar("T")

_BUILTINS: Final[dict[str, type]] = {"Dict": Dict, "Set": Set, "Counter": Counter, "Queue": Queue}


class FencedSession:
    """A view of a `Session` whose writes carry a fence, and whose reads use no lease."""

    command = Session.command

    def __init__(self, session: Session, fence: Fence) -> None:
        self._session, self._fences = session, (fence,)
        self.read = partial(session.read, is_under_lock=True)

    def __getattr__(self, name: str) -> object:
        return getattr(self._session, name)

    def write(
        self,
        to: WriteDestination,
        call: CommandType[A, R],
        arguments: A,
        convert: Convert[R, T] = None,
        *,
        is_fenced: bool = True,
        **options: Unpack[WaitOptions],
    ) -> R | T:
        """Execute a command like `Session.write`."""
        to = replace(to, fences=self._fences) if is_fenced else to
        return self._session.write(to, call, arguments, convert, is_fenced=is_fenced, **options)


def create_handle(session: Session | FencedSession, name: str, kind: type[T]) -> T:
    """Return a handle on an object. Raises UsageError."""
    if (builtin := _find_builtin(kind)) is None:
        raise UsageError(f"cannot open a {show_value(kind)}: expected Dict, Set, Counter or Queue")
    handle: T = builtin(session, name, _find_type_arguments(kind))
    return handle


def _find_type_arguments(kind: object) -> tuple[object, ...]:
    """Return the arguments of `Queue[Job]`, or of a class that derives from it."""
    bases = [each for each in getattr(kind, "__orig_bases__", ()) if _find_builtin(each)]
    return get_args(kind) or (_find_type_arguments(bases[0]) if bases else ())


def _find_builtin(kind: object) -> type | None:
    """Return this API's class for a built-in type of either API, or None."""
    cls = get_origin(kind) or kind
    if isinstance(cls, type) and issubclass(cls, (*_BUILTINS.values(),)):
        return cls
    is_ours = isinstance(cls, type) and cls.__module__.startswith("unisono.store.client.")
    return _BUILTINS.get(getattr(cls, "__name__", "")) if is_ours else None
