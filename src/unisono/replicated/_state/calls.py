"""The awaitables that commands return.

A command is submitted when it is called, whether or not its result is ever awaited. The result is
nevertheless a coroutine, because `asyncio.create_task` and its relatives accept nothing else, and
because type checkers report a coroutine that is not awaited.
"""

from collections.abc import Awaitable, Callable, Coroutine, Generator
from typing import Any, ParamSpec, Protocol, Self, TypeAlias, TypeVar, overload

R = TypeVar("R")
T = TypeVar("T")
P = ParamSpec("P")
R_co = TypeVar("R_co", covariant=True)

Call: TypeAlias = Coroutine[Any, Any, R]
"""The return type of a method that submits a command."""


class _Blocking(Protocol):
    def _has_blocking_commands(self) -> None: ...


class Command(Protocol[P, R_co]):
    """The static type of a command, whose result depends on the API that its class is meant for."""

    def __call__(self, target: Any, /, *arguments: P.args, **keywords: P.kwargs) -> Call[R_co]: ...
    @overload
    def __get__(self, instance: None, owner: type, /) -> Self: ...
    @overload
    def __get__(self, instance: _Blocking, owner: type, /) -> Callable[P, R_co]: ...
    @overload
    def __get__(self, instance: object, owner: type, /) -> Callable[P, Call[R_co]]: ...


class Deferred(Coroutine[Any, Any, R]):
    """A coroutine that is created only when it is awaited, and so can be dropped silently."""

    __slots__ = ("_arguments", "_function", "_running")

    def __init__(self, function: Callable[..., Call[R]], *arguments: Any) -> None:
        self._function = function
        self._arguments = arguments
        self._running: Call[R] | None = None

    def __await__(self) -> Generator[Any, None, R]:
        return self._function(*self._arguments).__await__()

    def _start(self) -> Call[R]:
        if self._running is None:
            self._running = self._function(*self._arguments)
        return self._running

    def send(self, value: Any, /) -> Any:
        """Resume the coroutine."""
        return self._start().send(value)

    def throw(self, *error: Any) -> Any:
        """Raise an exception in the coroutine."""
        return self._start().throw(*error)

    def close(self) -> None:
        """Stop waiting for the result."""
        self._start().close()


def map_result(call: Awaitable[T], function: Callable[[T], R]) -> Call[R]:
    """Return a call whose result is `function(await call)`, for example to decode a value."""
    return Deferred(_apply, call, function)


async def _apply(call: Awaitable[T], function: Callable[[T], R]) -> R:
    return function(await call)
