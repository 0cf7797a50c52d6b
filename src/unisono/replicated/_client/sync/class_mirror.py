"""Thread-safe blocking mirrors.

The replica runs on an event loop in the background. A read pauses that loop and returns a copy.
Commands go through the blocking session, so that they stay in order with the caller's other writes.
"""

from __future__ import annotations

from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    ItemsView,
    Iterator,
    KeysView,
    ValuesView,
)
from functools import partial
from types import FunctionType
from typing import TYPE_CHECKING, Any, Self, TypeVar

from unisono.replicated._client.aio import classes
from unisono.replicated._client.class_calls import KIND, Caller, create_proxy
from unisono.replicated._client.mirror_calls import MirrorCalls
from unisono.replicated._client.mirrors import Freshness, derive_class
from unisono.replicated._state.plain_values import ATOMS
from unisono.replicated._state.replicated_object import COMMAND_ATTRIBUTE, QUERY_ATTRIBUTE

if TYPE_CHECKING:
    from unisono._os.loop_thread import LoopThread
    from unisono.replicated._client.aio.session import Session as AsyncSession
    from unisono.replicated._client.objects import HostingMember
    from unisono.replicated._client.sync.session import Session

T = TypeVar("T")


class _MirrorCaller(Caller):
    """Sends commands, and takes their results from a mirror's replica."""

    def __init__(self, session: Session, name: str, binding: Binding) -> None:
        super().__init__(session, name, binding.cls)
        self._binding = binding

    def command(self, name: str, arguments: tuple[Any, ...]) -> Any:
        session, (loop, freshness) = self._session, self._binding.get()
        calls = MirrorCalls(session.core.writer, freshness.handle.machine)
        try:
            with session.mutex:
                calls.begin(calls)
            ticket = self.request_ticket(name, arguments)
            loop.run(classes.reach, freshness.session, freshness.handle, ticket)
            with loop.paused():
                return calls.take(ticket)
        finally:
            with session.mutex:
                calls.end(calls)


class Binding:
    """A replica and the loop that it belongs to. A forked child opens its own."""

    def __init__(
        self,
        session: Session,
        name: str,
        cls: type,
        background: Callable[[], tuple[LoopThread, AsyncSession, HostingMember | None]],
        options: dict[str, Any],
    ) -> None:
        def bind() -> tuple[LoopThread, Freshness]:
            loop, twin, member = background()
            opened: Any = loop.run(partial(classes.open_mirror, twin, name, cls, member, **options))
            opened._unisono.fenced_session = session
            return loop, opened._unisono

        self.commands: Any = None
        """A proxy for the commands, unless the replica has a log of its own."""
        self._session = session
        self._name = name
        self._bind = bind
        self._bound = bind()
        self.cls: Any = self._bound[1].target.__class__
        if options["writes"] == "majority":
            self.commands = create_proxy(name, self.cls, _MirrorCaller(session, name, self))
        self.mirror = derive_class(BlockingMirror, self.cls)(self)

    def get(self) -> tuple[LoopThread, Freshness]:
        """Return this process's loop and replica."""
        if self._bound[0].is_forked:
            self._bound = self._bind()
        return self._bound

    def close(self) -> None:
        """Stop the replica, unless it belongs to the parent process."""
        loop, freshness = self._bound
        if not (loop.is_forked or freshness.handle.ended.is_set()):
            loop.run(freshness.close)

    def catch_up(self) -> None:
        """Wait until the replica is current, and no abandoned write can still take effect."""
        loop, freshness = self.get()
        self._session.read(KIND, self._name, "mark")
        loop.run(freshness.catch_up)

    def read(self, function: Callable[[Any], Any]) -> Any:
        """Return a copy of what `function` makes of the object."""
        loop, freshness = self.get()
        with loop.paused():
            is_behind = freshness.list_new_grants()
        if is_behind:
            self.catch_up()
        with loop.paused():
            freshness.check()
            result = function(freshness.target)
            if type(result) in ATOMS or not isinstance(result, Awaitable):
                return self.detach(result)
        return loop.run(lambda: result, convert=self.detach)

    def call(self, name: str, /, *arguments: Any, **keywords: Any) -> Any:
        """Call any method of the object, and wait for it if it is asynchronous."""
        method = getattr(self.cls, name)
        self.get()[1].check_open()
        if self.commands is not None and hasattr(method, COMMAND_ATTRIBUTE):
            return getattr(self.commands, name)(*arguments, **keywords)
        if hasattr(method, QUERY_ATTRIBUTE):
            self.catch_up()
        return self.read(lambda target: method(target, *arguments, **keywords))

    def detach(self, value: Any) -> Any:
        """Return a copy that later commands cannot change. The loop must not be running."""
        loop, freshness = self._bound
        if value is freshness.target:
            return self.mirror
        return loop.iterate(value) if isinstance(value, AsyncIterator) else _copy(value)


class BlockingMirror:
    """Stands for a replicated object, whose attributes and methods it forwards."""

    _unisono: Binding

    def __init__(self, binding: Binding) -> None:
        vars(self)["_unisono"] = binding

    def __getattr__(self, name: str) -> Any:
        if name == "_unisono":  # not initialised, as during copy.copy()
            raise AttributeError(name)
        if type(getattr(self._unisono.cls, name, None)) is FunctionType:
            return partial(self._unisono.call, name)
        return self._unisono.read(lambda target: getattr(target, name))

    def __setattr__(self, name: str, value: object) -> None:
        self._unisono.read(lambda target: setattr(target, name, value))  # the object refuses it

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self._unisono.close()

    def __repr__(self) -> str:
        loop, freshness = self._unisono.get()
        with loop.paused():
            return repr(freshness.target)

    @property
    def is_synced(self) -> bool:
        """See `Replicated.is_synced`."""
        return self._unisono.get()[1].is_synced

    def latest(self) -> Self:
        """See `Replicated.latest`."""
        self._unisono.catch_up()
        return self

    def until(self, condition: Callable[[], T]) -> T:
        """See `Replicated.until`. The condition runs in the background thread."""
        loop, freshness = self._unisono.get()
        return loop.run(freshness.wait_until, condition)

    def close_mirror(self) -> None:
        """See `Replicated.close_mirror`."""
        self._unisono.close()


def _copy(value: Any) -> Any:
    """Copy a value recursively, replacing tracked containers and views with plain ones."""
    match value:
        case dict():
            return {key: _copy(item) for key, item in value.items()}
        case list():
            return [_copy(item) for item in value]
        case tuple() if type(value) is tuple:
            return tuple(map(_copy, value))
        case KeysView():
            return dict.fromkeys(value).keys()
        case ValuesView():
            return dict(enumerate(map(_copy, value))).values()
        case ItemsView():
            return {key: _copy(item) for key, item in value}.items()
        case Iterator():
            return iter([_copy(item) for item in value])
    return value
