"""The awaitables that commands return.

A command is submitted when it is called, whether or not its result is ever awaited. The result is
nevertheless a coroutine, because `asyncio.create_task` and its relatives accept nothing else, and
because type checkers report a coroutine that is not awaited.
"""

from collections.abc import Callable, Coroutine, Generator
from typing import Any, TypeAlias, TypeVar

R = TypeVar("R")

Call: TypeAlias = Coroutine[Any, Any, R]
"""The return type of a method that submits a command."""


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
