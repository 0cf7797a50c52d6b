"""Thread-safe blocking proxies for replicated objects.

The object itself is only modified on the node's background loop, by
`replicated._client.objects`. Commands block until they are committed. Reads pause the loop and
return a consistent copy.
"""

from __future__ import annotations

import re
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    ItemsView,
    Iterator,
    KeysView,
    ValuesView,
)
from contextlib import AbstractAsyncContextManager
from functools import lru_cache, partial
from inspect import iscoroutinefunction
from types import FunctionType, TracebackType
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Final,
    Generic,
    ParamSpec,
    Self,
    TypeVar,
    get_origin,
)

from unisono._client.sync.binding import Binding
from unisono.replicated._state.plain_values import ATOMS
from unisono.replicated._state.replicated_object import COMMAND_ATTRIBUTE, Replicated

if TYPE_CHECKING:
    from unisono._client.sync.loop_thread import LoopThread
    from unisono.replicated._client.object_api import ObjectApi
    from unisono.replicated._client.objects import ReplicatedContextManager

S = TypeVar("S", bound=Replicated)
P = ParamSpec("P")
R = TypeVar("R")

_NOT_FORWARDED: Final = frozenset(
    {"__init__", "__getattr__", "__getattribute__", "__setattr__", "__delattr__"}
)
"""Special methods that belong to the proxy and are not forwarded to the object."""
_AWAITABLE_ANNOTATION: Final = re.compile(r"([\w.]+\.)?(Awaitable|Coroutine|Call)\[")


class ObjectProxy(Generic[S]):
    """A blocking proxy with the methods and attributes of a replicated object.

    The object stays open until its node is closed or the proxy's `with` block ends. Type checkers
    cannot follow the forwarding to a user-defined class: derive that from `blocking.Replicated`, or
    use `call` and `read`.

    Example:
        >>> class Clicks(replicated.Replicated):
        ...     total = 0
        ...
        ...     @replicated.command
        ...     def click(self) -> None:
        ...         self.total += 1
        >>> clicks = node.replicated("clicks", Clicks)
        >>> blocking.call(clicks, Clicks.click)
        >>> blocking.read(clicks, lambda local: local.total)
        1
    """

    __slots__ = ("_unisono_binding",)
    _unisono_binding: Binding[tuple[S, ReplicatedContextManager[Any]]]

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        cls: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if not self._unisono_binding.is_inherited:
            loop, (_, manager) = self._unisono_binding.get()
            loop.run(manager.__aexit__, None, None, None)

    def __getattr__(self, name: str) -> Any:
        # the proxy is uninitialised, for example during copy.copy()
        if name in ObjectProxy.__slots__:
            raise AttributeError(name)
        loop, (target, _) = self._unisono_binding.get()
        with loop.paused():
            attribute = getattr(target, name)
            if not callable(attribute):
                return self._unisono_detach(attribute)
        # The method is looked up again at each call, which may be in a forked child.
        method = partial(_invoke, name)
        if _returns_awaitable(getattr(attribute, "__func__", None)):
            return partial(self._unisono_call, method)
        return partial(self._unisono_read, method)

    def __repr__(self) -> str:
        loop, (target, _) = self._unisono_binding.get()
        with loop.paused():
            return repr(target)

    def __setattr__(self, name: str, value: object) -> None:
        loop, (target, _) = self._unisono_binding.get()
        with loop.paused():
            setattr(target, name, value)  # the object raises an error that explains the problem

    def _unisono_call(self, method: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
        loop, (target, _) = self._unisono_binding.get()
        return loop.run(
            lambda: method(target, *arguments, **keywords), convert=self._unisono_detach
        )

    def _unisono_read(self, method: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
        loop, (target, _) = self._unisono_binding.get()
        with loop.paused():
            result = method(target, *arguments, **keywords)
            if type(result) in ATOMS or not isinstance(result, Awaitable):
                return self._unisono_detach(result)
        return loop.run(lambda: result, convert=self._unisono_detach)

    def _unisono_detach(self, value: Any) -> Any:
        """Return a copy of `value` that later commands cannot change.

        The loop must not be running concurrently.
        """
        if type(value) in ATOMS:
            return value
        loop, (target, _) = self._unisono_binding.get()
        if value is target:
            return self
        if isinstance(value, AsyncIterator):
            return loop.iterate(value)
        if isinstance(value, AbstractAsyncContextManager):
            return _BlockingContext(loop, value, self._unisono_detach)
        return _copy(value)


def _invoke(name: str, target: object, /, *arguments: Any, **keywords: Any) -> Any:
    return getattr(target, name)(*arguments, **keywords)


def call(
    proxy: ObjectProxy[S],
    method: Callable[Concatenate[S, P], Awaitable[R]],
    /,
    *arguments: P.args,
    **keywords: P.kwargs,
) -> R:
    """Call a command or an asynchronous method and wait for it, in a way that type checkers follow.

    `call(seats, Seats.book, 4)` has the effect of `seats.book(4)`.

    Args:
        proxy: The result of `replicated`.
        method: The method, taken from the class.
        *arguments: Its positional arguments.
        **keywords: Its keyword arguments.

    Returns:
        The method's result. Its exceptions propagate to the caller.
    """
    result: R = proxy._unisono_call(method, *arguments, **keywords)
    return result


def read(proxy: ObjectProxy[S], function: Callable[[S], R], /) -> R:
    """Read the local replica while no command can change it, in a way that type checkers follow.

    Args:
        proxy: The result of `replicated`.
        function: Called with the object, as in `lambda seats: seats.free`. It must not block.

    Returns:
        A copy of the function's result.
    """
    result: R = proxy._unisono_read(function)
    return result


class _BlockingContext:
    """An asynchronous context manager that is entered and left on the background loop."""

    def __init__(
        self,
        loop: LoopThread,
        manager: AbstractAsyncContextManager[Any],
        detach: Callable[[Any], Any],
    ) -> None:
        self._loop = loop
        self._manager = manager
        self._detach = detach

    def __enter__(self) -> Any:
        return self._loop.run(self._manager.__aenter__, convert=self._detach)

    def __exit__(self, *error: Any) -> Any:
        if self._loop.is_forked:  # the block belongs to the parent
            return None
        return self._loop.run(self._manager.__aexit__, *error)


@lru_cache(maxsize=1024)
def _returns_awaitable(function: Callable[..., Any] | None) -> bool:
    """Return True if a method is known to need the loop, so that pausing it can be skipped."""
    if hasattr(function, COMMAND_ATTRIBUTE) or iscoroutinefunction(function):
        return True
    annotation = getattr(function, "__annotations__", {}).get("return")
    return _AWAITABLE_ANNOTATION.match(str(annotation)) is not None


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


@lru_cache(maxsize=1024)
def _proxy_class(cls: type[Replicated]) -> type[ObjectProxy[Any]]:
    """Create a proxy class that forwards special methods, which Python looks up on the type."""

    def forward(name: str) -> Callable[..., Any]:
        return lambda self, *arguments: self.__getattr__(name)(*arguments)

    names = {
        name
        for item in cls.__mro__
        if issubclass(item, Replicated) and item is not Replicated
        for name, value in vars(item).items()
        if name.startswith("__") and isinstance(value, FunctionType)
    }
    methods = {name: forward(name) for name in names - _NOT_FORWARDED}
    return type(cls.__name__, (ObjectProxy,), {"__slots__": (), "__doc__": cls.__doc__} | methods)


def open_proxy(
    open_node: Callable[[], tuple[LoopThread, ObjectApi]],
    name: str | bytes,
    cls: type[Replicated],
    **options: Any,
) -> ObjectProxy[Any]:
    """Open a replicated object on the background loop and return its proxy."""

    async def open_object(node: ObjectApi) -> tuple[Replicated, ReplicatedContextManager[Any]]:
        manager = node.replicated(name, cls, **options)
        return await manager, manager

    binding = Binding(open_node, lambda loop, node: loop.run(open_object, node))
    origin: Any = get_origin(cls) or cls
    proxy = object.__new__(_proxy_class(origin))
    object.__setattr__(proxy, "_unisono_binding", binding)
    return proxy
